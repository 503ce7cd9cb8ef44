//! After an execve(2): a program starts where the features have placed it, and becomes a deputy if that is not home.

use std::fmt::Display;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use image::ImageError;
use image::capture;
use image::deputy::{self, Deputised};
use image::process_state::mapped_files::Pinned;
use image::process_state::own_filters;
use image::process_state::resend_signals::resend;
use node::api::job::HOME_NODE;
use protocol::messages::calls::{EXECUTED, STAYS};
use protocol::messages::control::{BodyId, ToHost};
use reasons::Reason;
use sys::invocation::Invocation;
use sys::pidfd;
use sys::ptrace::{self, options};
use sys::thread::lock;

use super::migration::to_host::stays;
use super::resume::Resume;
use super::{Event, HOME_OPTIONS, Program, Question, Result, Start, Tracer, options_at_home};
use crate::accounting::fact::Fact;
use crate::debuggers::Imports;
use crate::process::guest_clock::GuestClock;
use crate::process::new_program::NewProgram;
use crate::process::parts::{Handover, Parts};
use crate::user_message;

use crate::hosts::{Host, processor};

use crate::process::captured::{Captured, Contents};
use crate::process::deputy::{Deputy, DeputyThread, Place};
use crate::procfs::open_files::OpenFiles;
use crate::tracer::table::Phase;

use crate::signals::pending::set::{self, Waiting};

impl Tracer {
    /// Handles a successful execve.
    pub(super) fn executed(&mut self, pid: i32) -> Result<()> {
        // A guest's program most likely leaves home, and cannot wait later without becoming one of home's.
        let leaves = self.deputy(pid).is_some() && !self.has_digest(pid);
        let new = NewProgram::of(pid);
        let needs_file = leaves || self.job.debuggers.remembered(new.file.as_ref()).is_none();
        // The kernel never reports the end of another thread that has made the call, so that cannot wait.
        if needs_file && ptrace::event_message(pid)? as i32 == pid {
            return self.after_reading(pid, leaves, move |tracer, pinned| {
                tracer.ask_where(pid, new, pinned)
            });
        }
        self.ask_where(pid, new, Vec::new())
    }

    /// Has the features place the new program of process `pid`.
    fn ask_where(&mut self, pid: i32, new: NewProgram, pinned: Vec<Pinned>) -> Result<()> {
        let caller = self.end_former_program(pid)?;
        let was_guest = caller.is_some();
        self.tell(Event::Executed { pid, was_guest });
        self.ask(Question::Program(Program {
            pid,
            new: Arc::new(new),
            caller,
            pinned,
        }));
        Ok(())
    }

    /// Drops what belonged to the program that process `pid` ran before its execve. Returns the calling thread, if that was a guest's.
    fn end_former_program(&mut self, pid: i32) -> Result<Option<Arc<DeputyThread>>> {
        let former = ptrace::event_message(pid)? as i32;
        let caller = self.tracees.get(&former);
        if let Some(mask) = caller.and_then(|t| t.program_mask.or(t.own_mask)) {
            ptrace::set_signal_mask(pid, mask)?;
        }
        self.job.mapped.release_of(pid);
        self.job.write_errors.close_unused();

        let recall = self.processes.recall_mut(pid);
        let stops = recall.map(|recall| std::mem::take(&mut recall.stops));
        if self.cancel(pid, &Reason::Executed) {
            self.stayed(pid, Reason::Executed);
        }
        self.act_without(pid);

        let caller = self.deputy_thread(former).cloned();
        self.forget_threads_of(pid, former);

        // Stop signals that were deferred while it was recalled. ESRCH: killed meanwhile.
        let _ = resend(pid, &stops.unwrap_or_default());
        Ok(caller)
    }

    /// Makes process `pid`, which is stopped at its execve, one of home's. The host of a `caller` discards the old body.
    pub(super) fn adopt_at_home(
        &mut self,
        pid: i32,
        caller: Option<&DeputyThread>,
        why: impl Display,
    ) {
        if caller.is_some() {
            self.processes.enter(pid, Phase::Home, why);
        }
        self.adopt(pid, pid, None);
        if let (Some(caller), Some(process)) = (caller, self.processes.get_mut(pid)) {
            process.left = Some(caller.deputy.host.number);
            process.executed_from = process.left;
            self.job.mapped.shared.runs_at_home(pid);
            caller.finish(STAYS);
        }
    }

