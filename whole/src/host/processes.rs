//! The container's processes, as its `/proc` shows them.

use std::fmt::Display;
use std::fs::{self, File};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use foldhash::{HashMap, HashSet};
use node::api::job::{PROCESSES_MAX, TEXT_BYTES_MAX};
use replica::NodeId;
use rustix::fs::{AtFlags, CWD, StatxFlags};
use sys::proc_text;
use sys::proc_text::stat::{Field, Stat};

use super::kernel::Kernel;
use crate::shared::locate;
use crate::shared::threads;
use crate::shared::wire::{Identity, Process};

/// The name of each job's leader, which is no process of the job.
const LEADER: &str = "homenode-leader";
/// A leader has this signal pending if the user has signalled one of its processes. A task may then die of that.
pub(super) const SIGNALLED: i32 = libc::SIGXFSZ;
/// The unit of times in `/proc`, on x86-64.
const TICK: Duration = Duration::from_millis(10);
/// How long the mappings are waited for. A process that waits for the replica can keep them from being read.
const MAPPINGS_WITHIN: Duration = Duration::from_secs(1);
/// How long a stop is waited for. A call that waits for a silent home puts it off.
const STOPS_WITHIN: Duration = Duration::from_secs(2);

pub(crate) struct Processes {
    proc: File,
    kernel: Arc<Kernel>,
    /// Whether a thread has been reading mappings for too long.
    is_stuck: AtomicBool,
}

/// The inode numbers of the replica's regular files that processes have open.
#[derive(Default)]
pub(super) struct OpenFiles {
    pub(super) all: HashSet<u64>,
    pub(super) written: HashSet<u64>,
    /// For those that a descriptor writes: its link in `/proc`.
    pub(super) writers: HashMap<u64, PathBuf>,
    /// Whether the files that are only mapped are among them.
    pub(super) is_complete: bool,
}

impl OpenFiles {
    fn add(&mut self, ino: u64, is_written: bool) {
        self.all.insert(ino);
        self.written.extend(is_written.then_some(ino));
    }
}

/// Whether a descriptor has any of these `permissions`. Its `link` in `/proc` shows them.
fn permits(link: &Path, permissions: u32) -> bool {
    link.symlink_metadata()
        .is_ok_and(|meta| meta.mode() & permissions != 0)
}

/// Returns the inode number of a descriptor's file, if that is of this `kind` and on one of these `devices`.
fn inode_behind(link: &Path, kind: u32, devices: &[u64]) -> Option<u64> {
    let wanted = StatxFlags::TYPE | StatxFlags::INO;
    let file = rustix::fs::statx(CWD, link, AtFlags::STATX_DONT_SYNC, wanted).ok()?;
    let is_wanted = u32::from(file.stx_mode) & libc::S_IFMT == kind
        && devices.contains(&rustix::fs::makedev(file.stx_dev_major, file.stx_dev_minor));
    is_wanted.then_some(file.stx_ino)
}

impl Processes {
    pub(super) fn new(proc: File, kernel: &Arc<Kernel>) -> Processes {
        Processes {
            proc,
            kernel: Arc::clone(kernel),
            is_stuck: false.into(),
        }
    }

    /// Returns the path of a file in the container's `/proc`.
    fn path(&self, name: impl Display) -> String {
        format!("/proc/self/fd/{}/{name}", self.proc.as_raw_fd())
    }

    fn read(&self, thread: impl Display, file: &str) -> Option<String> {
        proc_text::read(self.path(format_args!("{thread}/{file}"))).ok()
    }

    /// Returns the directory of each process but the init.
    fn directories(&self) -> impl Iterator<Item = (i32, String)> {
        let pids = proc_text::numbers_in(self.path("")).into_iter().flatten();
        pids.filter(|pid| *pid > 1).map(|pid| (pid, self.path(pid)))
    }

    /// Sends a `signal` to the process with this id and start.
    pub(super) fn signal(&self, (pid, began): (i32, u64), signal: i32) -> Option<()> {
        // The directory of a process serves as its pidfd. The init is no process of a job.
        let pidfd = File::open(self.path(pid)).ok().filter(|_| pid > 1)?;
        let text = self.read(pid, "stat")?;
        (Stat::of(&text).get(Field::StartTicks) == Some(began)).then_some(())?;
        let leader = self
            .session(pid.cast_unsigned())
            .map(|(session, _)| session);
        let leader = leader.filter(|pid| {
            self.read(*pid, "comm")
                .is_some_and(|it| it.trim_end() == LEADER)
        });
        // It fails if the leader has ended.
        let _ = leader
            .map(|pid| sys::pidfd::send_signal(File::open(self.path(pid))?.as_fd(), SIGNALLED));
        sys::pidfd::send_signal(pidfd.as_fd(), signal).ok()
    }

