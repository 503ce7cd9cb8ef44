//! Makes traced threads complete an interrupted call.

use std::collections::HashMap;
use std::io;
use std::time::Duration;

use sys::errno::{ERESTART_RESTARTBLOCK, ERESTARTNOHAND, RESTARTS};
use sys::proc_text::set_field;
use sys::ptrace::SignalFields;
use sys::ptrace::{self, Registers};
use sys::seccomp::NOWHERE;

use crate::interrupted_calls::begun::BegunCall;
use crate::interrupted_calls::mmsg::PartMessage;
use crate::interrupted_calls::observed_waits::{ENDED_BY_ANY, ObservedWaits};
use crate::interrupted_calls::socket_timeout::{Limited, Socket};
use crate::interrupted_calls::wait_start::{Seen, stops_of};
use crate::interrupted_calls::{
    FOREVER, Rest, SYS_IO_PGETEVENTS, Shortened, Unfinished, after_wait, arguments, copies,
    from_its_arguments, is_about_to_call, keep_endless, low_water, memory_of, mmsg, now_ns,
    of_call, of_socket, receive_all, remaining_time_address, return_from_call, says_how_long,
    set_arguments, short_reads, shorten, stand_before_rest, with_mask,
};

/// For a call whose wait is limited by its socket: sets that limit to the rest of the wait.
fn limit_socket(tid: i32, unfinished: &Unfinished, args: &[u64; 6]) -> Option<Limited> {
    let Rest::Until(deadline_ns) = unfinished.rest else {
        return None;
    };
    if deadline_ns == FOREVER {
        return None;
    }
    if says_how_long(unfinished.nr, args) {
        return None;
    }
    let socket = Socket::of(tid, unfinished.nr, args)?;
    let left = Duration::from_nanos(deadline_ns.saturating_sub(now_ns()));
    Limited::to(socket, left)
}

/// Whether only our interruption has ended the call of a stopped thread: some calls return EINTR after any. No
/// signal handler has run, or the thread would be stopped at its start.
fn is_ended_by_us(regs: &Registers) -> bool {
    regs.orig_rax as i64 >= 0 && regs.rax as i64 == -i64::from(libc::EINTR)
}

/// Whether thread `tid` of this node can make the rest of a transfer.
fn can_transfer_rest(tid: i32, nr: u32, args: &[u64; 6]) -> bool {
    // Natively short or not, the rest may be tried; but it must not find the error of the interruption.
    mmsg::take_interruption(tid, nr, args);
    match copies::output(nr, args) {
        Some(output) => copies::goes_on(tid, output),
        None => !receive_all::receives(nr) || receive_all::goes_on(tid, nr, args, &memory_of(tid)),
    }
}

/// Returns whether the program of thread `tid` of this node has chosen to ignore `signal`, and whether to catch it.
fn disposition(tid: i32, signal: i32) -> [bool; 2] {
    let status = sys::proc_text::status(tid);
    ["SigIgn:", "SigCgt:"].map(|set| {
        let set = set_field(&status, set);
        set.is_some_and(|set| set & 1 << (signal - 1) != 0)
    })
}

/// Whether thread `tid` of this node ignores `signal`, by its program's choice or by default,
/// signal(7).
pub fn ignores(tid: i32, signal: i32) -> bool {
    let [is_ignored, is_caught] = disposition(tid, signal);
    let by_default = [libc::SIGCHLD, libc::SIGCONT, libc::SIGURG, libc::SIGWINCH];
    is_ignored || by_default.contains(&signal) && !is_caught
}

/// A call that an ignored signal has ended, and that its thread makes again.
#[derive(Debug)]
pub struct Again {
    /// The call's wait, if that has an end.
    pub rest: Option<Unfinished>,
}

/// Returns the rest of a write, or of a receive that waits for all, if only `signal` has ended it,
/// which thread `tid` of this node is about to receive and its program ignores. The thread is then
/// about to make that call again.
///
/// # Errors
/// The thread has ended.
pub fn rest_after_ignored(tid: i32, signal: i32) -> io::Result<Option<Unfinished>> {
    // A stop followed by SIGCONT does end such a call. The other two come from the call itself, and would again.
    if [libc::SIGCONT, libc::SIGPIPE, libc::SIGXFSZ].contains(&signal) {
        return Ok(None);
    }
    let mut regs = ptrace::registers(tid)?;
    let rest = stand_before_rest(tid, &mut regs).filter(|_| ignores(tid, signal));
    if rest.is_some() {
        ptrace::set_registers(tid, &regs)?;
    }
    Ok(rest)
}

