//! Programs that start again at home after others could notice their first run: it has [printed](super::printed), or made a file.
//!
//! Such a program stops at each system call until it has caught up. What it has printed already is skipped, and it gets the offsets
//! and lengths of its standard streams that the first run got. It is killed if it prints or writes something else, or if what the first
//! run has [seen](super::observed) has changed by then: its result would be that of neither run.

use std::collections::{HashMap, VecDeque};
use std::io;
use std::mem::offset_of;
use std::sync::Arc;

use reasons::Reason;
use sys::ptrace::{self, Registers};
use sys::vm;
use zerocopy::IntoBytes;

use super::effects::{self, Effect};
use super::first_run::{FirstRun, Reached};
use super::journal::Journal;
use super::observed::{Observed, Position};
use super::printed::{BYTES_MAX, Printed};
use crate::errand::Errand;
use crate::inbox::Inbox;
use crate::process::deputy::Deputy;
use crate::tracer::{Core, HeldThread};
use crate::user_message;

const PRINTS_DIFFER: &str = "it has not printed the same";
const FILES_DIFFER: &str = "it has not written the same files";

/// The programs that are about to start again, or have not caught up with their first run, by pid.
pub(super) struct Reruns {
    inbox: Arc<Inbox>,
    examining: HashMap<i32, Errand<Result<FirstRun, String>>>,
    examined: HashMap<i32, FirstRun>,
    running: HashMap<i32, Rerun>,
}

struct Rerun {
    printed: Printed,
    observed: Observed,
    /// `None`: it is being compared, or its files have passed.
    first: Option<FirstRun>,
    comparison: Option<Comparison>,
    /// Number of files that it has created or emptied.
    outputs: usize,
    /// For each thread in a write that repeats only a part: the length of that part.
    skipped: HashMap<i32, u64>,
    /// Threads that have stopped at a call during the comparison.
    waiting: VecDeque<HeldThread>,
}

/// A comparison of the files of the two runs, for which a `thread` waits.
struct Comparison {
    errand: Errand<(FirstRun, Result<bool, String>)>,
    thread: HeldThread,
}

impl Reruns {
    pub(super) fn new(inbox: &Arc<Inbox>) -> Reruns {
        Reruns {
            inbox: Arc::clone(inbox),
            examining: HashMap::new(),
            examined: HashMap::new(),
            running: HashMap::new(),
        }
    }

    /// Has the files of the first run of a quiet `deputy` examined. Returns whether that is done.
    ///
    /// # Errors
    /// Why it cannot start again, for the user.
    pub(super) fn examine(&mut self, deputy: &Deputy) -> Result<bool, String> {
        let pid = deputy.pid;
        if let Some(errand) = self.examining.get(&pid) {
            if let Some(first) = errand.take() {
                self.examining.remove(&pid);
                self.examined.insert(pid, first?);
            }
        } else if !self.examined.contains_key(&pid)
            && let Some((inputs, outputs)) = deputy.recovery().first_run()
        {
            let errand =
                Errand::start(&self.inbox, move || FirstRun::examine(pid, inputs, outputs));
            self.examining.insert(pid, errand.map_err(no_thread)?);
        }
        Ok(!self.examining.contains_key(&pid))
    }

    /// Watches the second run of process `pid`, if its first one was [examined](Self::examine).
    pub(super) fn begin(&mut self, core: &mut Core, pid: i32, journal: &mut Journal) {
        if let Some(first) = self.examined.remove(&pid) {
            core.watch(pid, Some(Reason::Repeats));
            let rerun = Rerun {
                printed: journal.printed.take().unwrap_or_default(),
                observed: journal.observed.take().unwrap_or_default(),
                first: Some(first),
                comparison: None,
                outputs: 0,
                skipped: HashMap::new(),
                waiting: VecDeque::new(),
            };
            self.running.insert(pid, rerun);
        }
    }

    pub(super) fn forget(&mut self, pid: i32) {
        self.examining.remove(&pid);
        self.examined.remove(&pid);
        self.running.remove(&pid);
    }

