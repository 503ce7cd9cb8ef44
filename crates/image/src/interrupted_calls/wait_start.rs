//! Waits that are observed before a thread is stopped: afterwards the kernel does not show how long
//! the thread has waited.

use nix::sched::{CpuSet, sched_getaffinity, sched_setaffinity};
use nix::unistd::Pid;
use sys::errno::ERESTART_RESTARTBLOCK;
use sys::proc_text::stat::{self, Field};
use sys::proc_text::status_field;
use sys::ptrace;

use crate::interrupted_calls::socket_timeout::Socket;
use crate::interrupted_calls::{
    FOREVER, Rest, Unfinished, arguments, from_its_arguments, hexadecimal, is_limited, now_ns,
    of_call, of_socket, says_how_long,
};

/// A wait that was observed while the thread was in it.
#[derive(Debug, Clone, Copy)]
pub struct Seen {
    wait: Unfinished,
    /// Number of times that the thread had gone to sleep, this time included.
    stops: u64,
}

impl Seen {
    /// The wait that stopped thread `tid` was in until now.
    pub(crate) fn until_now(tid: i32, wait: Unfinished) -> Option<Seen> {
        let stops = stops_of(tid)?;
        Some(Seen { wait, stops })
    }

    /// Whether thread `tid` has not gone to sleep again since.
    pub(super) fn is_current(self, tid: i32) -> bool {
        stops_of(tid) == Some(self.stops)
    }

    /// The wait, if thread `tid` has stopped in it and has not slept since in another one.
    pub(crate) fn if_of(self, tid: i32) -> Option<Unfinished> {
        (stops_of(tid)? == self.stops + 1).then_some(self.wait)
    }
}

/// Number of times that thread `tid` of this node has gone to sleep.
pub(super) fn stops_of(tid: i32) -> Option<u64> {
    let status = sys::proc_text::read(format!("/proc/{tid}/status")).ok()?;
    status_field(&status, "voluntary_ctxt_switches:")?
        .parse()
        .ok()
}

/// Returns the wait that thread `tid` of this node is in, if it has an end. If the kernel does not
/// show its start, it starts now.
pub fn of_blocked(tid: i32) -> Option<Seen> {
    let look = || {
        let call = sys::proc_text::read(format!("/proc/{tid}/syscall")).ok()?;
        Some((call, stops_of(tid)?))
    };
    let (call, stops) = look()?;
    let wait = of_blocked_in(tid, &call)?;
    // If anything has changed, the memory read above belongs to another call.
    (look()? == (call, stops)).then_some(Seen { wait, stops })
}

fn of_blocked_in(tid: i32, call: &str) -> Option<Unfinished> {
    let mut words = call.split_whitespace();
    let nr: u32 = words.next()?.parse().ok()?;
    let is_restarted = i64::from(nr) == libc::SYS_restart_syscall;
    if !is_restarted && !is_limited(nr) {
        return None;
    }
    let mut args = [0; 6];
    for arg in &mut args {
        *arg = hexadecimal(words.next()?)?;
    }
    if is_restarted {
        return of_restarted(tid, &args);
    }
    let since_ns = || {
        // Read the clock after the sleep time, which may take a while: a late start makes the wait
        // longer, never shorter.
        let waited_ns = waited_ns(tid).unwrap_or(0);
        now_ns().saturating_sub(waited_ns)
    };
    if says_how_long(nr, &args)
        && let Some(wait) = of_call(tid, nr, &args, since_ns())
    {
        return Some(wait.with_what_is_overwritten(tid, &args));
    }
    let limit = Socket::of(tid, nr, &args)?.limit()?;
    of_socket(nr, limit, since_ns())
}

/// Returns the wait of a thread that sleeps in restart_syscall(2), if its arguments describe all of it. A thread gets there without a
/// stop when a signal wakes it, and another thread takes the signal. Only the kernel's function still names the call.
fn of_restarted(tid: i32, args: &[u64; 6]) -> Option<Unfinished> {
    let function = sys::proc_text::read(format!("/proc/{tid}/wchan")).ok()?;
    let calls = [("poll", libc::SYS_poll), ("futex", libc::SYS_futex)];
    let (_, nr) = calls.iter().find(|(name, _)| function.contains(name))?;
    (!says_how_long(*nr as u32, args)).then(|| Unfinished::new(*nr as u32, Rest::Until(FOREVER)))
}

