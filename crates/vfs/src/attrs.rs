//! Attributes of a file.

use serde::{Deserialize, Serialize};

/// The mask with which home calls statx(2).
pub const MASK: u32 = libc::STATX_BASIC_STATS | libc::STATX_BTIME | libc::STATX_MNT_ID;

// Indices of words in `struct statx`.
const MASK_AND_BLOCK_SIZE: usize = 0;
const LINKS_AND_USER: usize = 2;
const GROUP_AND_MODE: usize = 3;
const INODE: usize = 4;
const SIZE: usize = 5;
const BLOCKS: usize = 6;
const ACCESSED: usize = 8;
const BORN: usize = 10;
const CHANGED: usize = 12;
const MODIFIED: usize = 14;
const SPECIAL_DEVICE: usize = 16;
const DEVICE: usize = 17;
const MOUNT: usize = 18;

/// The words of `struct statx`, as the kernel fills it for [`MASK`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attrs(pub [u64; 32]);

/// The structure in which a call returns attributes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    /// `struct stat`.
    Stat,
    /// `struct statx`, for a part of [`MASK`].
    Statx(u32),
}

impl Attrs {
    /// File type and permissions.
    pub fn mode(&self) -> u32 {
        u32::from((self.0[GROUP_AND_MODE] >> 32) as u16)
    }

    /// The file type: `S_IFREG` and its like.
    pub fn kind(&self) -> u32 {
        self.mode() & libc::S_IFMT
    }

    /// The owner.
    pub fn uid(&self) -> u32 {
        (self.0[LINKS_AND_USER] >> 32) as u32
    }

    /// The group.
    pub fn gid(&self) -> u32 {
        self.0[GROUP_AND_MODE] as u32
    }

    /// Number of its names.
    pub fn links(&self) -> u32 {
        self.0[LINKS_AND_USER] as u32
    }

    /// Whether both are of one file. Unlike [`identity`](Self::identity) this tells it from a later one with its inode number.
    pub fn is_same_file(&self, other: &Attrs) -> bool {
        self.identity() == other.identity() && self.0[BORN..BORN + 2] == other.0[BORN..BORN + 2]
    }

    /// Length in bytes.
    pub fn size(&self) -> u64 {
        self.0[SIZE]
    }

    /// Id of the mount.
    pub fn mount(&self) -> u64 {
        self.0[MOUNT]
    }

    /// Mount, device and inode number.
    pub fn identity(&self) -> [u64; 3] {
        [self.0[MOUNT], self.0[DEVICE], self.0[INODE]]
    }

    /// The ctime: seconds since 1970, and nanoseconds.
    pub fn changed(&self) -> (i64, u32) {
        (self.0[CHANGED] as i64, self.0[CHANGED + 1] as u32)
    }

    /// Returns the bytes that a call writes.
    pub fn encode(&self, format: Format) -> Vec<u8> {
        let mut all = self.0;
        let bytes = |words: &[u64]| words.iter().flat_map(|word| word.to_ne_bytes()).collect();
        if let Format::Statx(mask) = format {
            if mask & libc::STATX_BTIME == 0 {
                all[MASK_AND_BLOCK_SIZE] &= !u64::from(libc::STATX_BTIME);
                all[BORN..BORN + 2].fill(0);
            }
            return bytes(&all);
        }
        let low = |index: usize| u64::from(all[index] as u32);
        let device = |index: usize| libc::makedev(all[index] as u32, (all[index] >> 32) as u32);
        let mut stat = vec![
            device(DEVICE),
            all[INODE],
            low(LINKS_AND_USER),
            u64::from(self.mode()) | u64::from(self.uid()) << 32,
            low(GROUP_AND_MODE),
            device(SPECIAL_DEVICE),
            all[SIZE],
            all[MASK_AND_BLOCK_SIZE] >> 32,
            all[BLOCKS],
        ];
        stat.extend(
            [ACCESSED, MODIFIED, CHANGED]
                .into_iter()
                .flat_map(|at| [all[at], low(at + 1)]),
        );
        stat.extend([0; 3]);
        bytes(&stat)
    }
}
