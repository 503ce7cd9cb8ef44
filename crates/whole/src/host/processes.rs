//! The container's processes, as its `/proc` shows them.

use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use foldhash::HashSet;
use node::api::job::{PROCESSES_MAX, TEXT_BYTES_MAX};
use rustix::fs::{AtFlags, CWD, StatxFlags};
use sys::proc_text;
use sys::proc_text::stat::{Field, Stat};

use crate::wire::Process;

/// The unit of times in `/proc`, on x86-64.
const TICK: Duration = Duration::from_millis(10);

pub(super) struct Processes {
    proc: File,
}

impl Processes {
    pub(super) fn new(proc: File) -> Processes {
        Processes { proc }
    }

    /// Returns the directory of each process but the init.
    fn directories(&self) -> impl Iterator<Item = (i32, String)> {
        let proc = format!("/proc/self/fd/{}", self.proc.as_raw_fd());
        let pids = proc_text::numbers_in(proc.clone()).into_iter().flatten();
        pids.filter(|pid| *pid > 1)
            .map(move |pid| (pid, format!("{proc}/{pid}")))
    }

    /// Returns the inode numbers of the regular files that are open for writing, in all processes or in one `group`. It sends the
    /// replica no request.
    pub(super) fn open_for_writing(&self, group: Option<i32>) -> HashSet<u64> {
        let group_of = |directory: &str| {
            let text = proc_text::read(format!("{directory}/stat")).ok()?;
            Stat::of(&text).get(Field::Group)
        };
        let descriptors = self
            .directories()
            .filter(|(_, directory)| group.is_none() || group_of(directory) == group)
            .filter_map(|(_, directory)| fs::read_dir(directory + "/fd").ok())
            .flatten()
            .flatten();
        // The link has the permissions of its descriptor.
        let writable = descriptors.filter(|link| {
            link.metadata()
                .is_ok_and(|meta| meta.mode() & libc::S_IWUSR != 0)
        });
        let files = writable.filter_map(|link| {
            rustix::fs::statx(
                CWD,
                link.path(),
                AtFlags::STATX_DONT_SYNC,
                StatxFlags::TYPE | StatxFlags::INO,
            )
            .ok()
        });
        files
            .filter(|file| u32::from(file.stx_mode) & libc::S_IFMT == libc::S_IFREG)
            .map(|file| file.stx_ino)
            .collect()
    }

    /// Whether the init has begun to exit, which kills all others.
    pub(super) fn are_dying(&self) -> bool {
        const PF_EXITING: u64 = 4;
        let text = proc_text::read(format!("/proc/self/fd/{}/1/stat", self.proc.as_raw_fd()));
        let flags = Stat::of(&text.unwrap_or_default()).get::<u64>(Field::Flags);
        flags.is_none_or(|flags| flags & PF_EXITING != 0)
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
            let name = stat
                .name()
                .filter(|name| *name != "homenode-leader")?
                .to_owned();
            let words = proc_text::bytes(format!("{directory}/cmdline")).ok()?;
            let words = String::from_utf8_lossy(&words[..words.len().min(TEXT_BYTES_MAX)])
                .replace('\0', " ");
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
