//! The image of a process: everything of it that is not a kernel object at home. Plain data with
//! its checks.

mod memory;
mod threads;
mod usage;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::ImageError;
use crate::process_state::memory_locks::Right;
use crate::process_state::own_filters::{FILTERS_MAX, Filter};
pub(crate) use crate::schema::memory::{ADVICE, LOWEST_ADDRESS, NO_RESERVE, PIECE_BYTES, TASK_END};
pub use crate::schema::memory::{
    Backing, FIRST_AT_HOME, FileIdentity, Keys, Lock, Mapping, MemorySettings, MmFields,
    PAGE_BYTES, PAGED, PageRun, PageSum, Policy, READ_ONLY, is_paged, segment_number, segment_of,
};
pub use crate::schema::threads::{
    FOREVER, PendingSignal, Rest, SignalAction, Thread, ThreadSettings, Unfinished,
};
pub(crate) use crate::schema::usage::ITIMER_WORDS;
pub use crate::schema::usage::{Counts, CpuTimers, MemoryLimit, Spent};

/// Version of the image's layout; another one is refused.
pub const VERSION: u32 = 17;
/// Most bytes of an encoded image, without its pages.
pub const IMAGE_BYTES_MAX: usize = 16 << 20;
/// Most bytes of pages that arrive with, before and after an image.
pub const PAGES_BYTES_MAX: u64 = 64 << 30;
/// Most threads of one process.
const THREADS_MAX: usize = 32 * 1024;
/// Most pending signals of one process.
const PENDING_MAX: usize = 16 * 1024;
/// Most processes that share memory.
pub const GROUP_MAX: usize = 4096;
/// Most mappings: the kernel's own default, vm.max_map_count.
const MAPPINGS_MAX: usize = 65_530;

/// A process, without its pages.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Image {
    /// Layout, [`VERSION`].
    pub version: u32,
    /// Pid, the same at home and in the guest's namespace.
    pub pid: i32,
    /// Name as in /proc/PID/comm.
    pub comm: Vec<u8>,
    /// Layout of the address space.
    pub mm: MmFields,
    /// Mappings, by address; neighbours are not merged.
    pub mappings: Vec<Mapping>,
    /// Files that are mapped.
    pub files: Vec<FileIdentity>,
    /// Pids of the processes that share memory and are stopped together, including this one, in
    /// order. Empty: it shares no memory.
    pub group: Vec<i32>,
    /// Numbers of the shared memory that this process has mapped, the same in the images of all
    /// processes. Only one of the images contains the pages, and none those of memory from
    /// [`FIRST_AT_HOME`] on.
    pub shared: Vec<u64>,
    /// Seccomp filters that the program has installed itself, in that order.
    pub filters: Vec<Filter>,
    /// Signal dispositions that are not the default.
    pub actions: Vec<SignalAction>,
    /// Limits that apply where the process runs: memory and CPU time.
    pub limits: Vec<MemoryLimit>,
    /// Number of the migration of a running process; 0: it has just executed a program. The sender
    /// keeps the memory until all of it has arrived. Processes that share memory have the same
    /// number.
    pub departure: u64,
    /// In an image for a host, the number of its body; in an image for home, that of the recall. Unique within the job.
    pub placement: u64,
    /// In an image for a host, what the process has used before; in an image for home,
    /// what it has used on that host.
    pub spent: Spent,
    /// Settings by prctl(2) and membarrier(2).
    pub settings: MemorySettings,
    /// How the program's future mappings are locked, mlockall(2).
    pub new_memory: Lock,
    /// Protection keys that the program has allocated.
    pub keys: Keys,
    /// Whether the process may lock more memory than its limit says. Unknown in an image for home.
    pub lock_right: Right,
    /// Timers of CPU time.
    pub cpu_timers: CpuTimers,
    /// In an image for home: the process has asked on the host for its CPU time, or may have.
    pub asks_cpu_time: bool,
    /// Threads; the leader first.
    pub threads: Vec<Thread>,
    /// Signals that stay pending at home until the body takes them: bit n-1 for signal n.
    pub held: u64,
    /// Pending signals, oldest first.
    pub pending: Vec<PendingSignal>,
    /// Runs of pages that differ from a fresh mapping, by address, each within one mapping. Their
    /// contents follow the image, in this order.
    pub pages: Vec<PageRun>,
    /// Pages to which any access is fatal, madvise(2) MADV_GUARD_INSTALL.
    pub guards: Vec<PageRun>,
    /// Runs of further pages, as `pages`, of private anonymous memory. Their contents arrive after
    /// the process has resumed: [`crate::postcopy`].
    pub later: Vec<PageRun>,
    /// Runs of pages, as `later`, whose contents arrived before the image, under the number of its
    /// departure ([`crate::precopy`]) or in a [template](crate::template).
    pub before: Vec<PageRun>,
    /// Checksums of all these pages, by mapping: `crate::page_sums`. Empty in release builds.
    pub sums: Vec<PageSum>,
}

