//! After an execve(2): a program is placed on a node, and becomes a deputy if that is not home.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use image::ImageError;
use image::capture;
use image::deputy::{self, Deputised};
use image::process_state::own_filters;
use image::process_state::resend_signals::resend;
use node::api::job::HOME_NODE;
use protocol::messages::control::{BodyId, ToHost};
use reasons::Reason;
use sys::pidfd;
use sys::ptrace::{self, options};
use sys::thread::lock;

use super::resume::Resume;
use super::{Result, Tracer, home_options, options_at_home};

use crate::hosts::Host;

use crate::process::captured::{Captured, Contents};
use crate::process::deputy::{Deputy, DeputyThread, EXECUTED, Place, STAYS};
use crate::process::table::Phase;
use crate::procfs::open_files::OpenFiles;
use crate::recovery::Recovery;
use crate::signals::pending::set::{self, Waiting};

/// Where a new program starts.
pub(crate) enum Choice {
    /// A guest on its host, any other on the node of the job.
    Usual,
    Host(Arc<Host>),
    /// At home, for this reason.
    Home(Reason),
    /// At home, and nothing is learned from its end.
    Helper,
}

impl Tracer {
    /// Handles a successful execve.
    pub(crate) fn executed(&mut self, pid: i32) -> Result<()> {
        if pid == self.command
            && let Some(restart) = self.restart.take()
        {
            // The slots have to know the first process before it forks the others.
            self.choose(pid, None, false);
            return self.restart(pid, restart);
        }
        let caller = self.end_former_program(pid)?;
        if self
            .parallelism
            .as_mut()
            .is_some_and(|all| all.executed(pid, caller.is_none()))
        {
            self.adopt(pid, pid, None);
            return Ok(());
        }
        self.place_program(pid, caller)
    }

    /// Places the programs that have waited for the budget of `--jobs`, and need not or cannot any longer.
    pub(super) fn place_admitted(&mut self) {
        let cannot_wait = |pid| {
            self.saving.is_some()
                || self.processes.stopping(pid).is_some()
                || set::has_due_signal(pid, None)
        };
        for pid in self
            .parallelism
            .as_mut()
            .map(|all| all.take_ready(cannot_wait))
            .unwrap_or_default()
        {
            if let Err(error) = self.place_program(pid, None) {
                // ESRCH: killed meanwhile.
                tracing::debug!("place the program of process {pid}: {error}");
            }
        }
    }

    /// Chooses a node for the program of a process that is stopped at its execve, and starts it unless it has to wait for a slot.
    fn place_program(&mut self, pid: i32, caller: Option<Arc<DeputyThread>>) -> Result<()> {
        let drives = self.parallelism.as_ref().is_some_and(|all| all.drives(pid));
        let started = match self.choose(pid, caller.as_deref(), drives) {
            Some(choice) => self.start_program(pid, caller, choice),
            None => {
                self.adopt_at_home(pid, caller.as_deref(), "its program waits for a slot");
                Ok(())
            }
        };
        // Before the next event: the choice may have decided for other processes, too.
        self.continue_placing();
        started
    }

    /// Drops what belonged to the program that process `pid` ran before its execve. Returns the calling thread, if that was a guest's.
    fn end_former_program(&mut self, pid: i32) -> Result<Option<Arc<DeputyThread>>> {
        let former = ptrace::event_message(pid)? as i32;
        let caller = self.tracees.get(&former);
        if let Some(mask) = caller.and_then(|t| t.program_mask.or(t.own_mask)) {
            ptrace::set_signal_mask(pid, mask)?;
        }
        self.job.mapped.release_of(pid);

        let recall = self.processes.recall_mut(pid);
        let stops = recall.map(|recall| std::mem::take(&mut recall.stops));
        if self.cancel(pid, &Reason::Executed) {
            self.stayed(pid, Reason::Executed);
        }
        self.act_without(pid);
        self.beginnings.remove(&pid);
        let caller = self.deputy_thread(former).cloned();
        self.forget_threads_of(pid, former);
        self.needs.executed(pid);
        // Stop signals that were deferred while it was recalled. ESRCH: killed meanwhile.
        let _ = resend(pid, &stops.unwrap_or_default());
        Ok(caller)
    }

    /// Makes process `pid`, which is stopped at its execve, one of home's. The host of a `caller` discards the old body.
    fn adopt_at_home(&mut self, pid: i32, caller: Option<&DeputyThread>, why: &str) {
        if caller.is_some() {
            self.processes.enter(pid, Phase::Home, why);
        }
        self.adopt(pid, pid, None);
        if let (Some(caller), Some(process)) = (caller, self.processes.get_mut(pid)) {
            process.left = Some(caller.deputy.host.number);
            process.executed_from = process.left;
            self.job.mapped.shared.runs_at_home(pid);
            self.needs.replaces(pid);
            caller.finish(STAYS);
        }
    }

