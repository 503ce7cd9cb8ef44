//! Digests that outlast a job: a sparse file with one entry for each hash of a file's version.
//!
//! Jobs read and write it without a lock. An entry has a checksum over the version and its content, so one that is torn,
//! damaged or another file's is only a miss.

use std::fs::File;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

use sys::maps::MappedInode;

use super::{Known, Version};

const ENTRIES: u64 = 1 << 17;
/// Digest, device and inode; then the checksum.
const FACTS_BYTES: usize = 48;
const ENTRY_BYTES: usize = 64;
/// An entry without facts begins with the checksum of this.
const MARK: &[u8] = b"sent";

pub(super) struct Remembered(File);

fn checksum(version: &Version, facts: &[u8]) -> [u8; 16] {
    let hash = blake3::Hasher::new()
        .update(&version.digest())
        .update(facts)
        .finalize();
    hash.as_bytes().first_chunk().copied().unwrap_or_default()
}

fn offset(version: &Version) -> u64 {
    (u128::from_le_bytes(checksum(version, &[])) as u64 % ENTRIES) * ENTRY_BYTES as u64
}

impl Remembered {
    pub(super) fn open(directory: &Path) -> Option<Remembered> {
        let mut options = File::options();
        options
            .read(true)
            .write(true)
            .create(true)
            .mode(0o600)
            .custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK);
        options.open(directory.join("digests")).ok().map(Remembered)
    }

    pub(super) fn get(&self, version: &Version) -> Option<Known> {
        let mut entry = [0; ENTRY_BYTES];
        self.0.read_exact_at(&mut entry, offset(version)).ok()?;
        let (facts, sum) = entry.split_at(FACTS_BYTES);
        let (digest, numbers) = facts
            .split_first_chunk()
            .filter(|_| sum == checksum(version, facts))?;
        let [device, inode] = numbers.as_chunks().0.first_chunk()?.map(u64::from_le_bytes);
        let mapped = MappedInode {
            device: ((device >> 32) as u32, device as u32),
            inode,
        };
        Some(Known {
            digest: *digest,
            bytes: version.bytes,
            mapped,
        })
    }

    /// Whether the entry of `version` has been [marked](Self::mark).
    pub(super) fn is_marked(&self, version: &Version) -> bool {
        let mut sum = [0; ENTRY_BYTES - FACTS_BYTES];
        self.0.read_exact_at(&mut sum, offset(version)).is_ok() && sum == checksum(version, MARK)
    }

    /// Marks the entry of `version`.
    pub(super) fn mark(&self, version: &Version) {
        // After an error the file is sent again.
        let _ = (self.0).write_all_at(&checksum(version, MARK), offset(version));
    }

    pub(super) fn put(&self, version: &Version, Known { digest, mapped, .. }: &Known) {
        let device = u64::from(mapped.device.0) << 32 | u64::from(mapped.device.1);
        let facts = [
            digest.as_slice(),
            &device.to_le_bytes(),
            &mapped.inode.to_le_bytes(),
        ]
        .concat();
        // After an error the file is hashed again the next time.
        let _ = self.0.write_all_at(
            &[facts.as_slice(), &checksum(version, &facts)].concat(),
            offset(version),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_undamaged_entry_of_the_same_version_is_found() -> std::io::Result<()> {
        let table = Remembered(sys::memfd::create(c"test")?);
        let version = Version::of(&table.0)?;
        let mapped = MappedInode {
            device: (8, 1),
            inode: 7,
        };
        table.put(
            &version,
            &Known {
                digest: [5; 32],
                bytes: 0,
                mapped,
            },
        );
        assert_eq!(
            table
                .get(&version)
                .map(|known| (known.digest, known.mapped)),
            Some(([5; 32], mapped))
        );
        assert!(table.get(&version.without_mount()).is_none());
        assert!(table.get(&Version::of(&table.0)?).is_none());
        table.0.write_all_at(b"x", offset(&version))?;
        assert!(table.get(&version).is_none());
        Ok(())
    }
}