/// Traced threads that complete an interrupted call with changed arguments. While one [is running](Self::is_running), its
/// tracer resumes it only up to the next start or end of a call.
pub struct Shortenings {
    running: HashMap<i32, Running>,
    /// Waits that had returned when their thread was stopped, perhaps because of an interruption.
    interrupted: HashMap<i32, Seen>,
    observed: ObservedWaits,
    /// Calls that threads were resumed to repeat, each with the number of times that its thread had slept by then.
    repeated: HashMap<i32, (BegunCall, u64)>,
    /// Whether this node executes a call. If not, the thread only waits here for the result: the
    /// call is shortened elsewhere, where its mask is applied too, and the thread blocks all
    /// signals until it returns.
    is_made_here: fn(u32) -> bool,
}

struct Running {
    unfinished: Unfinished,
    /// The socket whose limit is the rest of the wait.
    limited: Option<Limited>,
    /// Arguments of the program.
    own: [u64; 6],
    /// Signal mask of the program. All signals are blocked until the call, which has a mask of its
    /// own, has begun.
    mask: Option<u64>,
    /// Part of the call that was done before.
    done: u64,
    /// The message whose header is replaced meanwhile.
    message: Option<PartMessage>,
    /// Whether the thread has entered the call, according to its stops.
    inside: bool,
    /// Whether the program has made another call than this one, so that its filters are not to judge it.
    from_nowhere: bool,
    /// Where the program continues after such a call, while the thread is in it.
    behind: Option<u64>,
}

impl Running {
    /// Sets the timeout of the call that thread `tid` is entering to what is left now. The thread may have been
    /// stopped for any time, and may repeat the call after an interruption.
    fn renew_timeout(&self, tid: i32) -> io::Result<()> {
        if self.limited.is_some() || !self.unfinished.has_deadline() {
            return Ok(());
        }
        let mut regs = ptrace::registers(tid)?;
        let read = memory_of(tid);
        let rest = shorten(&self.unfinished, &self.own, regs.rsp, now_ns(), &read);
        match rest.filter(|rest| rest.put(tid)) {
            Some(rest) => set_arguments(&mut regs, &rest.args),
            None => return Ok(()),
        }
        ptrace::set_registers(tid, &regs)
    }
}

impl Shortenings {
    /// `is_made_here`: whether this node executes a call.
    pub fn new(is_made_here: fn(u32) -> bool) -> Shortenings {
        Shortenings {
            running: HashMap::new(),
            interrupted: HashMap::new(),
            observed: ObservedWaits::default(),
            repeated: HashMap::new(),
            is_made_here,
        }
    }

