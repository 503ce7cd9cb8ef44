//! The invariants of a checkpoint that a restart relies on. Its file is untrusted input.

use std::collections::HashSet;
use std::ops::Range;

use crate::checkpoint::credentials::GROUPS_MAX;
use crate::checkpoint::schema::{
    Address, Checkpoint, DESCRIPTOR_MAX, DEVICES, Extent, Fingerprint, Kin, Owned, Process,
    RegularFile, Role, TIMER_ID_MAX, Target, Temporary, TemporaryKind, shared_file,
};
use crate::schema::segment_of;

/// Longest path in bytes, PATH_MAX of the kernel.
const PATH_BYTES_MAX: usize = 4096;
/// Highest id of a thread, PID_MAX_LIMIT of the kernel.
const ID_MAX: i32 = 1 << 22;
/// Most names of processor features.
const FEATURES_MAX: usize = 1024;
/// Most resource limits, options of a socket, and entries of an auxiliary vector.
const ENTRIES_MAX: usize = 64;
/// Most bytes of a vDSO.
const VDSO_BYTES_MAX: usize = 1 << 20;

fn is_path(path: &[u8]) -> bool {
    path.first() == Some(&b'/') && path.len() < PATH_BYTES_MAX && !path.contains(&0)
}

fn is_within(extent: Extent, contents: &Range<u64>) -> bool {
    let end = extent.offset.checked_add(extent.bytes);
    extent.offset >= contents.start && end.is_some_and(|end| end <= contents.end)
}

fn require(holds: bool, otherwise: &str) -> Result<(), String> {
    holds.then_some(()).ok_or_else(|| otherwise.to_owned())
}

impl Checkpoint {
    /// Checks all invariants. `contents`: the part of the file in which extents may lie.
    pub(super) fn check(&self, contents: &Range<u64>) -> Result<(), String> {
        require(
            self.features.len() <= FEATURES_MAX && self.vdso.len() <= VDSO_BYTES_MAX,
            "its processor or kernel is implausible",
        )?;
        require(
            self.monotonic_ns >= 0 && self.boottime_ns >= 0,
            "its clocks are negative",
        )?;
        self.check_tree()?;
        for process in &self.processes {
            self.check_process(process, contents)
                .map_err(|why| format!("process {}: {why}", process.kin.pid))?;
        }
        let is_usable = |file| is_usable(file, contents);
        require(
            self.files.iter().all(is_usable),
            "it has files that cannot be made",
        )?;
        let can_make = |entry: &Temporary| {
            is_path(&entry.path)
                && match &entry.kind {
                    TemporaryKind::File {
                        bytes,
                        copy: Some(copy),
                    } => fit(copy, *bytes, contents),
                    _ => true,
                }
        };
        require(
            self.temporary.iter().all(can_make),
            "it has temporary files that cannot be made",
        )?;
        for pipe in &self.pipes {
            let fits = u64::try_from(pipe.capacity).is_ok_and(|room| pipe.content.bytes <= room);
            require(
                fits && is_within(pipe.content, contents)
                    && pipe.path.as_deref().is_none_or(is_path),
                "it has pipes that cannot be made",
            )?;
        }
        let pairs = self.sockets.iter().map(|pair| &pair.ends);
        let mut sockets = pairs.chain(&self.connections).flatten();
        require(
            sockets.all(|socket| socket.unread.bytes == 0 || is_within(socket.unread, contents)),
            "it has sockets that cannot be made",
        )?;
        require(
            (self.segments.iter()).all(|segment| fit(&segment.content, segment.bytes, contents)),
            "it has segments that cannot be made",
        )?;
        require(
            (self.credentials.iter()).all(|(_, of)| of.supplementary.len() <= GROUPS_MAX),
            "a process has too many groups",
        )?;
        let is_named = |of: &Owned| !matches!(of, Owned::Path(path) if !is_path(path));
        require(
            self.owners.iter().all(|owner| is_named(&owner.of)),
            "it has owners of files without a path",
        )?;
        let is_open = |index: u32| (index as usize) < self.open.len();
        require(
            (self.socket_options.iter()).all(|(at, all)| is_open(*at) && all.len() <= ENTRIES_MAX)
                && (self.seals.iter()).all(|(at, _)| (*at as usize) < self.files.len()),
            "it has options or seals of nothing",
        )?;
        let can_open = |target, position| self.can_open(target) && position <= i64::MAX as u64;
        require(
            (self.open.iter()).all(|open| can_open(&open.target, open.position)),
            "it has files that cannot be opened",
        )
    }