    /// Starts a program: [`Core::start`](super::Core::start).
    pub(super) fn start_program(
        &mut self,
        Program {
            pid,
            new,
            mut caller,
            pinned,
        }: Program,
        Start { at, stops_at_end }: Start,
        prepare: impl FnOnce(Option<&Host>) -> (Option<Invocation>, Parts),
    ) -> Result<()> {
        let at = match self.processes.stopping(pid) {
            Some(_) if caller.is_none() => Err(Reason::StoppedAtExecve),
            _ => at,
        };
        if let Ok(host) = &at
            && let Some(caller) = caller.take_if(|caller| !caller.deputy.is_at(host))
        {
            self.adopt_at_home(pid, Some(&caller), "its program starts on another host");
        }
        let at = at.and_then(|host| match caller {
            Some(_) => Ok(host),
            None => self.check_start(&host).map(|()| host),
        });
        self.has_started = true;
        let (told, parts) = prepare(at.as_deref().ok());
        self.complete_invocation(pid, told);
        let imports = self.job.debuggers.remembered(new.file.as_ref());
        let imports = imports.unwrap_or_else(|| self.job.debuggers.imports(pid));
        match at {
            Ok(host) if caller.is_none() && pinned.is_empty() && !self.has_digest(pid) => {
                self.adopt_at_home(pid, None, "its program is read");
                self.after_reading(pid, true, move |tracer, _pinned| {
                    let at = match tracer.processes.stopping(pid) {
                        Some(_) => Err(Reason::StoppedAtExecve),
                        None => host.check().map(|()| host),
                    };
                    tracer.begin_program(pid, None, Start { at, stops_at_end }, imports, parts)
                })
            }
            at => self.begin_program(pid, caller, Start { at, stops_at_end }, imports, parts),
        }
    }

    /// Resumes a program at home, or makes a deputy of it.
    fn begin_program(
        &mut self,
        pid: i32,
        caller: Option<Arc<DeputyThread>>,
        Start { at, stops_at_end }: Start,
        imports: Imports,
        parts: Parts,
    ) -> Result<()> {
        let at = at.map_err(|reason| ImageError::Stays { pid, reason });
        match at.and_then(|host| self.send_away(pid, caller.as_deref(), &host, parts)) {
            Ok(thread) => {
                if caller.is_none() {
                    self.processes
                        .enter(pid, Phase::Away, "its program was placed on a host");
                }
                self.adopt(pid, pid, Some(Arc::clone(&thread)));
                self.set_mask(pid, None);
                self.job.deputies.insert(&thread);
                // The features before the host: they have to see every call of the program.
                self.then(pid, move |_| {
                    match caller {
                        Some(caller) => caller.finish(EXECUTED),
                        None => thread.deputy.host.tell(&ToHost::Place {
                            body: thread.deputy.body,
                        }),
                    }
                    Ok(())
                });
                Ok(())
            }
            Err(error) if error.has_ended() => {
                // The body, if there is one, waits for the result of its execve.
                self.adopt(pid, pid, caller);
                ptrace::kill(pid, libc::SIGKILL)
            }
            Err(error) => {
                let reason = &error.reason();
                if !matches!(reason, Reason::IsTask(_)) {
                    self.job.ledger.record(pid, Fact::Stays { reason });
                }
                self.job.mapped.release_of(pid);
                self.job.mapped.shared.runs_at_home(pid);
                if pid == self.job.setup.target && self.job.setup.node != HOME_NODE {
                    let narrator = &self.job.narrator;
                    narrator.say(|| format!("the command runs at home: {}", error.reason()));
                }
                self.adopt_at_home(pid, caller.as_deref(), error.reason());
                if let Some(caller) = caller {
                    let filters = lock(&caller.deputy.filters).clone();
                    if let Err(error) = own_filters::restore(pid, &filters, true, None) {
                        let text = format!("process {pid} cannot run at home: {error}");
                        user_message::kill_because(pid, &text);
                        return Ok(());
                    }
                }
                if imports.leak_check && self.job.debuggers.checks_leaks(pid) {
                    self.job.ledger.record(pid, Fact::Released);
                    self.forget(pid);
                    return ptrace::detach(pid, 0);
                }
                ptrace::set_options(pid, options_at_home(stops_at_end || pid == self.command))?;
                if let Some(process) = self.processes.get_mut(pid) {
                    process.can_trace.get_or_insert(imports.ptrace);
                }
                self.watch_attacher(pid);
                if imports.libuv {
                    self.watch_for_rings(pid, pid);
                }
                self.resume(pid, Resume::Run)
            }
        }
    }