    /// Whether a process or a thread has this id.
    pub(super) fn has(&self, pid: i32) -> bool {
        rustix::fs::statat(&self.proc, pid.to_string(), AtFlags::empty()).is_ok()
    }

    /// Returns the process of a job that has a thread with this id. It may be waiting for the replica.
    pub(super) fn identify(&self, thread: i32) -> Option<Identity> {
        let status = self.read(thread, "status")?;
        let pid = proc_text::status_field(&status, "Tgid:")?.parse().ok()?;
        let text = self.read(pid, "stat")?;
        let stat = Stat::of(&text);
        Some(Identity {
            pid,
            parent: stat.get(Field::Parent)?,
            name: stat
                .name()
                .filter(|name| pid > 1 && *name != LEADER)?
                .to_owned(),
            began: stat.get(Field::StartTicks)?,
        })
    }

    /// Returns the session and the parent of a thread, which may be waiting for the replica.
    pub(super) fn session(&self, thread: u32) -> Option<(i32, u32)> {
        let status = self.read(thread, "status")?;
        let first = |name| proc_text::numbers_field(&status, name).first().copied();
        Some((first("NSsid:")?, i32::cast_unsigned(first("PPid:")?)))
    }

    /// Whether a thread is of `mkdir -p`. That is content with a directory that exists.
    pub(super) fn makes_parents(&self, thread: u32) -> bool {
        let read = |file| self.read(thread, file).unwrap_or_default().into_bytes();
        let is_option = |word: &[u8]| match word {
            [b'-', b'-', ..] => word == b"--parents",
            [b'-', letters @ ..] => letters.contains(&b'p'),
            _ => false,
        };
        // The name first: reading the arguments of a process with several threads can wait for the replica.
        read("comm") == b"mkdir\n" && read("cmdline").split(|byte| *byte == 0).any(is_option)
    }

    /// Returns the directories of one process `group`, or of all.
    fn directories_of(&self, group: Option<i32>) -> impl Iterator<Item = String> {
        let group_of = |directory: &str| {
            let text = proc_text::read(format!("{directory}/stat")).ok()?;
            Stat::of(&text).get(Field::Group)
        };
        let all = self.directories().map(|(_, directory)| directory);
        all.filter(move |directory| group.is_none() || group_of(directory) == group)
    }

    /// Waits until all threads of a process `group`, or of the container, have stopped at SIGSTOP. Each finishes its
    /// call before that, and open(2) truncates a file before it has a descriptor for it.
    pub(super) fn await_stop(&self, group: Option<i32>) {
        let runs = |directory: String| {
            let mut threads = proc_text::numbers_in(format!("{directory}/task"))
                .into_iter()
                .flatten();
            threads.any(|thread: i32| {
                let text =
                    proc_text::read(format!("{directory}/task/{thread}/stat")).unwrap_or_default();
                let stat = Stat::of(&text);
                stat.name() != Some(LEADER)
                    && (stat.get(Field::State)).is_some_and(|state: char| !"TtZX".contains(state))
            })
        };
        let since = Instant::now();
        while self.directories_of(group).any(runs) && since.elapsed() < STOPS_WITHIN {
            std::thread::sleep(TICK / 10);
        }
    }

    /// Returns the files that have descriptors, in all processes or in one `group`. It sends the replica no request.
    pub(super) fn descriptors(&self, group: Option<i32>) -> OpenFiles {
        let mut open = OpenFiles::default();
        for (link, ino) in self.links(group, libc::S_IFREG) {
            let is_written = permits(&link, libc::S_IWUSR);
            open.add(ino, is_written);
            open.writers.extend(is_written.then_some((ino, link)));
        }
        open
    }

    /// Whether one of those [writers](OpenFiles::writers) still has the file with this inode number.
    pub(super) fn still_writes(&self, link: &Path, ino: u64) -> bool {
        let is_same = || inode_behind(link, libc::S_IFREG, &self.kernel.devices()) == Some(ino);
        // The descriptor may be replaced in between.
        is_same() && permits(link, libc::S_IWUSR) && is_same()
    }

    /// Returns the links in `/proc` to the replica's files of one `kind`, each with its inode number.
    fn links(&self, group: Option<i32>, kind: u32) -> impl Iterator<Item = (PathBuf, u64)> {
        let devices = self.kernel.devices();
        let tables = self
            .directories_of(group)
            .filter_map(|directory| fs::read_dir(directory + "/fd").ok());
        tables.flatten().flatten().filter_map(move |link| {
            let link = link.path();
            inode_behind(&link, kind, &devices).map(|ino| (link, ino))
        })
    }