/// Returns how long a sleeping thread has not run, by the scheduler's clock: the entries of both
/// threads in `/proc/TID/sched` show it. Each processor has its own clock, so this thread moves to
/// the other one's processor for the reading.
fn waited_ns(tid: i32) -> Option<u64> {
    let last_run_ns = |whose: &str| {
        let text = sys::proc_text::read(format!("/proc/{whose}/sched")).ok()?;
        let line = text
            .lines()
            .find(|line| line.starts_with("se.exec_start"))?;
        let (milliseconds, rest) = line.rsplit_once(':')?.1.trim().split_once('.')?;
        let milliseconds: u64 = milliseconds.parse().ok()?;
        Some(milliseconds * 1_000_000 + rest.parse::<u64>().ok()?)
    };
    let processor = stat::field(tid, Field::Processor)?;
    let ourselves = Pid::from_raw(0);
    let own = sched_getaffinity(ourselves).ok()?;
    let mut there = CpuSet::new();
    there.set(processor).ok()?;
    sched_setaffinity(ourselves, &there).ok()?;
    // Entering the scheduler updates the time of this thread.
    std::thread::yield_now();
    let (now, then) = (last_run_ns("thread-self"), last_run_ns(&tid.to_string()));
    // Can fail only if the processor is being taken away.
    let _ = sched_setaffinity(ourselves, &own);
    if stat::field::<usize>(tid, Field::Processor)? != processor {
        // The thread has woken up.
        return None;
    }
    // The scheduler resets the time when it moves a thread to another processor, also one that has just gone to
    // sleep.
    now?.checked_sub(then.filter(|then| *then != 0)?)
}

/// Returns the rest of the wait in which stopped thread `tid` of this node was interrupted, if it
/// has an end; `seen` is the wait observed while the thread ran. If the thread has stopped in
/// another wait, the rest is the time in its arguments: the longest possible.
pub fn of_stopped(tid: i32, seen: Option<Seen>) -> Option<Unfinished> {
    // ESRCH: the thread has ended. Read the registers first: this fails unless the thread is
    // stopped.
    let mut regs = ptrace::registers(tid).ok()?;
    let nr = u32::try_from(regs.orig_rax).ok()?;
    let seen = seen.and_then(|seen| seen.if_of(tid));
    if i64::from(nr) == libc::SYS_restart_syscall
        && let Some(wait) = seen.filter(|it| it.rest == Rest::Until(FOREVER))
    {
        regs.orig_rax = wait.nr.into();
        from_its_arguments(&mut regs);
        // ESRCH: killed meanwhile.
        let _ = ptrace::set_registers(tid, &regs);
        return None;
    }
    // For other calls the kernel keeps no remaining time: it repeats them from their arguments.
    let is_wait =
        seen.is_some_and(|seen| seen.nr == nr) || regs.rax as i64 == ERESTART_RESTARTBLOCK;
    let longest = is_wait.then(|| of_call(tid, nr, &arguments(&regs), now_ns()));
    match (seen, longest.flatten()) {
        (Some(seen), Some(longest)) if seen.nr == nr => Some(Unfinished {
            rest: seen.rest.min(longest.rest),
            ..seen
        }),
        (None, longest) => longest,
        (seen, _) => seen,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::interrupted_calls::Rest;

    #[test]
    fn a_sleeping_thread_shows_its_wait() {
        let (tell, told) = std::sync::mpsc::channel();
        let sleeper = std::thread::spawn(move || {
            let tid = nix::unistd::gettid().as_raw();
            tell.send((tid, now_ns())).expect("a listener");
            std::thread::sleep(Duration::from_millis(300));
        });
        let (tid, began_ns) = told.recv().expect("a thread id");
        std::thread::sleep(Duration::from_millis(100));
        // Where it can, Rust sleeps until a point in time: then there is no remaining time to
        // check.
        if let Some(Seen {
            wait:
                Unfinished {
                    rest: Rest::Until(deadline_ns),
                    ..
                },
            ..
        }) = of_blocked(tid)
        {
            let end_ns = began_ns + 300_000_000;
            let error = deadline_ns.abs_diff(end_ns);
            assert!(error < 100_000_000, "{error} ns off");
        }
        sleeper.join().expect("a sleeper");
    }

    /// Stops process `pid` some `time` after observing it in a wait, and returns the rest of that
    /// wait.
    fn seen_and_stopped(pid: i32, time: Duration) -> std::io::Result<Option<Unfinished>> {
        /// select(2) of the C library.
        const SELECT: u32 = libc::SYS_pselect6 as u32;
        ptrace::seize(pid, 0)?;
        let seen = loop {
            match of_blocked(pid) {
                Some(seen) if seen.wait.nr == SELECT => break seen,
                _ => std::thread::sleep(Duration::from_millis(1)),
            }
        };
        std::thread::sleep(time);
        ptrace::interrupt(pid)?;
        ptrace::await_stop(pid)?;
        Ok(of_stopped(pid, Some(seen)))
    }

    #[test]
    fn a_wait_that_is_over_is_not_taken_for_the_next() {
        let program = "select(undef, undef, undef, 2); select(undef, undef, undef, 60)";
        for (is_seen, time) in [(true, 0), (false, 3000)] {
            let mut perl = std::process::Command::new("perl");
            let mut child = perl.args(["-e", program]).spawn().expect("perl");
            let wait = seen_and_stopped(child.id() as i32, Duration::from_millis(time));
            child.kill().expect("a child");
            child.wait().expect("its end");
            // For a wait that was not observed, the arguments give the rest.
            let wait = wait.expect("a tracee");
            assert_eq!(wait.is_some(), is_seen, "{wait:?}");
        }
    }
}