    /// Handles a stop of a `thread` of process `pid` before or after a call.
    pub(super) fn check_call(&mut self, core: &mut Core, pid: i32, thread: HeldThread) {
        let Some(rerun) = self.running.get_mut(&pid) else {
            return core.resume_watched(thread);
        };
        if rerun.comparison.is_some() {
            return rerun.waiting.push_back(thread);
        }
        match rerun.edit_call(thread.tid()) {
            Ok(true) => {
                if let Err(why) = rerun.compare(&self.inbox, thread) {
                    self.kill(pid, &why);
                }
            }
            Ok(false) => self.resume(core, pid, thread),
            Err(why) => self.kill(pid, &why),
        }
    }

    /// Resumes the threads whose comparisons are done.
    pub(super) fn poll(&mut self, core: &mut Core) {
        let take_done = |(pid, rerun): (&i32, &mut Rerun)| {
            let (first, result) = rerun.comparison.as_ref()?.errand.take()?;
            rerun.first = (result != Ok(true)).then_some(first);
            let waiting = std::mem::take(&mut rerun.waiting);
            Some((*pid, result, rerun.comparison.take()?.thread, waiting))
        };
        let done = Vec::from_iter(self.running.iter_mut().filter_map(take_done));
        for (pid, result, thread, waiting) in done {
            if let Err(why) = result {
                self.kill(pid, &why);
                continue;
            }
            self.resume(core, pid, thread);
            for thread in waiting {
                self.check_call(core, pid, thread);
            }
        }
    }

    /// Resumes a thread, and ends the watch if its process has caught up.
    fn resume(&mut self, core: &mut Core, pid: i32, thread: HeldThread) {
        let is_over = |rerun: &Rerun| rerun.first.is_none() && rerun.skipped.is_empty();
        if self.running.get(&pid).is_some_and(is_over) {
            self.forget(pid);
            core.watch(pid, None);
        }
        core.resume_watched(thread);
    }

    fn kill(&mut self, pid: i32, why: &str) {
        let text = format!(
            "process {pid} has ended: it was started again after the loss of its host, and {why}. \
             With --survive it would have continued"
        );
        user_message::write(pid, &text);
        ptrace::kill_if_alive(pid);
        self.forget(pid);
    }
}

fn no_thread(error: io::Error) -> String {
    format!("no thread can be started to check its files: {error}")
}

impl Rerun {
    /// Starts a comparison, for which `thread` waits.
    fn compare(&mut self, inbox: &Arc<Inbox>, thread: HeldThread) -> Result<(), String> {
        let reached = Reached {
            outputs: self.outputs,
            has_printed_all: self.printed.is_empty(),
        };
        if let Some(mut first) = self.first.take() {
            let errand = Errand::start(inbox, move || {
                let result = first.compare(reached);
                (first, result)
            });
            let errand = errand.map_err(no_thread)?;
            self.comparison = Some(Comparison { errand, thread });
        }
        Ok(())
    }

    /// Makes the call at which thread `tid` is stopped like that of the first run. Returns whether the runs have to be compared now.
    fn edit_call(&mut self, tid: i32) -> Result<bool, String> {
        let edited = ptrace::registers(tid).and_then(|mut regs| {
            let outcome = self.edit_registers(tid, &mut regs);
            ptrace::set_registers(tid, &regs).map(|()| outcome)
        });
        match edited {
            Ok(outcome) => outcome.map_err(str::to_owned),
            // The thread was killed meanwhile.
            Err(error) if error.raw_os_error() == Some(libc::ESRCH) => Ok(false),
            Err(error) => Err(format!("its calls cannot be checked: {error}")),
        }
    }

