//! Memory of a process: its mappings, their pages, and what the program has set for them.

use serde::{Deserialize, Serialize};

pub use sys::PAGE_BYTES;
/// Lowest address that every process may map on every node: the kernel's own default for
/// `vm.mmap_min_addr`.
pub(crate) const LOWEST_ADDRESS: u64 = 0x1_0000;
/// End of the address space of a process.
pub(crate) const TASK_END: u64 = 0x7fff_ffff_f000;

/// Memory that every node can give at once.
pub(crate) const PIECE_BYTES: u64 = 1 << 30;

/// Fields of `struct prctl_mm_map`, prctl(2) PR_SET_MM_MAP.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct MmFields {
    /// First byte of program text.
    pub start_code: u64,
    /// After the last byte of program text.
    pub end_code: u64,
    /// First byte of initialised data.
    pub start_data: u64,
    /// After the last byte of initialised data.
    pub end_data: u64,
    /// Start of the heap.
    pub start_brk: u64,
    /// Present end of the heap.
    pub brk: u64,
    /// Stack pointer at the start of the program.
    pub start_stack: u64,
    /// Argument strings, first byte.
    pub arg_start: u64,
    /// Argument strings, end.
    pub arg_end: u64,
    /// Environment strings, first byte.
    pub env_start: u64,
    /// Environment strings, end.
    pub env_end: u64,
}

/// One mapping.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Mapping {
    /// First address.
    pub start: u64,
    /// End address.
    pub end: u64,
    /// `PROT_*`.
    pub prot: i32,
    /// Grows downwards, as the stack does.
    pub grows_down: bool,
    /// MAP_SHARED: anonymous memory of this process alone, or a file that is only read.
    pub shared: bool,
    /// Advice given for it, `MADV_*` of madvise(2), and `NO_RESERVE`.
    pub advice: Vec<i32>,
    /// Memory policy, if it is not the default.
    pub policy: Option<Policy>,
    /// How it is locked.
    pub lock: Lock,
    /// Protection key; it counts if `Image::keys` contains it.
    pub key: u8,
    /// The kernel counts all of it as used, however little of it is: that can forbid a fork.
    pub counts_whole: bool,
    /// Source of the pages that the program has not written.
    pub backing: Backing,
}

impl Mapping {
    /// All pages of the mapping.
    pub(crate) fn pages(&self) -> PageRun {
        PageRun::between(self.start, self.end)
    }

    /// Whether pages of the mapping may arrive apart from the image. Code is needed whole to search
    /// it for instructions. And with MADV_WIPEONFORK a child has zeros there, whatever its parent
    /// is still missing.
    fn may_arrive_apart(&self) -> bool {
        let is_wiped = self.advice.contains(&libc::MADV_WIPEONFORK);
        self.backing == Backing::Anonymous
            && !self.shared
            && self.prot & libc::PROT_EXEC == 0
            && !is_wiped
    }

    /// Whether pages may arrive after the process has resumed. Of memory that the program has
    /// locked none may be missing.
    pub(crate) fn may_arrive_later(&self) -> bool {
        self.may_arrive_apart() && self.lock != Lock::Full
    }

    /// Whether it only reserves addresses next to one of `runs`, which may grow into it.
    pub(crate) fn is_reserved_beside(&self, runs: &[PageRun]) -> bool {
        let next = runs.get(runs.partition_point(|run| run.end() < self.start));
        self.prot == libc::PROT_NONE
            && self.may_arrive_later()
            && next.is_some_and(|run| run.start <= self.end)
    }

    /// Whether it is made with MAP_NORESERVE. So is a large one of which the flags are unknown, as after an execve
    /// and in older checkpoints: counted as a whole it may exceed what a node has.
    pub(crate) fn reserves_nothing(&self) -> bool {
        let is_large = self.prot & libc::PROT_WRITE != 0 && self.end - self.start > PIECE_BYTES;
        self.advice.contains(&NO_RESERVE) || is_large && !self.is_made_in_pieces()
    }

    /// Whether it must be made in pieces: counted as a whole it may exceed what a node has.
    pub(crate) fn is_made_in_pieces(&self) -> bool {
        self.counts_whole
            && self.backing == Backing::Anonymous
            && !self.shared
            && self.prot & libc::PROT_WRITE != 0
            && self.end - self.start > PIECE_BYTES
    }

    /// Whether pages may arrive before the image: the mapping is then made of their memory.
    pub(crate) fn may_arrive_before(&self) -> bool {
        // The kernel may use huge pages there before the image says that the program does not want
        // them.
        let may_be_huge = !self.advice.contains(&libc::MADV_NOHUGEPAGE);
        self.may_arrive_apart() && !self.grows_down && may_be_huge && !self.is_made_in_pieces()
    }
}