    /// Starts the program of a process that is stopped at its execve. `caller` is the thread that called that, if it is a deputy's.
    pub(crate) fn start_program(
        &mut self,
        pid: i32,
        mut caller: Option<Arc<DeputyThread>>,
        choice: Choice,
    ) -> Result<()> {
        let choice = match self.processes.stopping(pid) {
            Some(_) if caller.is_none() => Choice::Home(Reason::StoppedAtExecve),
            _ => choice,
        };
        let is_helper = matches!(choice, Choice::Helper);
        if let Choice::Host(host) = &choice
            && let Some(caller) = caller.take_if(|caller| !caller.deputy.is_at(host))
        {
            self.adopt_at_home(pid, Some(&caller), "its program starts on another host");
        }
        let placed = self.place(caller.as_deref(), choice);
        self.complete_invocation(pid, placed.as_ref().ok().map(|host| host.node));
        let better = match &placed {
            Ok(host) if host.begins_at_home() => Some(Arc::clone(host)),
            _ => None,
        };
        let placed = match better {
            Some(_) => Err(Reason::BeginsAtHome),
            None => placed,
        };
        match self.send_away(pid, caller.as_deref(), placed) {
            Ok(thread) => {
                match caller {
                    Some(_) => self.needs.replaces(pid),
                    None => drop(self.processes.enter(
                        pid,
                        Phase::Away,
                        "its program was placed on a host",
                    )),
                }
                self.adopt(pid, pid, Some(Arc::clone(&thread)));
                self.set_mask(pid, None);
                self.job.deputies.insert(&thread);
                match caller {
                    Some(caller) => caller.finish(EXECUTED),
                    None => thread.deputy.host.tell(&ToHost::Place {
                        body: thread.deputy.body,
                    }),
                }
                Ok(())
            }
            Err(error) if error.has_ended() => {
                // The body, if there is one, waits for the result of its execve.
                self.adopt(pid, pid, caller);
                ptrace::kill(pid, libc::SIGKILL)
            }
            Err(error) => {
                self.job.journal.stays(pid, &error.reason().to_string());
                self.job.mapped.shared.runs_at_home(pid);
                if pid == self.job.setup.target && self.job.setup.node != HOME_NODE {
                    let narrator = &self.job.narrator;
                    narrator.say(|| format!("the command runs at home: {}", error.reason()));
                }
                self.adopt_at_home(pid, caller.as_deref(), &error.reason().to_string());
                if let Some(caller) = caller {
                    let filters = lock(&caller.deputy.filters).clone();
                    if let Err(error) = own_filters::restore(pid, &filters, true, None) {
                        self.message(pid, &format!("process {pid} cannot run at home: {error}"));
                        return ptrace::kill(pid, libc::SIGKILL);
                    }
                }
                if self.job.debuggers.checks_leaks(pid) {
                    self.job.journal.released(pid);
                    self.forget(pid);
                    return ptrace::detach(pid, 0);
                }
                ptrace::set_options(
                    pid,
                    options_at_home(
                        &self.job,
                        self.job.setup.best && (!is_helper || pid == self.command),
                    ),
                )?;
                if let Some(tracee) = self.tracees.get_mut(&pid) {
                    tracee.is_helper = is_helper;
                }
                if let Some(host) = better {
                    self.begins(pid, host);
                }
                self.watch_attacher(pid);
                self.resume(pid, Resume::Run)
            }
        }
    }

    /// Gives a new program the arguments and variables that the job's options call for. It runs on `host`, or at home.
    fn complete_invocation(&mut self, pid: i32, host: Option<u32>) {
        let told = self
            .parallelism
            .as_mut()
            .and_then(|all| all.starts(pid, host));
        let confinement = self.job.setup.confinement.as_ref();
        if told.is_some() || confinement.is_some() {
            // Fails if the process was killed, or its memory cannot be read.
            let _ = sys::invocation::edit(pid, |call| {
                if let Some(told) = told {
                    *call = told;
                }
                if let Some(job) = confinement {
                    crate::confined::name_temporary_directory(call, job.tmp.as_encoded_bytes());
                }
            });
        }
    }

    /// Removes the threads of a process that has executed a program, after which only the caller is
    /// left, with the leader's id.
    pub(crate) fn forget_threads_of(&mut self, pid: i32, former: i32) {
        for tid in self.processes.threads_of(pid) {
            self.attachers.forget(tid);
            if let Some(thread) = self.tracees.remove(&tid).and_then(|t| t.thread) {
                self.job.deputies.remove(tid);
                if tid != former {
                    thread.abandon();
                }
            }
        }
        self.processes.executed(pid);
    }

