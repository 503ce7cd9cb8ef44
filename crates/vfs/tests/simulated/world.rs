//! Home, two hosts with a process of two threads each, and the lanes between them.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use syscalls::effects::Effect;
use vfs::attrs::Format;
use vfs::call::{Call, Command, Query, Target};
use vfs::client::{Answer, Caller, Forwarded, Isolation, Missing, Options, Scope, Ticket};
use vfs::messages::{
    Ask, DeputyCall, Descriptors, Granted, Locks, Need, Op, OpenFile, Update, View,
};
use vfs::{Client, Server};

use super::disk::{Disk, Node, Number, Tree};

pub(crate) const PATHS: [&str; 9] = [
    "/a", "/a/d", "/a/d/x", "/a/d/y", "/a/d/z", "/a/x", "/l", "/l/x", "/l/y",
];
/// The descriptor of a file that the process only writes, and that nobody else changes.
const OUTPUT: i32 = 0;
const RTT: Duration = Duration::from_millis(1);

/// An order that is not kept.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Fault {
    ReplyOvertakesRecall,
    RequestOvertakesLog,
}

/// Descriptors, and the file and offset of the descriptions that they share.
#[derive(Default, Clone)]
struct Table {
    fds: BTreeMap<i32, usize>,
    files: Vec<(Number, u64)>,
    output: Vec<u8>,
}

/// A result, and the bytes that come with it.
type Outcome = (i64, Vec<u8>);

impl Table {
    fn install(&mut self, lowest: i32, file: usize) -> i64 {
        let fd = (lowest.max(OUTPUT + 1)..)
            .find(|fd| !self.fds.contains_key(fd))
            .unwrap();
        self.fds.insert(fd, file);
        fd.into()
    }

    fn open(&mut self, lowest: i32, number: Number) -> i64 {
        self.files.push((number, 0));
        self.install(lowest, self.files.len() - 1)
    }

    /// Executes a call as the kernel does.
    fn execute(&mut self, tree: &Tree, call: &Call, data: &[u8]) -> Outcome {
        let fails = |errno: i32| (-i64::from(errno), Vec::new());
        let (fd, command) = match call {
            Call::Lookup {
                path,
                follows,
                query,
                ..
            } => {
                return match (tree.find(str::from_utf8(path).unwrap(), *follows), query) {
                    (Err(errno), _) => fails(errno),
                    (Ok(number), Query::Open(_)) => (self.open(0, number), Vec::new()),
                    (Ok(number), _) => (0, tree.attrs(number).encode(Format::Stat)),
                };
            }
            Call::Write { .. } => {
                self.output.extend(data);
                return (data.len() as i64, Vec::new());
            }
            Call::Read { fd, .. } => (*fd, None),
            Call::Descriptor(fd, command) => (*fd, Some(*command)),
            _ => unreachable!("not simulated"),
        };
        let Some(&file) = self.fds.get(&fd) else {
            return fails(libc::EBADF);
        };
        let (number, offset) = &mut self.files[file];
        match (command, tree.content(*number)) {
            (Some(Command::Close), _) => (self.fds.remove(&fd).map_or(0, |_| 0), Vec::new()),
            (
                Some(Command::Dup {
                    target: Target::From(lowest),
                    ..
                }),
                _,
            ) => (self.install(lowest, file), Vec::new()),
            (
                Some(Command::Dup {
                    target: Target::Exactly(new),
                    ..
                }),
                _,
            ) => {
                self.fds.insert(new, file);
                (new.into(), Vec::new())
            }
            (Some(Command::Seek { offset: to, .. }), _) => {
                *offset = to as u64;
                (to, Vec::new())
            }
            (Some(_), _) => (0, tree.attrs(*number).encode(Format::Stat)),
            (None, Some(content)) => {
                let read = Vec::from_iter(content.iter().copied().skip(*offset as usize).take(3));
                *offset += read.len() as u64;
                (read.len() as i64, read)
            }
            (None, None) => fails(libc::EISDIR),
        }
    }

    /// What a program can tell of it.
    fn shown(&self) -> (Vec<(i32, u64)>, &[u8]) {
        (
            self.fds
                .iter()
                .map(|(fd, file)| (*fd, self.files[*file].1))
                .collect(),
            &self.output,
        )
    }
}