    /// Prepares stopped thread `tid`, which is about to be resumed, to make the rest of this call, if there is one.
    pub fn prepare(&mut self, tid: i32, unfinished: Option<Unfinished>) -> io::Result<()> {
        let Some(unfinished) = unfinished else {
            keep_endless(tid)?;
            self.note_repeat(tid, &ptrace::registers(tid)?);
            return Ok(());
        };
        let mut regs = ptrace::registers(tid)?;
        let own = arguments(&regs);
        let is_here = (self.is_made_here)(unfinished.nr);
        let is_changed = is_here || unfinished.mask.is_some();
        if !is_changed || !is_about_to_call(&regs, unfinished.nr) {
            return Ok(());
        }
        let limited = limit_socket(tid, &unfinished, &own).filter(|_| is_here);
        let shortened = match unfinished.rest {
            _ if limited.is_some() || !is_here => Some(Shortened::with(own)),
            Rest::Until(FOREVER) => Some(Shortened::with(own)),
            Rest::Written(done) if let Some(mark) = low_water::mark(tid, unfinished.nr, &own) => {
                low_water::rest(unfinished.nr, &own, (done, mark), regs.rsp, &memory_of(tid))
            }
            Rest::Written(_) if !can_transfer_rest(tid, unfinished.nr, &own) => None,
            _ => shorten(&unfinished, &own, regs.rsp, now_ns(), &memory_of(tid)),
        };
        let Some(shortened) = shortened.filter(|shortened| shortened.put(tid)) else {
            if let Rest::Written(done) = unfinished.rest {
                return_from_call(&mut regs, done);
                ptrace::set_registers(tid, &regs)?;
            }
            return Ok(());
        };
        set_arguments(&mut regs, &shortened.args);
        from_its_arguments(&mut regs);
        ptrace::set_registers(tid, &regs)?;
        self.note_repeat(tid, &regs);
        let mut mask = None;
        if unfinished.mask.is_some() {
            mask = Some(ptrace::signal_mask(tid)?);
            // Signals that arrive from now on are delivered within the call.
            ptrace::set_signal_mask(tid, u64::MAX)?;
        }
        let running = Running {
            unfinished,
            limited,
            own,
            mask,
            done: shortened.done,
            message: shortened.message,
            inside: false,
            from_nowhere: false,
            behind: None,
        };
        self.running.insert(tid, running);
        Ok(())
    }

    /// Has thread `tid`, which a signal has stopped, continue its sleep by a call that can migrate, instead of by
    /// restart_syscall(2). That takes a sleep of which the kernel has written the remaining time.
    pub fn stopped_by_signal(&mut self, tid: i32) -> io::Result<()> {
        let regs = ptrace::registers(tid)?;
        let (nr, mut bytes) = (regs.orig_rax as u32, [0; 16]);
        let is_cut = regs.rax as i64 == ERESTART_RESTARTBLOCK && !self.is_running(tid);
        let at = remaining_time_address(nr, &arguments(&regs)).filter(|_| is_cut);
        if !at.is_some_and(|at| memory_of(tid)(at, &mut bytes)) {
            return Ok(());
        }
        let left = u128::from_le_bytes(bytes);
        let left_ns = (left as u64)
            .saturating_mul(1_000_000_000)
            .saturating_add((left >> 64) as u64);
        self.prepare(
            tid,
            Some(Unfinished::new(
                nr,
                Rest::Until(now_ns().saturating_add(left_ns)),
            )),
        )
    }

    /// Notes the call that thread `tid` repeats on this node when it is resumed with these registers.
    fn note_repeat(&mut self, tid: i32, regs: &Registers) {
        let call = BegunCall::of(regs).filter(|call| (self.is_made_here)(call.nr as u32));
        self.repeated
            .extend(call.and_then(|call| Some((tid, (call, stops_of(tid)?)))));
    }

    /// Puts thread `tid` back into that call, if it has stopped again before it has entered it.
    fn undo_rewind(&mut self, tid: i32) -> io::Result<()> {
        let Some((call, stops)) = self.repeated.remove(&tid) else {
            return Ok(());
        };
        let regs = ptrace::registers(tid)?;
        let is_early = call.is_rewound(&regs) && stops_of(tid) == Some(stops + 1);
        match call.interrupted(regs).filter(|_| is_early) {
            Some(regs) => ptrace::set_registers(tid, &regs),
            None => Ok(()),
        }
    }

    /// Lets the call that thread `tid` was just prepared for come from [`NOWHERE`].
    pub fn call_from_nowhere(&mut self, tid: i32) {
        if let Some(running) = self.running.get_mut(&tid) {
            running.from_nowhere = true;
        }
    }

    /// Notes the deadline of thread `tid`, which is not stopped, if an ignored signal would make it forget that.
    pub fn observe(&mut self, tid: i32) {
        if !self.is_running(tid) {
            self.observed.observe(tid);
        }
    }

    /// Whether thread `tid` makes the rest of a call.
    pub fn is_running(&self, tid: i32) -> bool {
        self.running.contains_key(&tid)
    }

