//! Two processes of one host, with two threads each. They write and close files and write a pipe, and one may tell the other through
//! home or past it. Home executes their requests at random, as soon as their fences allow.
//!
//! Checked:
//!
//! * Whenever home executes a request, it has made every write that the process could know of.
//! * A logged write never finds its pipe full, and none is deferred after the process has learned that the reader has ended.

use std::collections::VecDeque;

use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use syscalls::effects::Effect;
use vfs::Server;
use vfs::call::{Call, Command};
use vfs::client::{Answer, Caller, Fence, Forwarded, Isolation, Scope, SignalCount, Ticket};
use vfs::messages::{Ask, Granted, Inode, Kind, Op, OpenFile, Opened, View};

use super::disk::Disk;
use super::world::{Host, host};

const FILE: i32 = 3;
const PIPE: i32 = 4;
const PIPE_BYTES: u64 = 12;

/// A duty that is neglected.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Neglect {
    SharedMemory,
    RecallOfPipe,
    Room,
}

/// Calls that the host has answered, and requests that have passed a neighbour's write.
#[derive(Debug, Default)]
pub(crate) struct Hits {
    pub(crate) pipe_writes: usize,
    pub(crate) overtaken: usize,
}

struct Request {
    call: Call,
    ticket: Ticket,
    ask: Ask,
    fence: Fence,
    /// What its process knew when it was sent.
    known: [usize; 2],
}

struct Process {
    caller: Caller,
    /// One for each thread.
    requests: [Option<Request>; 2],
    has_file: bool,
    /// For each process, how many of its writes this one knows to have returned.
    known: [usize; 2],
    /// How many of its own home has made.
    made: usize,
    /// Bytes in its pipe; `None`: the reader has ended.
    unread: Option<u64>,
    knows_of_end: bool,
    watches: Vec<u64>,
}

struct Simulation {
    server: Server<Disk>,
    host: Host,
    processes: [Process; 2],
    log: VecDeque<Op>,
    applied: u64,
    neglect: Option<Neglect>,
    hits: Hits,
}

type Checked = Result<(), String>;

fn write(fd: i32) -> Call {
    Call::Write {
        fd,
        offset: None,
        bytes: 1,
    }
}

impl Simulation {
    fn apply_log(&mut self) -> Checked {
        let Some(op) = self.log.pop_front() else {
            return Ok(());
        };
        self.applied += 1;
        match op {
            Op::Write { pid, fd, data, .. } => {
                let process = &mut self.processes[pid as usize];
                process.made += data.len();
                if fd == PIPE
                    && let Some(unread) = &mut process.unread
                {
                    *unread += data.len() as u64;
                    if *unread > PIPE_BYTES {
                        return Err("a logged write finds its pipe full".into());
                    }
                }
            }
            Op::Forget(id) => self.server.forget(0, id),
            _ => {}
        }
        Ok(())
    }

    fn call(&mut self, (at, thread): (usize, usize), call: Call) -> Checked {
        let (client, process) = (&mut self.host.client, &mut self.processes[at]);
        let caller = &process.caller;
        let answer = match (client.answer(caller, &call), &call) {
            (Ok(Answer::Writable), Call::Write { fd, .. }) => client.write(caller, *fd, None, b"w"),
            (answer, _) => answer.map(drop),
        };
        let Err(ask) = answer else {
            self.hits.pipe_writes += usize::from(call == write(PIPE));
            process.known[at] += 1;
            return match call == write(PIPE) && process.knows_of_end {
                true => Err("a write succeeds after the end of the reader".into()),
                false => Ok(()),
            };
        };
        let (effect, named) = match call {
            Call::Write { fd, .. } => (Effect::Transfers, vec![fd]),
            Call::Descriptor(fd, _) => (Effect::Closes, vec![fd]),
            Call::OpenAtHome { .. } => (Effect::Opens, vec![]),
            _ => (Effect::Inspects, vec![]),
        };
        let forwarded = Forwarded {
            effect,
            named,
            call: Some(&call),
        };
        let ticket = client.begin(caller, forwarded, &ask);
        let fence = client.sync(caller.table, Scope::Process);
        self.hits.overtaken += usize::from(fence.entry < client.logged());
        if fence.is_unsent {
            self.log.extend(client.take_log());
        }
        process.requests[thread] = Some(Request {
            call,
            ticket,
            ask,
            fence,
            known: process.known,
        });
        Ok(())
    }

    fn grant(&mut self, at: usize, ask: &Ask) -> Option<OpenFile> {
        let (asked, process) = (ask.file?, &mut self.processes[at]);
        let mut file = OpenFile {
            flags: libc::O_WRONLY,
            credit: asked.credit,
            ..OpenFile::default()
        };
        if asked.fd == Some(PIPE) {
            asked.writers?;
            let pipe = Inode {
                kind: Kind::Pipe,
                is_executable: false,
                is_open: false,
                is_private: false,
                is_prefetched: false,
                attrs: None,
            };
            let room = PIPE_BYTES.saturating_sub(process.unread?);
            file.credit = if self.neglect == Some(Neglect::Room) {
                PIPE_BYTES
            } else {
                room
            };
            (file.kind, file.inode) = (Opened::Pipe, self.server.grant_open(0, |_, _| Some(pipe)));
            process.watches.extend(file.inode);
        }
        Some(file).filter(|file| file.credit > 0)
    }