/// How far the thread that uses descriptors has got with its call.
enum Thread {
    Idle,
    /// It waits for content.
    Reads(Call),
    Requests {
        call: Call,
        ticket: Ticket,
        ask: Ask,
        after: u64,
    },
    Awaits {
        call: Call,
        ticket: Ticket,
        reply: Box<(Ask, Granted)>,
        after: u64,
        state: usize,
    },
}

pub(crate) struct Host {
    pub(crate) client: Client,
    pub(crate) caller: Caller,
    thread: Thread,
    /// A reply to another thread, which says only that the disk has had this state; and the batch that it follows.
    news: Option<(usize, u64)>,
    /// The newest state that the process could have learned of.
    pub(crate) known: usize,
    /// The tables that the process could have, by what it has been told. An open does not show which file it has got.
    tables: Vec<Table>,
    deputy: Table,
    pub(crate) log: VecDeque<Op>,
    applied: u64,
    pub(crate) batches: VecDeque<(Vec<Update>, usize)>,
    /// Numbers of the last batch that was sent, that recalls, and that was applied.
    sent: u64,
    recalled: u64,
    received: u64,
    is_lost: bool,
}

pub(crate) struct World {
    random: Xoshiro256PlusPlus,
    server: Server<Disk>,
    hosts: [Host; 2],
    fault: Option<Fault>,
    hits: usize,
}

type Checked = Result<(), String>;

pub(crate) fn host() -> Host {
    let mut client = Client::new(Options {
        is_on: true,
        resolves_paths: true,
        writes_back: true,
        may_expose: true,
    });
    let mut caller = Caller {
        table: 0,
        now: Duration::ZERO,
        rtt: RTT,
        may_write: true,
        isolation: Isolation::Shared,
    };
    let granted = Granted {
        view: Some(View {
            ids: Some([0; 2]),
            cwd: None,
        }),
        ..Granted::default()
    };
    caller.table = client.arrive(&caller, 1, granted, Some(0));
    Host {
        client,
        caller,
        thread: Thread::Idle,
        news: None,
        known: 0,
        tables: vec![Table::default()],
        deputy: Table::default(),
        log: VecDeque::new(),
        applied: 0,
        batches: VecDeque::new(),
        sent: 0,
        recalled: 0,
        received: 0,
        is_lost: false,
    }
}

impl World {
    /// Simulates so many `steps`. Returns how many calls hosts have answered.
    pub(crate) fn run(seed: u64, steps: usize, fault: Option<Fault>) -> Result<usize, String> {
        let (random, server) = (
            Xoshiro256PlusPlus::seed_from_u64(seed),
            Server::new(Disk::new()),
        );
        let mut world = World {
            random,
            server,
            hosts: [host(), host()],
            fault,
            hits: 0,
        };
        PATHS.iter().for_each(|path| world.replace(path, false));
        for step in 0..steps {
            if step == steps / 2 && seed.is_multiple_of(4) {
                world.server.lose(1);
                world.hosts[1].is_lost = true;
            }
            world.step()?;
        }
        world.finish()
    }

    fn below(&mut self, count: usize) -> usize {
        self.random.random_range(0..count)
    }

    fn content(&mut self) -> Vec<u8> {
        vec![self.server.files.states.len() as u8; self.below(9)]
    }

    fn replace(&mut self, path: &str, is_removed: bool) {
        let node = match path {
            "/a" | "/a/d" => Node::Directory(BTreeMap::new()),
            "/l" => Node::Symlink(["/a", "/a/d"][self.below(2)].into()),
            _ => Node::File(self.content()),
        };
        self.server
            .files
            .link(path, Some(node).filter(|_| !is_removed));
    }

    fn step(&mut self) -> Checked {
        let (at, path) = (self.below(2), PATHS[self.below(PATHS.len())]);
        self.hosts[at].caller.now += Duration::from_millis(40);
        match self.below(100) {
            0..2 => {
                let is_removed = self.below(5) == 0;
                self.replace(path, is_removed);
            }
            2..4 => {
                let content = self.content();
                if let Ok(number) = self.server.files.now().find(path, true) {
                    self.server.files.rewrite(number, content);
                }
            }
            4..6 => self.publish(),
            _ if self.hosts[at].is_lost => {}
            6..10 => self.tell_news(at),
            10..14 => drop(self.flush(at)),
            14..32 => self.apply_log(at)?,
            32..48 => self.receive(at),
            _ => self.advance(at, path)?,
        }
        Ok(())
    }