    /// Returns the inode numbers of all that processes can reach without a path from the root.
    pub(super) fn held(self: &Arc<Self>) -> HashSet<u64> {
        let (mut held, devices) = (self.open_files(None).all, self.kernel.devices());
        held.extend(self.links(None, libc::S_IFDIR).map(|(_, ino)| ino));
        let links = self
            .directories()
            .flat_map(|(_, directory)| ["/cwd", "/root"].map(|link| format!("{directory}{link}")));
        held.extend(links.filter_map(|link| inode_behind(link.as_ref(), libc::S_IFDIR, &devices)));
        held
    }

    /// Returns the named pipes that have descriptors, each with whether one of those reads.
    pub(super) fn fifos(&self) -> HashMap<NodeId, bool> {
        let mut found = HashMap::default();
        for (link, _) in self.links(None, libc::S_IFIFO) {
            let fifo = locate(&link).and_then(|file| self.kernel.identify(file.into()));
            if let Ok(Some(fifo)) = fifo
                && permits(&link, libc::S_IRUSR | libc::S_IWUSR)
            {
                *found.entry(fifo.id).or_default() |= permits(&link, libc::S_IRUSR);
            }
        }
        found
    }

    /// Returns the line of proc_pid_syscall(5) for a thread.
    pub(super) fn call(&self, thread: i32) -> Option<String> {
        Some(self.read(thread, "syscall")?.trim_end().to_owned())
    }

    /// Returns the files that have [descriptors](Self::descriptors), and those that are mapped.
    pub(super) fn open_files(self: &Arc<Self>, group: Option<i32>) -> OpenFiles {
        // In this order, because a program maps a file before it closes it.
        let mut open = self.descriptors(group);
        let (own, (sender, mapped)) = (Arc::clone(self), mpsc::channel());
        let read = move || {
            let (devices, mut found) = (own.kernel.devices(), HashSet::default());
            for directory in own.directories_of(group) {
                let text = proc_text::read(directory + "/maps").unwrap_or_default();
                for line in text.lines().filter_map(sys::maps::parse_line) {
                    if devices.contains(&rustix::fs::makedev(line.device.0, line.device.1)) {
                        found
                            .insert((line.inode, line.shared && line.prot & libc::PROT_WRITE != 0));
                    }
                }
            }
            // Nobody may wait any more.
            let _ = sender.send(found);
            own.is_stuck.store(false, SeqCst);
        };
        if !self.is_stuck.load(SeqCst) && threads::spawn("mappings", read).is_ok() {
            let mapped = mapped.recv_timeout(MAPPINGS_WITHIN).or_else(|_| {
                self.is_stuck.store(true, SeqCst);
                mapped
                    .try_recv()
                    .inspect(|_| self.is_stuck.store(false, SeqCst))
            });
            open.is_complete = mapped.is_ok();
            mapped
                .into_iter()
                .flatten()
                .for_each(|(ino, is_written)| open.add(ino, is_written));
        }
        open
    }

    /// Whether the init has begun to exit, which kills all others.
    pub(super) fn are_dying(&self) -> bool {
        Stat::of(&self.read(1, "stat").unwrap_or_default()).is_exiting()
    }

    /// Describes the jobs' processes. Reading their arguments can wait for the replica.
    pub(super) fn list(&self) -> Vec<Process> {
        let uptime = nix::time::ClockId::CLOCK_BOOTTIME
            .now()
            .map(Duration::from)
            .unwrap_or_default();
        let describe = |(pid, directory): (i32, String)| {
            let text = proc_text::read(format!("{directory}/stat")).ok()?;
            let stat = Stat::of(&text);
            let name = stat.name().filter(|name| *name != LEADER)?.to_owned();
            let words = proc_text::bytes(format!("{directory}/cmdline")).ok()?;
            let words = node::api::job::command_line(&words, &name);
            let time = |field| {
                Some(Duration::from_millis(
                    stat.get::<u64>(field)? * TICK.as_millis() as u64,
                ))
            };
            Some(Process {
                pid,
                parent: stat.get(Field::Parent)?,
                command: if words.is_empty() {
                    format!("[{name}]")
                } else {
                    words.trim_end().to_owned()
                },
                name,
                directory: std::fs::read_link(format!("{directory}/cwd"))
                    .ok()
                    .map(|path| {
                        let path = path.to_string_lossy();
                        path[..path.floor_char_boundary(TEXT_BYTES_MAX)].to_owned()
                    }),
                state: stat.get(Field::State)?,
                began: stat.get(Field::StartTicks)?,
                age: uptime.saturating_sub(time(Field::StartTicks)?),
                cpu: time(Field::UserTicks)? + time(Field::SystemTicks)?,
                memory_bytes: stat.get::<u64>(Field::ResidentPages)? * sys::PAGE_BYTES,
                threads: stat.get(Field::Threads)?,
                nice: stat.get(Field::Nice)?,
            })
        };
        self.directories()
            .filter_map(describe)
            .take(PROCESSES_MAX)
            .collect()
    }
}