/// An image, the counts of its process, and those of its threads.
#[derive(Deserialize)]
struct Encoded(Image, Counts, Vec<Counts>);

impl From<Encoded> for Image {
    fn from(Encoded(mut image, counts, of_threads): Encoded) -> Image {
        image.spent.counts = counts;
        for (thread, counts) in image.threads.iter_mut().zip(of_threads) {
            thread.spent.counts = counts;
        }
        image
    }
}

impl Image {
    /// Returns the numbers of the paged objects that the process has mapped.
    pub fn paged_objects(&self) -> impl Iterator<Item = u64> {
        let paged = self.shared.iter().filter(|number| is_paged(**number));
        paged.map(|number| number & !READ_ONLY)
    }

    /// Bytes of page contents that follow the image.
    pub fn page_bytes(&self) -> u64 {
        self.pages.iter().map(PageRun::bytes).sum()
    }

    /// Bytes of page contents that arrive after the process has resumed.
    pub fn later_bytes(&self) -> u64 {
        self.later.iter().map(PageRun::bytes).sum()
    }

    /// Converts the ends of waits to another clock, which is ahead of the former one by `ns`.
    pub fn shift_waits(&mut self, ns: i64) {
        let waits = self
            .threads
            .iter_mut()
            .filter_map(|thread| thread.unfinished.as_mut());
        waits.for_each(|wait| wait.shift(ns));
    }

    /// Whether pages of this mapping arrive later.
    pub fn has_later(&self, m: &Mapping) -> bool {
        has_runs(&self.later, m)
    }

    /// Whether pages of this mapping have arrived before the image.
    pub(crate) fn has_before(&self, m: &Mapping) -> bool {
        has_runs(&self.before, m)
    }

    /// Whether pages of this mapping follow the image.
    pub fn has_pages(&self, m: &Mapping) -> bool {
        has_runs(&self.pages, m)
    }

    /// Wire form.
    pub fn encode(&self) -> Result<Vec<u8>, ImageError> {
        let of_threads = Vec::from_iter(self.threads.iter().map(|thread| thread.spent.counts));
        let mut bytes = Vec::new();
        encoding::encode(&(self, self.spent.counts, of_threads), &mut bytes)
            .map_err(|why| ImageError::Refused(format!("cannot be encoded: {why}")))?;
        Ok(bytes)
    }

    /// Reads and checks the wire form; the bytes come from another machine.
    pub fn decode(bytes: &[u8]) -> Result<Image, ImageError> {
        let version = Image::version_of(bytes)?;
        if version != VERSION {
            return Err(ImageError::Refused(format!(
                "version {version}, this program has {VERSION}"
            )));
        }
        Image::decode_as::<Encoded>(bytes)
    }

    /// Version of an encoded image.
    pub(crate) fn version_of(bytes: &[u8]) -> Result<u32, ImageError> {
        let version = encoding::decode::<u32, IMAGE_BYTES_MAX>(&mut &*bytes);
        version.map_err(|error| ImageError::Refused(format!("no version: {error}")))
    }

    /// Reads an image in the layout `T`, and checks it.
    pub(crate) fn decode_as<T: DeserializeOwned + Into<Image>>(
        bytes: &[u8],
    ) -> Result<Image, ImageError> {
        let decoded = encoding::decode_all::<T, IMAGE_BYTES_MAX>(bytes);
        let image: Image = decoded
            .map_err(|why| ImageError::Refused(format!("damaged: {why}")))?
            .into();
        image.check().map_err(ImageError::Refused)?;
        Ok(image)
    }