    /// Gives a new program the invocation that it is `told`, and the variables of a confined job.
    fn complete_invocation(&self, pid: i32, told: Option<Invocation>) {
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
    pub(super) fn forget_threads_of(&mut self, pid: i32, former: i32) {
        for tid in self.processes.threads_of(pid) {
            if let Some(thread) = self.remove(tid).and_then(|t| t.thread) {
                self.job.deputies.remove(tid);
                if tid != former {
                    thread.abandon();
                }
            }
        }
        self.processes.executed(pid);
    }

    /// Checks whether a program that a process at home has executed may start on `host`.
    fn check_start(&self, host: &Host) -> Result<(), Reason> {
        self.job.deputies.check_room(1)?;
        match &self.curfew {
            // The command was placed before it started.
            Some(reason) if self.has_started => Err(reason.clone()),
            _ => host.check(),
        }
    }

    /// Captures a process that has just executed a program and makes a deputy of it, for `host`.
    /// `caller` is the thread that called execve, if it was a deputy's.
    fn send_away(
        &mut self,
        pid: i32,
        caller: Option<&DeputyThread>,
        host: &Arc<Host>,
        parts: Parts,
    ) -> Result<Arc<DeputyThread>, ImageError> {
        if caller.is_some() {
            protocol::fault_injection::point("executed")
                .map_err(|fault| stays(pid, Reason::failed(fault)))?;
        }
        let filters = caller.map_or_else(Vec::new, |caller| lock(&caller.deputy.filters).clone());
        processor::check_native(&self.job.setup, pid, host).map_err(|reason| stays(pid, reason))?;
        let is_counted = self.job.accounts.counts(pid);
        let mut image = capture::after_exec(pid, &self.job.digests, is_counted)?;
        image.filters = filters;
        // Timers end with an execve, signalfds need not.
        image.held = match caller {
            Some(caller) if caller.deputy.waiting().set() == 0 => 0,
            _ => set::of_process(pid, false),
        };
        let waiting = Waiting::new(image.held);
        image.placement = self.job.next_placement();
        let mut pages = Vec::with_capacity(image.page_bytes() as usize);
        capture::pages(&image, pid, &mut pages)?;
        let offered = self.job.mapped.offer(pid, &image);
        offered.map_err(|reason| stays(pid, reason))?;
        let step = |doing| ImageError::step(doing, pid);
        let options = HOME_OPTIONS | options::EXITKILL;
        ptrace::set_options(pid, options).map_err(step("set the tracing options"))?;
        let pidfd = pidfd::open(pid).map_err(step("open the process"))?;
        let has_shadow = self.job.debuggers.has_sanitizer(pid);
        let future = has_shadow.then_some(deputy::SHADOW);
        let Deputised {
            window,
            address,
            mailbox,
            signals,
            told,
        } = deputy::deputise(pid, &image, future)?;
        let delegable = self.delegable(pid, &[], told.is_restricted);
        told.put(&mut image);
        self.job.accounts.executed(&mut image);
        self.job.ledger.record(
            pid,
            Fact::Placed {
                node: host.node,
                page_bytes: pages.len() as u64,
            },
        );
        // A guest that executes a program stays where it is.
        let calls = caller.map_or(0, |caller| caller.deputy.calls.load(Ordering::Relaxed));
        let parts = parts.with(waiting);
        let parts = match caller {
            Some(caller) => caller.deputy.parts.hand_over(Handover::Execve, parts),
            None => parts.with(OpenFiles::find(pid)),
        };
        let place = Place { window, address };
        let body = BodyId {
            pid,
            number: image.placement,
        };
        let start = Arc::new(Captured {
            image,
            contents: Contents::Bytes(pages),
        });

        let deputy = Arc::new(Deputy {
            parts,
            first_body: caller.map_or(body.number, |caller| caller.deputy.first_body),
            image: Mutex::new(Some(Arc::clone(&start))),
            delegable,
            clock: caller.map_or_else(GuestClock::new, |caller| caller.deputy.clock.inherited()),
            calls: calls.into(),

            ..Deputy::new(
                body,
                host,
                pidfd,
                vec![place.clone()],
                &self.job.write_errors,
            )
        });
        for signal in signals {
            // Send it again, so that it stops the deputy and is passed on.
            ptrace::tgkill(pid, pid, signal).map_err(step("keep a signal"))?;
        }
        let thread = DeputyThread::new(pid, Arc::clone(&deputy), place, mailbox);
        self.tell(Event::Placed { deputy, start });
        Ok(Arc::new(thread))
    }
}