    fn publish(&mut self) {
        for (at, batch) in self.server.take_batches() {
            let host = &mut self.hosts[at as usize];
            host.sent += 1;
            host.recalled = if batch.has_recalls {
                host.sent
            } else {
                host.recalled
            };
            host.batches
                .push_back((batch.updates, self.server.files.states.len() - 1));
        }
    }

    /// Sends or delivers the reply to the second thread.
    fn tell_news(&mut self, at: usize) {
        self.publish();
        let host = &mut self.hosts[at];
        match host.news {
            None => host.news = Some((self.server.files.states.len() - 1, host.recalled)),
            Some((state, after))
                if after <= host.received || self.fault == Some(Fault::ReplyOvertakesRecall) =>
            {
                (host.known, host.news) = (host.known.max(state), None);
            }
            Some(_) => {}
        }
    }

    fn flush(&mut self, at: usize) -> u64 {
        let host = &mut self.hosts[at];
        let last = host.client.sync(host.caller.table, Scope::Process).entry;
        host.log.extend(host.client.take_log());
        last
    }

    /// Applies a batch. What that shows may tell of any earlier change.
    fn receive(&mut self, at: usize) {
        let host = &mut self.hosts[at];
        if let Some((updates, state)) = host.batches.pop_front() {
            host.received += 1;
            host.client.apply(host.received, updates);
            host.known = host.known.max(state);
        }
    }

    fn apply_log(&mut self, at: usize) -> Checked {
        let (host, server) = (&mut self.hosts[at], &mut self.server);
        let Some(op) = host.log.pop_front() else {
            return Ok(());
        };
        host.applied += 1;
        let deputy = &mut host.deputy;
        let is_right = match &op {
            Op::Want(want) => {
                server.miss(at as u64, want, RTT);
                true
            }
            &Op::Read {
                id, offset, bytes, ..
            } => {
                let content = server.files.now().content(server.files.open[&id]).unwrap();
                match content
                    .get(offset as usize..(offset + bytes) as usize)
                    .map(<[u8]>::to_vec)
                {
                    Some(data) => server.push(at as u64, Update::Data { id, offset, data }),
                    None => server.recall(id),
                }
                true
            }
            Op::Used { .. } => true,
            Op::Forget(id) => {
                server.forget(at as u64, *id);
                true
            }
            Op::Write { data, .. } => {
                deputy.output.extend(data);
                true
            }
            Op::Deputy { call, .. } => match *call {
                DeputyCall::Open { id, fd, .. } => server
                    .files
                    .open
                    .get(&id)
                    .is_some_and(|number| deputy.open(fd, *number) == fd.into()),
                DeputyCall::Dup { from, fd, .. } => deputy
                    .fds
                    .get(&from)
                    .copied()
                    .is_some_and(|file| deputy.install(fd, file) == fd.into()),
                DeputyCall::Replace { from, fd, .. } => deputy
                    .fds
                    .get(&from)
                    .copied()
                    .is_some_and(|file| from != fd && deputy.fds.insert(fd, file).is_some()),
                DeputyCall::Close(fd) => deputy.fds.remove(&fd).is_some(),
                DeputyCall::Seek { fd, offset } => deputy
                    .fds
                    .get(&fd)
                    .map(|file| deputy.files[*file].1 = offset)
                    .is_some(),
                _ => true,
            },
            _ => true,
        };
        self.publish();
        is_right
            .then_some(())
            .ok_or(format!("home cannot apply {op:?}"))
    }