    /// Checks the invariants that a restoration relies on.
    fn check(&self) -> Result<(), String> {
        if self.mappings.len() > MAPPINGS_MAX {
            return Err(format!("{} mappings", self.mappings.len()));
        }
        let mut last = 0;
        for m in &self.mappings {
            if m.start < last
                || m.end <= m.start
                || m.end > TASK_END
                || (m.start | m.end) % PAGE_BYTES != 0
            {
                return Err(format!(
                    "mapping {:x}-{:x} out of order or bounds",
                    m.start, m.end
                ));
            }
            if let Backing::File { file, .. } = m.backing
                && file as usize >= self.files.len()
            {
                return Err(format!(
                    "mapping {:x} names file {file} of {}",
                    m.start,
                    self.files.len()
                ));
            }
            if let Backing::Shared { object, offset } = m.backing
                && (object as usize >= self.shared.len()
                    || !m.shared
                    || offset > TASK_END
                    || !offset.is_multiple_of(PAGE_BYTES))
            {
                return Err(format!("mapping {:x} of no shared memory", m.start));
            }
            let known = |advice: &i32| ADVICE.iter().any(|(_, a)| a == advice);
            if !m.advice.iter().all(known) {
                return Err(format!("mapping {:x} with unknown advice", m.start));
            }
            last = m.end;
        }
        self.check_runs(&self.pages, |m| {
            !matches!(m.backing, Backing::Vdso | Backing::Vvar)
        })?;
        self.check_runs(&self.guards, |m| !m.shared)?;
        self.check_runs(&self.later, Mapping::may_arrive_later)?;
        // Those of a snapshot may be of any mapping. A restore checks that they have arrived.
        self.check_runs(&self.before, |m| {
            !matches!(m.backing, Backing::Vdso | Backing::Vvar)
        })?;
        let before_bytes: u64 = self.before.iter().map(PageRun::bytes).sum();
        let apart_bytes = self.later_bytes() + before_bytes;
        if self.page_bytes() + apart_bytes > PAGES_BYTES_MAX {
            return Err(format!("{} bytes of pages", self.page_bytes()));
        }
        if self.pid <= 1 || self.threads.first().is_none_or(|t| t.tid != self.pid) {
            return Err("no main thread, or a pid that no guest can have".into());
        }
        if self.threads.len() > THREADS_MAX || self.pending.len() > PENDING_MAX {
            return Err("too many threads or pending signals".into());
        }
        if self.filters.len() > FILTERS_MAX || !self.filters.iter().all(Filter::can_migrate) {
            return Err("filters that cannot be installed".into());
        }
        if self.group.len() > GROUP_MAX
            || self.group.windows(2).any(|pair| pair[0] >= pair[1])
            || !self.group.is_empty() && self.group.binary_search(&self.pid).is_err()
            || self.group.is_empty() && self.shared.iter().any(|number| *number < FIRST_AT_HOME)
        {
            return Err("an invalid group of processes that share memory".into());
        }
        let mut tids: Vec<i32> = self.threads.iter().map(|thread| thread.tid).collect();
        tids.sort_unstable();
        if tids[0] <= 1 || tids.windows(2).any(|pair| pair[0] == pair[1]) {
            return Err("threads that no guest can have".into());
        }
        Ok(())
    }

    /// Checks runs of pages. They are written with our rights into a body that is not confined yet,
    /// so each must lie within memory of the image.
    fn check_runs(
        &self,
        runs: &[PageRun],
        may_have: impl Fn(&Mapping) -> bool,
    ) -> Result<(), String> {
        let mut mappings = self.mappings.iter().peekable();
        let mut last = 0;
        for run in runs {
            let bytes = run.count.checked_mul(PAGE_BYTES);
            let end = bytes.and_then(|bytes| run.start.checked_add(bytes));
            let wrong = || format!("page run at {:x} out of order or bounds", run.start);
            let end = end.filter(|end| *end > run.start).ok_or_else(wrong)?;
            while mappings.next_if(|m| m.end <= run.start).is_some() {}
            let fits = mappings
                .peek()
                .is_some_and(|m| m.start <= run.start && end <= m.end && may_have(m));
            if !fits || run.start < last || run.start % PAGE_BYTES != 0 {
                return Err(wrong());
            }
            last = end;
        }
        Ok(())
    }
}