    fn check_tree(&self) -> Result<(), String> {
        require(!self.processes.is_empty(), "it has no process")?;
        let mut ids = HashSet::new();
        require(
            self.ids()
                .all(|id| (2..ID_MAX).contains(&id) && ids.insert(id)),
            "its ids are out of bounds, or not unique",
        )?;
        let is_placed = |kin: &Kin, elders: &HashSet<i32>| {
            kin.exit_signal <= 64 && kin.parent.is_none_or(|parent| elders.contains(&parent))
        };
        let mut elders = HashSet::new();
        for Process { kin, image, .. } in &self.processes {
            require(
                is_placed(kin, &elders) && kin.pid == image.pid,
                "its processes form no tree",
            )?;
            elders.insert(kin.pid);
        }
        let mut zombies = self.zombies.iter().map(|zombie| &zombie.kin);
        require(
            zombies.all(|kin| kin.parent.is_some() && is_placed(kin, &elders)),
            "it has a zombie without a parent",
        )
    }

    fn check_process(&self, process: &Process, contents: &Range<u64>) -> Result<(), String> {
        let image = &process.image;
        require(
            image.page_bytes() == process.pages.bytes
                && is_within(process.pages, contents)
                && image.later.is_empty()
                && image.before.is_empty()
                && image.sums.is_empty(),
            "its pages are not those of its image",
        )?;
        let is_known = |number: &u64| {
            shared_file(*number).is_none_or(|index| index < self.files.len())
                && segment_of(*number).is_none_or(|id| self.segments.iter().any(|of| of.id == id))
        };
        require(
            image.shared.iter().all(is_known),
            "it has mapped an unknown file or segment",
        )?;
        require(
            process.names.len() == image.threads.len(),
            "its names are not those of its threads",
        )?;
        require(
            is_path(process.program.as_bytes()) && is_path(&process.directory),
            "its program or directory has no path",
        )?;
        require(
            process.limits.len() <= ENTRIES_MAX && process.auxiliary.len() <= ENTRIES_MAX,
            "it has too many limits or auxiliary values",
        )?;
        let descriptors = &process.descriptors;
        require(
            descriptors.is_sorted_by(|one, next| one.number < next.number)
                && descriptors.iter().all(|descriptor| {
                    (0..=DESCRIPTOR_MAX).contains(&descriptor.number)
                        && (descriptor.open as usize) < self.open.len()
                }),
            "its descriptors are out of order or bounds",
        )?;
        let is_micros = |timer: &[u64; 4]| timer[1] < 1_000_000 && timer[3] < 1_000_000;
        let posix = &process.timers.posix;
        require(
            process.timers.interval.iter().all(is_micros)
                && posix.is_sorted_by(|one, next| one.id < next.id)
                && (posix.iter()).all(|timer| (0..=TIMER_ID_MAX).contains(&timer.id)),
            "it has timers that cannot be set",
        )
    }

    fn can_open(&self, target: &Target) -> bool {
        let is_file = |index: u32| (index as usize) < self.files.len();
        match target {
            Target::Inherited { number, file } => {
                (0..=DESCRIPTOR_MAX).contains(number) && file.is_none_or(is_file)
            }
            Target::File(index) => is_file(*index),
            Target::Directory(path) | Target::Fifo(path) => is_path(path),
            Target::Device(path) => DEVICES.contains(&path.as_slice()),
            Target::Pipe(index) => (*index as usize) < self.pipes.len(),
            Target::Socket { pair, .. } => (*pair as usize) < self.sockets.len(),
            Target::Counter { count, .. } => *count != u64::MAX,
            Target::Connection { index, .. } => (*index as usize) < self.connections.len(),
            Target::PseudoTerminal { index, .. } => (*index as usize) < self.terminals.len(),
            Target::Endpoint(endpoint) => {
                [libc::AF_UNIX, libc::AF_INET, libc::AF_INET6].contains(&endpoint.family)
                    && (endpoint.family == libc::AF_UNIX || endpoint.unread.is_empty())
                    && endpoint.options.len() <= ENTRIES_MAX
                    && !matches!(&endpoint.address, Address::Path { path, .. } if !is_path(path))
            }
            Target::Process(pid) => self.ids().any(|id| id == *pid),
            Target::Proc(path) => is_path(path) && path.starts_with(b"/proc/"),
            Target::Terminal | Target::Epoll | Target::Signals(_) | Target::Timer { .. } => true,
        }
    }
}

/// Whether the `parts` of a file or segment lie within its `bytes`.
fn fit(parts: &[(u64, Extent)], bytes: u64, contents: &Range<u64>) -> bool {
    parts.iter().all(|(offset, data)| {
        let end = offset.checked_add(data.bytes);
        is_within(*data, contents) && end.is_some_and(|end| end <= bytes)
    })
}

fn is_usable(file: &RegularFile, contents: &Range<u64>) -> bool {
    let has_content = match &file.copy {
        Some(parts) => fit(parts, file.bytes, contents),
        None => !matches!(file.role, Role::Mapped | Role::Deleted),
    };
    let is_beyond =
        matches!(file.fingerprint, Fingerprint::Digest { from, .. } if from > file.bytes);
    is_path(&file.path) && file.bytes <= i64::MAX as u64 && has_content && !is_beyond
}