    fn choose(&mut self, path: &str) -> Call {
        let fd = 1 + self.below(4) as i32;
        let lookup = |follows, query| Call::Lookup {
            base: libc::AT_FDCWD,
            path: path.into(),
            follows,
            query,
        };
        match self.below(19) {
            0..3 => lookup(self.below(2) == 0, Query::Attrs(Format::Stat)),
            3..5 => lookup(true, Query::Open(0)),
            5..8 => Call::Read {
                fd,
                offset: None,
                bytes: 3,
            },
            8 => Call::Descriptor(fd, Command::Attrs(Format::Stat)),
            9 => Call::Descriptor(
                fd,
                Command::Seek {
                    offset: 0,
                    whence: libc::SEEK_SET,
                },
            ),
            10 | 16.. => Call::Descriptor(
                fd,
                Command::Dup {
                    target: match self.below(6) {
                        new @ 1..=4 => Target::Exactly(new as i32),
                        _ => Target::From(0),
                    },
                    cloexec: false,
                },
            ),
            11..=14 => Call::Descriptor(fd + self.below(4) as i32 / 3 * 4, Command::Close),
            _ => Call::Write {
                fd: OUTPUT,
                offset: None,
                bytes: 1,
            },
        }
    }

    fn advance(&mut self, at: usize, path: &str) -> Checked {
        let (chosen, overtakes) = (
            self.choose(path),
            self.fault == Some(Fault::RequestOvertakesLog),
        );
        let host = &mut self.hosts[at];
        self.hosts[at].thread = match std::mem::replace(&mut host.thread, Thread::Idle) {
            Thread::Idle => self.call(at, chosen)?,
            Thread::Reads(call) => self.call(at, call)?,
            Thread::Requests {
                call,
                ticket,
                ask,
                after,
            } if after <= host.applied || overtakes => self.execute(at, call, ticket, ask)?,
            Thread::Awaits {
                call,
                ticket,
                reply,
                after,
                state,
            } if after <= host.received => {
                let (ask, granted) = *reply;
                let (result, _) = self.check(at, &call, None, state)?;
                let host = &mut self.hosts[at];
                host.client.end(
                    &host.caller,
                    ticket,
                    Some(result),
                    Some((ask, granted, true)),
                );
                host.known = host.known.max(state);
                Thread::Idle
            }
            waiting => waiting,
        };
        Ok(())
    }

    /// Offers a call to the client.
    fn call(&mut self, at: usize, call: Call) -> Result<Thread, String> {
        let Host {
            client,
            caller,
            known,
            ..
        } = &mut self.hosts[at];
        let outcome = match client.answer(caller, &call) {
            Ok(Answer::Value(result)) => (result, Vec::new()),
            Ok(Answer::Output(result, data)) => (result, data),
            Ok(Answer::Data { pieces, .. }) => {
                let data = Vec::from_iter(pieces.iter().flat_map(|piece| piece.to_vec()));
                (data.len() as i64, data)
            }
            Ok(Answer::Writable) => (
                client.write(caller, OUTPUT, None, b"w").is_ok().into(),
                Vec::new(),
            ),
            Ok(Answer::Missing(Missing { id, range, .. })) => {
                client.fetch(caller, id, range);
                return Ok(Thread::Reads(call));
            }
            Ok(Answer::Pending(..)) => return Err("a lookup waits for itself".into()),
            Err(ask) => {
                let (effect, named) = match call {
                    Call::Lookup {
                        query: Query::Open(_),
                        ..
                    } => (Effect::Opens, vec![]),
                    Call::Descriptor(fd, Command::Close) => (Effect::Closes, vec![fd]),
                    Call::Descriptor(
                        fd,
                        Command::Dup {
                            target: Target::Exactly(new),
                            ..
                        },
                    ) => (Effect::Makes, vec![fd, new]),
                    Call::Descriptor(fd, Command::Dup { .. }) => (Effect::Makes, vec![fd]),
                    Call::Descriptor(fd, Command::Seek { .. })
                    | Call::Read { fd, .. }
                    | Call::Write { fd, .. } => (Effect::Transfers, vec![fd]),
                    _ => (Effect::Inspects, vec![]),
                };
                let ticket = client.begin(
                    caller,
                    Forwarded {
                        effect,
                        named,
                        call: Some(&call),
                    },
                    &ask,
                );
                return Ok(Thread::Requests {
                    call,
                    ticket,
                    ask,
                    after: self.flush(at),
                });
            }
        };
        let known = *known;
        self.hits += 1;
        self.check(at, &call, Some(outcome), known)
            .map(|_| Thread::Idle)
    }