/// Whether any run lies in the mapping. Runs are in order, each within one mapping.
fn has_runs(runs: &[PageRun], m: &Mapping) -> bool {
    let first = runs.partition_point(|run| run.start < m.start);
    runs.get(first).is_some_and(|run| run.start < m.end)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn image(pages: &[(u64, u64)]) -> Image {
        let mapping = |start: u64, end: u64, backing| Mapping {
            start,
            end,
            prot: 3,
            grows_down: false,
            shared: false,
            advice: Vec::new(),
            policy: None,
            lock: Lock::None,
            key: 0,
            counts_whole: false,
            backing,
        };
        let thread = Thread {
            tid: 7,
            xstate: vec![0; 512],
            ..Thread::default()
        };
        Image {
            version: VERSION,
            pid: 7,
            comm: b"test".to_vec(),
            mappings: vec![
                mapping(0x10_0000, 0x10_8000, Backing::Anonymous),
                mapping(0x10_8000, 0x11_0000, Backing::Anonymous),
                mapping(0x20_0000, 0x20_2000, Backing::Vdso),
            ],
            threads: vec![thread],
            pages: pages
                .iter()
                .map(|&(start, count)| PageRun { start, count })
                .collect(),
            ..Image::default()
        }
    }

    fn decoded(pages: &[(u64, u64)]) -> Result<Image, ImageError> {
        Image::decode(&image(pages).encode().expect("an image to encode"))
    }

    #[test]
    fn pages_lie_in_the_images_own_memory() {
        assert!(decoded(&[]).is_ok());
        assert!(decoded(&[(0x10_0000, 2), (0x10_2000, 6), (0x10_8000, 8)]).is_ok());
        for hostile in [
            &[(0x1_0000, 1)][..],              // the window
            &[(0x10_0000, 9)],                 // over two mappings
            &[(0x10_0800, 1)],                 // no page
            &[(0x10_1000, 1), (0x10_0000, 1)], // backwards
            &[(0x10_0000, 2), (0x10_1000, 1)], // twice
            &[(0x10_0000, 0)],
            &[(0x20_0000, 1)], // the vDSO
            &[(0x10_0000, 1 << 52)],
            &[(u64::MAX - 4095, 2)],
        ] {
            assert!(decoded(hostile).is_err(), "{hostile:x?}");
        }
    }

    #[test]
    fn pages_follow_only_where_they_can_be_missing() {
        let later = |start, count| {
            let mut image = image(&[]);
            image.later = vec![PageRun { start, count }];
            Image::decode(&image.encode().expect("an image to encode"))
        };
        assert!(later(0x10_1000, 2).is_ok());
        assert!(later(0x20_0000, 1).is_err());
        assert!(later(0x10_7000, 2).is_err());
    }

    #[test]
    fn memory_is_shared_only_within_a_group() {
        let sharing = |group: &[i32], shared: &[u64], object, offset| {
            let mut image = image(&[(0x10_0000, 2)]);
            (image.group, image.shared) = (group.to_vec(), shared.to_vec());
            image.mappings[0].shared = true;
            image.mappings[0].backing = Backing::Shared { object, offset };
            Image::decode(&image.encode().expect("an image to encode")).is_ok()
        };
        assert!(sharing(&[5, 7], &[99], 0, 4096));
        // Of what is a file at home, a process may be the only one to know.
        assert!(sharing(&[], &[FIRST_AT_HOME], 0, 0));
        assert!(!sharing(&[], &[FIRST_AT_HOME, 99], 0, 0));
        for (group, shared, object, offset) in [
            (&[][..], &[99][..], 0, 0), // none
            (&[5, 6], &[99], 0, 0),     // others' group
            (&[7, 5], &[99], 0, 0),     // out of order
            (&[5, 7], &[], 0, 0),       // no such memory
            (&[5, 7], &[99], 0, 1),     // no page
            (&[5, 7], &[99], 0, u64::MAX - 4095),
        ] {
            assert!(
                !sharing(group, shared, object, offset),
                "{group:?} {offset}"
            );
        }
    }

    #[test]
    fn no_damage_makes_decoding_panic() {
        let good = image(&[(0x10_0000, 2)])
            .encode()
            .expect("an image to encode");
        for length in 0..good.len() {
            assert!(Image::decode(&good[..length]).is_err());
        }
        for at in 0..good.len() {
            for value in [0, 1, 0x7f, 0xfa, 0xfb, 0xfc, 0xfd, 0xff] {
                let mut bad = good.clone();
                bad[at] = value;
                // Some damage makes another valid image.
                let _ = Image::decode(&bad);
            }
        }
    }
}