/// Shared memory with this number or a higher one has its contents at home, where it is a file: they
/// do not travel with an image. Lower numbers are inodes.
pub const FIRST_AT_HOME: u64 = 1 << 63;
/// Part of such a number if the process may only read the memory: its mapping can never be made
/// writable.
pub const READ_ONLY: u64 = 1 << 62;
/// Part of such a number if the contents are those of the System V segment whose identifier is in the
/// lower half: at home the process has it attached.
const SEGMENT: u64 = 1 << 61;
/// Part of such a number if guests on several hosts may share the memory, page by page.
pub const PAGED: u64 = 1 << 60;

/// Whether the shared memory with this number is [`PAGED`].
pub fn is_paged(number: u64) -> bool {
    number & FIRST_AT_HOME != 0 && number & PAGED != 0
}

/// Returns the number under which System V segment `id` is shared for the `serial`th time.
pub fn segment_number(id: i32, serial: u64) -> u64 {
    FIRST_AT_HOME | SEGMENT | serial << 32 & (PAGED - 1) | u64::from(id as u32)
}

/// Returns the System V segment with this number.
pub fn segment_of(number: u64) -> Option<i32> {
    let is_segment = number & FIRST_AT_HOME != 0 && number & SEGMENT != 0;
    is_segment.then_some(number as u32 as i32)
}

/// Source of a mapping's contents.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Backing {
    /// Zeros.
    Anonymous,
    /// Private mapping of `Image::files[file]` from `offset` bytes on.
    File {
        /// Index.
        file: u32,
        /// In bytes.
        offset: u64,
    },
    /// Memory that processes share: `Image::shared[object]` from `offset` bytes on.
    Shared {
        /// Index.
        object: u32,
        /// In bytes.
        offset: u64,
    },
    /// The kernel's own page of data for the vDSO.
    Vvar,
    /// The vDSO.
    Vdso,
}

/// Checksum of the pages of one mapping that travel.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PageSum {
    /// Address of the mapping.
    pub start: u64,
    /// Sum over its pages.
    pub sum: u64,
}

/// Consecutive pages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PageRun {
    /// Address of the first page.
    pub start: u64,
    /// Number of pages.
    pub count: u64,
}

impl PageRun {
    /// The pages between two addresses.
    pub fn between(start: u64, end: u64) -> PageRun {
        PageRun {
            start,
            count: (end - start) / PAGE_BYTES,
        }
    }

    /// Length in bytes.
    pub fn bytes(&self) -> u64 {
        self.count * PAGE_BYTES
    }

    /// Address behind the last page.
    pub fn end(&self) -> u64 {
        self.start + self.bytes()
    }
}

/// A file, on whatever node it is.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct FileIdentity {
    /// BLAKE3 of its bytes. For a [large](Self::is_large) file: device and inode, then a hash of its
    /// length and times.
    pub digest: [u8; 32],
    /// Length in bytes.
    pub bytes: u64,
    /// Path at home, as maps shows it there: a hint where to look first.
    pub path: String,
    /// Device that maps shows at home, major and minor.
    pub device: (u32, u32),
    /// Inode that maps shows at home.
    pub inode: u64,
}

/// How memory is locked, mlock(2).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Lock {
    /// Not at all.
    #[default]
    None,
    /// Each page from its first use on: MLOCK_ONFAULT, MCL_ONFAULT.
    OnFault,
    /// All pages are present.
    Full,
}

/// The memory policy of a mapping, as get_mempolicy(2) returns it at home.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policy {
    /// `MPOL_*`, with its flags.
    pub(crate) mode: u32,
    /// Bit n for node n.
    pub(crate) nodes: u64,
}

/// A set of memory protection keys: bit n for key n.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Keys(pub(crate) u16);

/// Settings by prctl(2) and membarrier(2) that apply to all memory of a process.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemorySettings {
    /// Huge pages are disabled: the value of PR_GET_THP_DISABLE, with flags from bit 1 on.
    pub no_huge_pages: u64,
    /// Equal pages may be merged.
    pub is_merged: bool,
    /// Features that the process has registered for: memory barriers, `MEMBARRIER_CMD_REGISTER_*`, and
    /// [`Self::AMX`].
    pub registered: u64,
}

impl MemorySettings {
    /// The process may use the tiles of AMX: `ARCH_REQ_XCOMP_PERM` of arch_prctl(2).
    pub const AMX: u64 = 1 << 32;
}

/// Stands among the advice of a mapping for MAP_NORESERVE, which only mmap(2) can set.
pub(crate) const NO_RESERVE: i32 = -1;

/// Flags of mappings in smaps, and the advice of madvise(2) that sets them.
pub(crate) const ADVICE: &[(&[u8; 2], i32)] = &[
    (b"dc", libc::MADV_DONTFORK),
    (b"wf", libc::MADV_WIPEONFORK),
    (b"dd", libc::MADV_DONTDUMP),
    (b"hg", libc::MADV_HUGEPAGE),
    (b"nh", libc::MADV_NOHUGEPAGE),
    (b"mg", libc::MADV_MERGEABLE),
    (b"sr", libc::MADV_SEQUENTIAL),
    (b"rr", libc::MADV_RANDOM),
    (b"nr", NO_RESERVE),
];