    /// Executes the request of a thread if its fence allows, and delivers the reply.
    fn execute(&mut self, (at, thread): (usize, usize)) -> Checked {
        let process = &mut self.processes[at];
        let is_due = |request: &mut Request| request.fence.entry <= self.applied;
        let Some(request) = process.requests[thread].take_if(is_due) else {
            return Ok(());
        };
        if (0..2).any(|of| self.processes[of].made < request.known[of]) {
            return Err(format!(
                "{:?} overtakes what its process knows of",
                request.call
            ));
        }
        let (made, process) = (
            self.processes.each_ref().map(|of| of.made),
            &mut self.processes[at],
        );
        // Whatever home has done may show in a result.
        process.known[1 - at] = process.known[1 - at].max(made[1 - at]);
        let mut result = 0;
        match request.call {
            Call::OpenAtHome { .. } => (process.has_file, result) = (true, FILE.into()),
            Call::Descriptor(..) => process.has_file = false,
            Call::Write { fd: PIPE, .. } => {
                process.unread = process.unread.map(|unread| unread + 1)
            }
            _ => {}
        }
        process.knows_of_end = process.unread.is_none();
        let granted = Granted {
            file: self.grant(at, &request.ask),
            ..Granted::default()
        };
        let (client, caller) = (&mut self.host.client, &self.processes[at].caller);
        for (_, batch) in self.server.take_batches() {
            client.apply(0, batch.updates);
        }
        client.confirm(caller.table, request.fence);
        client.end(
            caller,
            request.ticket,
            Some(result),
            Some((request.ask, granted, true)),
        );
        Ok(())
    }

    /// The other process learns past home what process `at` knows, once that has no unconfirmed calls.
    fn tell(&mut self, at: usize) {
        let (client, tables) = (
            &mut self.host.client,
            self.processes.each_ref().map(|of| of.caller.table),
        );
        if client.has_unconfirmed(tables[at]) {
            return;
        }
        if self.neglect != Some(Neglect::SharedMemory) {
            tables
                .into_iter()
                .for_each(|table| client.connect_to_guests(table));
        }
        self.processes[1 - at].known[at] = self.processes[at].known[at];
    }

    fn end_reader(&mut self, at: usize) {
        let process = &mut self.processes[at];
        process.unread = None;
        if self.neglect != Some(Neglect::RecallOfPipe) {
            process
                .watches
                .drain(..)
                .for_each(|id| self.server.recall(id));
        }
    }
}

/// Simulates so many `steps`. Shortcuts are used in their last third, and readers end in the last tenth.
pub(crate) fn run(seed: u64, steps: u32, neglect: Option<Neglect>) -> Result<Hits, String> {
    let (mut random, mut host) = (Xoshiro256PlusPlus::seed_from_u64(seed), host());
    let processes = [0, 1].map(|pid| {
        let mut caller = Caller {
            isolation: Isolation::Private(SignalCount(0)),
            ..host.caller
        };
        let granted = Granted {
            view: Some(View {
                ids: Some([0; 2]),
                cwd: None,
            }),
            ..Granted::default()
        };
        caller.table = host.client.arrive(&caller, pid, granted, None);
        Process {
            caller,
            requests: [None, None],
            has_file: false,
            known: [0; 2],
            made: 0,
            unread: Some(0),
            knows_of_end: false,
            watches: Vec::new(),
        }
    });
    let mut all = Simulation {
        server: Server::new(Disk::new()),
        host,
        processes,
        log: VecDeque::new(),
        applied: 0,
        neglect,
        hits: Hits::default(),
    };
    for step in 0..steps {
        let (at, thread) = (random.random_range(0..2), random.random_range(0..2));
        let process = &mut all.processes[at];
        let is_free = process.requests[thread].is_none();
        // The first thread uses the file, the second the pipe.
        let call = match (thread, random.random_range(0..6)) {
            (_, 0) => Call::Cwd { room: 0 },
            (1, _) => write(PIPE),
            _ if !process.has_file => Call::OpenAtHome {
                flags: libc::O_WRONLY,
            },
            (_, 1) => Call::Descriptor(FILE, Command::Close),
            _ => write(FILE),
        };
        let checked = match random.random_range(0..100) {
            0..50 if is_free => all.call((at, thread), call),
            0..60 => all.execute((at, thread)),
            60..90 => all.apply_log(),
            kind => {
                match kind {
                    90..93 => process.unread = process.unread.map(|_| 0),
                    93..96 => all.log.extend(all.host.client.take_log()),
                    96..99 if step > steps / 3 * 2 => all.tell(at),
                    99 if step > steps / 10 * 9 => all.end_reader(at),
                    _ => {}
                }
                Ok(())
            }
        };
        checked.map_err(|why| format!("step {step}: {why}"))?;
    }
    Ok(all.hits)
}