    /// Handles a stop of thread `tid` by SIGTRAP. Returns whether it belongs to a shortened call:
    /// then the thread is to be resumed without a signal.
    pub fn stopped(&mut self, tid: i32) -> io::Result<bool> {
        if ptrace::signal_info(tid)?.code() != libc::SIGTRAP {
            return Ok(false);
        }
        let Some(running) = self.running.get_mut(&tid) else {
            // A stop at a call that is not shortened any more; no signal has this code.
            return Ok(true);
        };
        if !std::mem::replace(&mut running.inside, true) {
            if (self.is_made_here)(running.unfinished.nr)
                && let Some(mask) = running.mask.take()
            {
                // From here on the call itself blocks signals.
                ptrace::set_signal_mask(tid, mask)?;
            }
            if (self.is_made_here)(running.unfinished.nr) {
                running.renew_timeout(tid)?;
            }
            if running.from_nowhere {
                let mut regs = ptrace::registers(tid)?;
                running.behind = Some(std::mem::replace(&mut regs.rip, NOWHERE));
                ptrace::set_registers(tid, &regs)?;
            }
            return Ok(true);
        }
        let mut regs = ptrace::registers(tid)?;
        if let Some(behind) = running.behind.take() {
            regs.rip = behind;
            ptrace::set_registers(tid, &regs)?;
        }
        if RESTARTS.contains(&(regs.rax as i64)) {
            // Interrupted: the thread repeats the call, or its next stop shows why not.
            running.inside = false;
            from_its_arguments(&mut regs);
            ptrace::set_registers(tid, &regs)?;
            return Ok(true);
        }
        let wait = running.unfinished;
        self.end(tid)?;
        // A rest that has failed, as at the end of the buffer, is not tried again.
        if regs.rax as i64 > 0 && self.continue_cut_read(tid)? {
            return Ok(true);
        }
        let seen = Seen::until_now(tid, wait);
        self.interrupted.extend(seen.map(|seen| (tid, seen)));
        Ok(true)
    }

    /// Has thread `tid`, which is stopped behind a read of a device, make the rest if that was cut short. Returns whether it was.
    ///
    /// No stop for the signal need follow: another thread may have taken it. One that does follow still [ends](Self::signalled) the call.
    fn continue_cut_read(&mut self, tid: i32) -> io::Result<bool> {
        let mut regs = ptrace::registers(tid)?;
        let (nr, done) = (regs.orig_rax, regs.rax);
        let args = arguments(&regs);
        let is_cut = match nr as i64 {
            libc::SYS_getrandom => done < args[1],
            nr => short_reads::was_cut(tid, nr, &args, done as i64),
        };
        if !is_cut {
            return Ok(false);
        }
        // Without a signal the kernel would not act on a restart code.
        (regs.rip, regs.rax, regs.orig_rax) = (regs.rip - 2, nr, u64::MAX);
        ptrace::set_registers(tid, &regs)?;
        self.prepare(tid, Some(Unfinished::transfer(nr as u32, done)))?;
        Ok(true)
    }

    /// Restores the arguments of a stopped thread, whose call has returned or was interrupted.
    /// Returns the rest of an interrupted call.
    pub fn end(&mut self, tid: i32) -> io::Result<Option<Unfinished>> {
        self.undo_rewind(tid)?;
        let Some(running) = self.running.remove(&tid) else {
            return Ok(None);
        };
        drop(running.limited);
        if let Some(mask) = running.mask {
            ptrace::set_signal_mask(tid, mask)?;
        }
        let mut regs = ptrace::registers(tid)?;
        set_arguments(&mut regs, &running.own);
        let is_over = running.inside && !RESTARTS.contains(&(regs.rax as i64));
        let mut result = if is_over { regs.rax as i64 } else { 0 };
        if let Some(message) = running.message {
            result = message.put_back(tid, result);
        }
        if is_over {
            if regs.rax == 0 {
                running.unfinished.put_back(tid, &running.own);
            }
            let result = after_wait(running.unfinished.nr, result);
            regs.rax = Shortened::whole(running.done, result) as u64;
        }
        ptrace::set_registers(tid, &regs)?;
        Ok((!is_over).then_some(running.unfinished))
    }

    /// Whether thread `tid` ignores a signal that it is about to receive while it makes the rest of
    /// a call. The kernel delivers ignored signals to a traced thread too, and would then repeat
    /// the whole call.
    pub fn is_not_ended_by(&self, tid: i32, signal: i32) -> bool {
        self.running.contains_key(&tid) && ignores(tid, signal)
    }