    fn edit_registers(&mut self, tid: i32, regs: &mut Registers) -> Result<bool, &'static str> {
        if let Some(bytes) = self.skipped.remove(&tid) {
            (regs.rsi, regs.rdx) = (regs.rsi - bytes, regs.rdx + bytes);
            regs.rax = bytes + regs.rax.cast_signed().max(0).cast_unsigned();
            return Ok(false);
        }
        let Some(first) = &self.first else {
            return Ok(false);
        };
        let (nr, result) = (regs.orig_rax as i64, regs.rax as i64);
        let (has_file, has_prints) = (first.has_unrepeated_file(), !self.printed.is_empty());
        if result == -i64::from(libc::ENOSYS) {
            if [libc::SYS_exit_group, libc::SYS_execve, libc::SYS_execveat].contains(&nr) {
                return Err(match has_prints {
                    true => PRINTS_DIFFER,
                    false => FILES_DIFFER,
                });
            }
            if !has_prints
                && [libc::SYS_write, libc::SYS_writev].contains(&nr)
                && (1..=2).contains(&regs.rdi)
            {
                // The first run has written its files before it has got here.
                return Err(FILES_DIFFER);
            }
            self.skip_printed(tid, regs).ok_or(PRINTS_DIFFER)?;
            return Ok(has_prints && self.printed.is_empty());
        }
        if result < 0 {
            return Ok(false);
        }
        self.repeat_position(tid, regs)
            .ok_or("it has asked more often where its output ends")?;
        let args = [regs.rdi, regs.rsi, regs.rdx, regs.r10, regs.r8, regs.r9];
        Ok(match effects::of_call(nr as u32, &args) {
            Effect::OpensOutput { .. } => {
                self.outputs += 1;
                true
            }
            Effect::Writes(_) => has_file,
            _ => false,
        })
    }

    /// Replaces an offset or a length that thread `tid` has just been told by that of the first run. `None`: there is none, and
    /// the true one counts output that the second run has yet to print.
    fn repeat_position(&mut self, tid: i32, regs: &mut Registers) -> Option<()> {
        let has_no_path = || {
            let mut first = [0];
            regs.rsi == 0 || vm::read_exact(tid, regs.rsi, &mut first).is_ok() && first == [0]
        };
        let stat = [
            offset_of!(libc::stat, st_mode),
            offset_of!(libc::stat, st_size),
        ];
        // Offsets of `stx_mode` and `stx_size`, statx(2).
        let statx = [28, 40];
        let fd = regs.rdi as i32;
        let may_be_true = self.printed.is_empty() || !(1..=2).contains(&fd);
        let (buffer, [mode_at, size_at]) = match regs.orig_rax as i64 {
            libc::SYS_lseek if (regs.rsi, regs.rdx as i32) == (0, libc::SEEK_CUR) => {
                let offset = self.observed.next_position(fd, Position::Offset);
                regs.rax = offset.or(may_be_true.then_some(regs.rax))?;
                return Some(());
            }
            libc::SYS_fstat => (regs.rsi, stat),
            libc::SYS_newfstatat if has_no_path() => (regs.rdx, stat),
            libc::SYS_statx if has_no_path() => (regs.r8, statx),
            _ => return Some(()),
        };
        let mut mode = 0u16;
        vm::read_exact(tid, buffer + mode_at as u64, mode.as_mut_bytes()).ok()?;
        if u32::from(mode) & libc::S_IFMT != libc::S_IFREG {
            return Some(());
        }
        match self.observed.next_position(fd, Position::Length) {
            Some(length) => vm::write(tid, buffer + size_at as u64, length.as_bytes())
                .ok()
                .map(drop),
            None => may_be_true.then_some(()),
        }
    }

    /// Takes what has appeared already out of the call that thread `tid` is about to make. `None`: the two runs differ.
    fn skip_printed(&mut self, tid: i32, regs: &mut Registers) -> Option<()> {
        let (nr, fd) = (regs.orig_rax as i64, regs.rdi as i32);
        let data = match nr {
            libc::SYS_write if fd <= 2 => gather(tid, &[[regs.rsi, regs.rdx]]),
            libc::SYS_writev if fd <= 2 => {
                let mut parts = vec![[0; 2]; regs.rdx.min(libc::UIO_MAXIOV as u64) as usize];
                // EFAULT: so does the call fail.
                let _ = vm::read(tid, regs.rsi, parts.as_mut_bytes());
                gather(tid, &parts)
            }
            _ => return Some(()),
        };
        match self.printed.repeat(fd, &data)? as u64 {
            0 => {}
            bytes if nr == libc::SYS_write && bytes < regs.rdx => {
                (regs.rsi, regs.rdx) = (regs.rsi + bytes, regs.rdx - bytes);
                self.skipped.insert(tid, bytes);
            }
            bytes => (regs.orig_rax, regs.rax) = (u64::MAX, bytes),
        }
        Some(())
    }
}

/// Reads the buffers of a write, each an address and a length, as far as they can repeat anything.
fn gather(tid: i32, parts: &[[u64; 2]]) -> Vec<u8> {
    let mut data = Vec::new();
    for [at, bytes] in parts {
        let done = data.len();
        data.resize(done + (BYTES_MAX - done).min(*bytes as usize), 0);
        let read = vm::read(tid, *at, &mut data[done..]).unwrap_or(0);
        data.truncate(done + read);
    }
    data
}