    /// Returns the host of a program that has just been executed, or the reason for home.
    fn place(
        &mut self,
        caller: Option<&DeputyThread>,
        choice: Choice,
    ) -> Result<Arc<Host>, Reason> {
        let chosen = match choice {
            Choice::Usual => None,
            Choice::Host(host) => Some(host),
            Choice::Home(why) => return Err(why),
            Choice::Helper => return Err(Reason::Helper),
        };
        if let Some(caller) = caller {
            return Ok(Arc::clone(&caller.deputy.host));
        }
        self.job.deputies.check_room(1)?;
        // The command was placed before it started.
        let is_first = !std::mem::replace(&mut self.has_placed, true);
        match (chosen, self.node) {
            _ if self.saving.is_some() && !is_first => Err(Reason::BeingSaved),
            (Some(host), _) => host.check().map(|()| host),
            (None, HOME_NODE) => Err(self
                .job
                .hosts
                .refusal()
                .cloned()
                .or_else(|| self.job.setup.first_reason.clone().map(Reason::Chosen))
                .unwrap_or(Reason::AskedHome)),
            (None, node) => self.job.hosts.ready(node),
        }
    }

    /// Captures a process that has just executed a program and makes a deputy of it, for the host
    /// where it was `placed`. `caller` is the thread that called execve, if it was a deputy's.
    pub(crate) fn send_away(
        &mut self,
        pid: i32,
        caller: Option<&DeputyThread>,
        placed: Result<Arc<Host>, Reason>,
    ) -> Result<Arc<DeputyThread>, ImageError> {
        let host = placed.map_err(|reason| ImageError::Stays { pid, reason })?;
        let mut image = capture::after_exec(pid, &self.job.digests, self.job.accounts.counts(pid))?;
        // Timers end with an execve, signalfds need not.
        image.held = match caller {
            Some(caller) if caller.deputy.waiting.set() == 0 => 0,
            _ => set::of_process(pid, false),
        };
        let waiting = Waiting::new(image.held);
        if let Some(caller) = caller {
            image.filters.clone_from(&lock(&caller.deputy.filters));
        }
        image.placement = self.job.next_placement();
        let mut pages = Vec::with_capacity(image.page_bytes() as usize);
        capture::pages(&image, pid, &mut pages)?;
        self.job.mapped.offer(pid, &image);
        let step = |doing| ImageError::step(doing, pid);
        let options = home_options(&self.job) | options::EXITKILL;
        ptrace::set_options(pid, options).map_err(step("set the tracing options"))?;
        let pidfd = pidfd::open(pid).map_err(step("open the process"))?;
        let has_shadow = self.job.debuggers.has_sanitizer(pid);
        let future = has_shadow.then_some(deputy::SHADOW);
        let Deputised {
            window,
            address,
            slot,
            signals,
            told,
        } = deputy::deputise(pid, &image, future)?;
        let delegable = self.delegable(pid, &[], told.is_restricted);
        told.put(&mut image);
        self.job.accounts.executed(&mut image);
        self.job.journal.placed(pid, host.node, pages.len() as u64);
        let proc_files = match caller {
            Some(caller) => caller.deputy.proc_files.inherit(),
            None => OpenFiles::find(pid),
        };
        // A guest that executes a program stays where it is.
        let calls = caller.map_or(0, |caller| caller.deputy.calls.load(Ordering::Relaxed));
        let call_counts = caller.map(|caller| Arc::clone(&caller.deputy.call_counts));
        let place = Place { window, address };
        let body = BodyId {
            pid,
            number: image.placement,
        };
        let start = Arc::new(Captured {
            image,
            contents: Contents::Bytes(pages),
        });
        let sharing_parent = self.sharing_parent(pid, &host);
        if sharing_parent.is_some() {
            self.apart_look.get_or_insert_with(Instant::now);
        }
        let deputy = Arc::new(Deputy {
            sharing_parent,
            first_body: caller.map_or(body.number, |caller| caller.deputy.first_body),
            recovery: Recovery::at_execve(&start, self.job.takes_snapshots_on(&host)),
            image: Mutex::new(Some(start)),
            proc_files,
            waiting,
            delegable,
            calls: calls.into(),
            write_errors: caller
                .map(|caller| Arc::clone(&caller.deputy.write_errors))
                .unwrap_or_default(),
            call_counts: call_counts.unwrap_or_default(),
            ..Deputy::new(body, &host, pidfd, vec![place.clone()])
        });
        for signal in signals {
            // Send it again, so that it stops the deputy and is passed on.
            ptrace::tgkill(pid, pid, signal).map_err(step("keep a signal"))?;
        }
        Ok(Arc::new(DeputyThread::new(pid, deputy, place, slot)))
    }
}