    /// Whether thread `tid` makes the rest of a wait, and `signal` is about to stop its process. The wait keeps its
    /// end then, restart_syscall(2).
    pub fn waits_through(&self, tid: i32, signal: i32) -> bool {
        let stops = [libc::SIGSTOP, libc::SIGTSTP, libc::SIGTTIN, libc::SIGTTOU];
        let running = self.running.get(&tid);
        stops.contains(&signal)
            && running.is_some_and(|call| call.unfinished.has_deadline())
            && disposition(tid, signal) == [false; 2]
    }

    /// Thread `tid`, whose program runs on this node, is about to receive `signal`. If the program
    /// ignores that signal, the kernel has woken the thread only because it is traced: the thread
    /// then makes its call again. A wait with a timeout begins anew unless it has been [observed](Self::observe).
    ///
    /// # Errors
    /// The thread has ended.
    pub fn ignore(&mut self, tid: i32, signal: i32) -> io::Result<Option<Again>> {
        let mut regs = ptrace::registers(tid)?;
        let nr = regs.orig_rax as i64;
        // A stop followed by SIGCONT does end such a call.
        let is_woken = is_ended_by_us(&regs)
            // The kernel would restart this one with its whole timeout.
            || nr == SYS_IO_PGETEVENTS && regs.rax as i64 == ERESTARTNOHAND;
        if !is_woken || signal == libc::SIGCONT {
            return Ok(None);
        }
        let (nr, args) = (nr as u32, arguments(&regs));
        let seen = self.interrupted.remove(&tid);
        let seen = seen
            .and_then(|seen| seen.if_of(tid))
            .filter(|wait| wait.nr == nr);
        let of_its_socket = || of_socket(nr, Socket::of(tid, nr, &args)?.limit()?, now_ns());
        let rest = seen
            .or(self.observed.take(tid))
            .or_else(|| of_call(tid, nr, &args, now_ns()))
            .or_else(of_its_socket);
        let is_ended = ENDED_BY_ANY.contains(&i64::from(nr)) || rest.is_some();
        if !is_ended || !ignores(tid, signal) {
            return Ok(None);
        }
        let rest = match rest {
            Some(_) => with_mask(tid, rest)?,
            None => None,
        };
        // If another signal arrives with it and has a handler, the call still ends.
        regs.rax = ERESTARTNOHAND as u64;
        ptrace::set_registers(tid, &regs)?;
        Ok(Some(Again { rest }))
    }

    /// Thread `tid` is about to receive a signal, which ends a partial write.
    pub fn signalled(&mut self, tid: i32) -> io::Result<()> {
        if let Some(Unfinished {
            rest: Rest::Written(done),
            ..
        }) = self.end(tid)?
        {
            let mut regs = ptrace::registers(tid)?;
            return_from_call(&mut regs, done);
            ptrace::set_registers(tid, &regs)?;
        }
        Ok(())
    }

    /// Returns the rest of the call in which our interruption has stopped a thread, as far as its
    /// registers show. The thread is then about to make that call again.
    pub fn interrupted(&mut self, tid: i32) -> io::Result<Option<Unfinished>> {
        let mut unfinished = self.end(tid)?;
        let mut regs = ptrace::registers(tid)?;
        if let Some(rest) = stand_before_rest(tid, &mut regs) {
            ptrace::set_registers(tid, &regs)?;
            unfinished = Some(rest);
        } else if is_ended_by_us(&regs) {
            let seen = self.interrupted.remove(&tid);
            unfinished = unfinished
                .or(seen.and_then(|seen| seen.if_of(tid)))
                .or(self.observed.take(tid));
            // A handler that runs before the call is repeated ends it.
            regs.rax = ERESTARTNOHAND as u64;
            ptrace::set_registers(tid, &regs)?;
        } else {
            keep_endless(tid)?;
        }
        Ok(unfinished)
    }

    /// Removes a thread that has ended.
    pub fn forget(&mut self, tid: i32) {
        self.running.remove(&tid);
        self.repeated.remove(&tid);
        self.observed.take(tid);
        self.interrupted.remove(&tid);
    }
}
