//! Guests of other nodes that run here, as the kernel of this node shows them.

use std::fs;
use std::os::unix::fs::MetadataExt;

use node::api::daemon::Guest;
use node::api::job::{PROCESSES_MAX, command_line};
use node::supervisor_process::{self, home_pid};
use sys::PAGE_BYTES;
use sys::proc_text::stat::{Field, Stat};
use sys::proc_text::{self, set_field};
use sys::thread::lock;

use crate::Daemon;

/// Clock ticks in a second, in `/proc`, on x86-64.
const TICKS_PER_SECOND: f64 = 100.0;

/// Returns the guests of all jobs, at most [`PROCESSES_MAX`].
pub(crate) fn list(daemon: &Daemon) -> Vec<Guest> {
    let runtimes = lock(&daemon.runtimes).clone();
    let guests = runtimes
        .iter()
        .flat_map(|running| of(running.pid, &running.home));
    guests.take(PROCESSES_MAX).collect()
}

/// Returns the guests of one runtime, whose job is of node `home`.
pub(crate) fn of(runtime: u32, home: &str) -> impl Iterator<Item = Guest> {
    let pids = supervisor_process::guests(runtime).into_iter();
    // What still has capabilities runs no program: it holds memory for guests that are yet to come.
    let capabilities = |pid: u32| set_field(&proc_text::status(pid.cast_signed()), "CapPrm:");
    let pids = pids.filter(move |pid| capabilities(*pid) == Some(0));
    pids.filter_map(move |pid| read(pid, home))
}

/// Reads what the kernel shows of a guest; `None`: it has ended.
fn read(pid: u32, home: &str) -> Option<Guest> {
    let directory = format!("/proc/{pid}");
    let text = |name: &str| proc_text::read(format!("{directory}/{name}")).ok();
    let (stat, status) = (text("stat")?, text("status")?);
    let words = fs::read(format!("{directory}/cmdline")).ok()?;
    let guest = Guest {
        home: home.to_owned(),
        pid: pid.cast_signed(),
        home_pid: home_pid(&status)?,
        uid: fs::metadata(&directory).ok()?.uid(),
        command: command_line(&words, Stat::of(&stat).name().unwrap_or("?")),
        title: node::compilers::title(&words),
        name: Stat::of(&stat).name().unwrap_or_default().to_owned(),
        ..Guest::default()
    };
    with_usage(guest, &stat)
}

/// Fills in the numbers of `/proc/PID/stat` (proc_pid_stat(5)).
fn with_usage(guest: Guest, stat: &str) -> Option<Guest> {
    let stat = Stat::of(stat);
    let field = |field| stat.get::<i64>(field);
    Some(Guest {
        // A call that waits at home looks like a disk that does not answer.
        state: stat
            .get(Field::State)
            .map(|letter| if letter == 'D' { 'S' } else { letter }),
        parent: field(Field::Parent)? as i32,
        cpu: (field(Field::UserTicks)? + field(Field::SystemTicks)?) as f64 / TICKS_PER_SECOND,
        nice: field(Field::Nice)? as i32,
        threads: field(Field::Threads)?.cast_unsigned(),
        began: field(Field::StartTicks)?.cast_unsigned(),
        memory: field(Field::ResidentPages)?
            .cast_unsigned()
            .saturating_mul(PAGE_BYTES),
        ..guest
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_guest_is_read_from_proc() {
        let stat = "77 (a) b) R 70 77 77 0 -1 4194304 9 0 0 0 250 50 0 0 20 5 1 0 8888 9999 3 184";
        let guest = with_usage(Guest::default(), stat).unwrap();
        assert_eq!((guest.parent, guest.cpu, guest.nice), (70, 3.0, 5));
        assert_eq!((guest.began, guest.memory), (8888, 3 * PAGE_BYTES));
        assert_eq!((guest.state, guest.threads), (Some('R'), 1));
        assert_eq!(home_pid("Name:\ta\nNSpid:\t77\t4711\n"), Some(4711));
        assert_eq!(command_line(b"sleep\x001\0", ""), "sleep 1");
        assert_eq!(command_line(b"a b\0c\0\0", ""), "'a b' c ''");
        assert_eq!(command_line(b"", "a) b"), "[a) b]");
        assert_eq!(with_usage(Guest::default(), "77 (a) R 1"), None);
        let own = read(std::process::id(), "beta").unwrap();
        assert_eq!(
            (own.home.as_str(), own.pid),
            ("beta", std::process::id().cast_signed())
        );
    }
}
