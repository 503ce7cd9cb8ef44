//! When the metadata of a file prove that its content is unchanged. Nothing else decides that.
//!
//! Two files have the same content if they have the same [`Version`], and [`proves_content`] held when the first was read:
//!
//! | the same | because otherwise |
//! |---|---|
//! | boot and mount | device and inode numbers are used again, and a rebuilt image may have the same fixed times |
//! | length, and times of modification and of change | it has been written |
//!
//! | required of the first | because otherwise |
//! |---|---|
//! | its file system [has true times](Class::has_true_times) | a write through a mapping leaves no time (tmpfs), or the time of change can be set or is made up (FAT, FUSE) |
//! | on overlayfs, its layer is on a disk | likewise |
//! | it has not changed for [`SETTLED`] | a write may be under way, or fall into the same tick of the clock |
//! | its pages are written back | a store into a dirty page leaves no time |
//!
//! Instead of the last two it is enough that nobody has it open for writing, a [`TICK`] after its last change: the first write or
//! store of the next writer leaves a time.

use std::fs::{File, Metadata};
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{LazyLock, Mutex};
use std::time::{Duration, UNIX_EPOCH};

use sys::file_systems::{self, Class};
use sys::mounts;
use sys::thread::lock;

/// Twice the time after which the kernel writes a page back (vm.dirty_expire_centisecs), so that [`proves_content`] seldom has to.
const SETTLED: Duration = Duration::from_secs(60);

/// Twice the longest tick of the clock by which the kernel stamps files.
const TICK: Duration = Duration::from_millis(20);

/// Bytes of the digest of a large file that checkpoints compare. The others depend on the boot.
pub(super) const LASTING_BYTES: usize = 24;

/// The metadata of a file, and where it is mounted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Version {
    pub(super) device: u64,
    pub(super) inode: u64,
    pub(super) bytes: u64,
    modified: (i64, i64),
    changed: (i64, i64),
    /// Differs for each mount of each boot.
    mount: u64,
}

impl Version {
    pub(super) fn of(file: &File) -> io::Result<Version> {
        let mount = mount_of(file);
        let version = Version::anywhere(&file.metadata()?);
        Ok(Version { mount, ..version })
    }

    /// Without the mount. It is good for hints only.
    pub(super) fn anywhere(meta: &Metadata) -> Version {
        Version {
            device: meta.dev(),
            inode: meta.ino(),
            bytes: meta.len(),
            modified: (meta.mtime(), meta.mtime_nsec()),
            changed: (meta.ctime(), meta.ctime_nsec()),
            mount: 0,
        }
    }

    fn age(&self) -> Duration {
        let (seconds, nanos) = self.changed;
        let changed = UNIX_EPOCH.checked_add(Duration::new(seconds.max(0) as u64, nanos as u32));
        changed
            .and_then(|changed| changed.elapsed().ok())
            .unwrap_or_default()
    }

    pub(super) fn is_settled(&self) -> bool {
        self.age() >= SETTLED
    }

    pub(super) fn without_mount(self) -> Version {
        Version { mount: 0, ..self }
    }

    /// All of it as a digest, which begins with device and inode.
    pub(super) fn digest(&self) -> [u8; 32] {
        let (modified, changed) = (self.modified, self.changed);
        let state = [
            self.bytes as i64,
            modified.0,
            modified.1,
            changed.0,
            changed.1,
        ];
        let mut digest = *blake3::hash(state.map(i64::to_le_bytes).as_flattened()).as_bytes();
        let inode = [self.device, self.inode].map(u64::to_le_bytes);
        digest[..16].copy_from_slice(inode.as_flattened());
        digest[LASTING_BYTES..].copy_from_slice(&self.mount.to_le_bytes());
        digest
    }

    /// The digest of a `file` that is too large to be read. Where writes may leave no time, it is new each time.
    pub(super) fn digest_of_large(&self, file: &File) -> [u8; 32] {
        static COUNT: AtomicU64 = AtomicU64::new(0);
        let mount = match times_show_writes(file) {
            true => self.mount,
            false => unique(COUNT.fetch_add(1, Relaxed) | 1 << 63),
        };
        Version { mount, ..*self }.digest()
    }
}

/// Whether any later change of `file`, which has this version, gives it another. Call this before the file is read.
pub(super) fn proves_content(
    file: &File,
    version: &Version,
    is_unwritten: &dyn Fn() -> bool,
) -> bool {
    if version.is_settled() {
        return times_show_writes(file);
    }
    // ZFS and the network file systems, which stamp a store late, show no extents or give no leases.
    let stamps_at_once = version.changed.1 != 0
        && matches!(
            class_of(file),
            Class::Overlay | Class::Disk | Class::Network
        )
        && sys::files::has_extents(file.as_fd());
    version.age() >= TICK && stamps_at_once && is_unwritten()
}

fn class_of(file: &File) -> Class {
    file_systems::kind(file).map_or(Class::Other, Class::of)
}

fn times_show_writes(file: &File) -> bool {
    let is_written_back = || sys::files::write_back(file.as_fd()).is_ok();
    match class_of(file) {
        Class::Overlay => is_written_back(),
        Class::Disk | Class::Network => {
            // Those that do not know the request write back when they are asked for the times, or within [`SETTLED`].
            is_written_back();
            true
        }
        class => class.has_true_times(),
    }
}

/// Returns a number for the mount of `file`. Before Linux 6.8 the kernel uses its own again, so that this one is good
/// only within this process, and until the next mount or unmount.
fn mount_of(file: &File) -> u64 {
    mounts::lasting_id(file, "".as_ref()).unwrap_or_else(|| unique(changes_of_mounts()))
}

/// Counts the changes of the mount table, proc_pid_mounts(5). If it cannot be watched, each call counts as one.
fn changes_of_mounts() -> u64 {
    static TABLE: LazyLock<Mutex<(Option<mounts::Table>, u64)>> =
        LazyLock::new(|| Mutex::new((mounts::Table::open().ok(), 0)));
    let (table, count) = &mut *lock(&*TABLE);
    *count += u64::from(table.as_ref().is_none_or(mounts::Table::take_change));
    *count
}

/// Turns `count` into a number that no other process gets.
fn unique(count: u64) -> u64 {
    static OWN: LazyLock<RandomState> = LazyLock::new(RandomState::new);
    OWN.hash_one(count)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_a_file_in_memory_nor_a_new_one_is_known_by_its_times() -> io::Result<()> {
        let file = sys::memfd::create(c"test")?;
        let version = Version::of(&file)?;
        let old = Version {
            changed: (1, 0),
            ..version
        };
        assert!(!proves_content(&file, &old, &|| true));
        let [first, second] = [(); 2].map(|()| old.digest_of_large(&file));
        assert!(first != second && first[..LASTING_BYTES] == second[..LASTING_BYTES]);
        assert!(!proves_content(&File::open("/bin/sh")?, &version, &|| {
            false
        }));
        Ok(())
    }
}