    /// Keeps the tables by which `call` has its `outcome` in some state from `first` on; without one, those that it
    /// leads to in that state. Returns what it has returned.
    fn check(
        &mut self,
        at: usize,
        call: &Call,
        outcome: Option<Outcome>,
        first: usize,
    ) -> Result<Outcome, String> {
        let (host, states) = (&mut self.hosts[at], &self.server.files.states);
        let (mut next, mut last) = (Vec::<Table>::new(), None);
        for tree in &states[first..if outcome.is_some() {
            states.len()
        } else {
            first + 1
        }] {
            // A file is not used before it is made.
            let exists = |table: &Table| {
                table
                    .files
                    .iter()
                    .all(|(number, _)| (*number as usize) < tree.0.len())
            };
            for mut table in host.tables.clone().into_iter().filter(exists) {
                let got = table.execute(tree, call, b"w");
                if outcome.as_ref().is_none_or(|outcome| *outcome == got) {
                    last = Some(got);
                    let is_new = next
                        .iter()
                        .all(|known| (&known.fds, &known.files) != (&table.fds, &table.files));
                    next.extend(is_new.then_some(table));
                }
            }
        }
        host.tables = next;
        last.ok_or(format!(
            "{call:?} has never had {outcome:?} since state {first}"
        ))
    }

    /// Has the deputy execute a call, and grants what is asked for.
    fn execute(
        &mut self,
        at: usize,
        call: Call,
        ticket: Ticket,
        ask: Ask,
    ) -> Result<Thread, String> {
        let (host, server) = (&mut self.hosts[at], &mut self.server);
        let files =
            |table: &Table| Vec::from_iter(table.fds.values().map(|file| table.files[*file].0));
        host.tables.retain(|table| {
            table.shown() == host.deputy.shown() && files(table) == files(&host.deputy)
        });
        host.tables
            .first()
            .ok_or(format!("the deputy's table is wrong before {call:?}"))?;
        let (result, _) = host.deputy.execute(server.files.now(), &call, b"w");
        let open = host.deputy.fds.keys().copied().chain([OUTPUT]).collect();
        let mut granted = Granted {
            descriptors: ask.descriptors.then_some(Descriptors {
                open,
                limit: 99,
                locks: Locks::None,
            }),
            ..Granted::default()
        };
        granted.file = ask.file.and_then(|asked| {
            let (fd, mut file) = (asked.fd.unwrap_or(result as i32), OpenFile::default());
            if fd == OUTPUT {
                return Some(OpenFile {
                    flags: libc::O_WRONLY,
                    credit: 5,
                    ..file
                });
            }
            let (number, offset) = host.deputy.files[*host.deputy.fds.get(&fd)?];
            file.offset = asked.is_private.then_some(offset);
            if asked.only_close {
                return Some(file);
            }
            let named = if let Call::Lookup { path, .. } = &call {
                server.grant(at as u64, path, Need::Open)
            } else {
                None
            };
            file.inode = named
                .filter(|id| server.files.open[id] == number)
                .or_else(|| {
                    server.files.now().content(number)?;
                    server.grant_open(at as u64, |disk, id| Some(disk.add(id, number)))
                });
            file.inode.map(|_| file)
        });
        self.publish();
        let host = &self.hosts[at];
        let after = if ask == Ask::default() {
            host.recalled
        } else {
            host.sent
        };
        Ok(Thread::Awaits {
            call,
            ticket,
            reply: Box::new((ask, granted)),
            after,
            state: self.server.files.states.len() - 1,
        })
    }

    /// Ends all processes, recalls everything, and checks that no file stays open.
    fn finish(mut self) -> Result<usize, String> {
        self.server.recall_all();
        for at in (0..2)
            .filter(|at| !self.hosts[*at].is_lost)
            .collect::<Vec<_>>()
        {
            self.hosts[at].client.exit(self.hosts[at].caller.table);
            for _ in 0..3 {
                self.flush(at);
                while !self.hosts[at].log.is_empty() {
                    self.apply_log(at)?;
                }
                self.server.recall_all();
                self.publish();
                while !self.hosts[at].batches.is_empty() {
                    self.receive(at);
                }
            }
        }
        match self.server.files.open.len() {
            0 => Ok(self.hits),
            open => Err(format!("{open} files stay open")),
        }
    }
}
