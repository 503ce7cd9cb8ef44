//! A process that writes, truncates and reads a file without a name, and polls a pipe. At any step it may move to another host,
//! or lose its host; and a program at home may open the file, or write into the pipe.
//!
//! Checked:
//!
//! * Each answer about the file is that of a plain model, and home has the model's content whenever it executes a call.
//! * After the loss of a host, home has a content that the file has had.
//! * A poll finds the pipe empty only if the process cannot have learned of its content.

use std::collections::VecDeque;

use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use syscalls::effects::Effect;
use vfs::Server;
use vfs::attrs::{Attrs, Format};
use vfs::call::{Call, Command};
use vfs::client::{Answer, Forwarded, Scope};
use vfs::messages::{
    Ask, AskFile, Content, DelegationId, Granted, Inode, Kind, Op, OpenFile, Opened, Update,
};

use super::disk::Disk;
use super::world::{Host, host};

const FILE: i32 = 3;
const PIPE: i32 = 4;

/// A duty that home neglects.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Neglect {
    Truncation,
    RecallOfPipe,
    LogBeforeMove,
}

/// A result, and the bytes that come with it.
type Outcome = (i64, Vec<u8>);

fn attrs(content: &[u8]) -> Attrs {
    let mut attrs = Attrs::default();
    attrs.0[5] = content.len() as u64;
    attrs
}

fn write(content: &mut Vec<u8>, offset: u64, data: &[u8]) {
    let (start, end) = (offset as usize, offset as usize + data.len());
    content.resize(content.len().max(end), 0);
    content[start..end].copy_from_slice(data);
}

/// Executes a call about the file as the kernel does. A write writes `byte`.
fn execute(content: &mut Vec<u8>, call: &Call, byte: u8) -> Outcome {
    match *call {
        Call::Write { offset, .. } => {
            write(content, offset.unwrap(), &[byte]);
            (1, Vec::new())
        }
        Call::Read { offset, bytes, .. } => {
            let rest = content.iter().skip(offset.unwrap() as usize);
            let data = Vec::from_iter(rest.take(bytes as usize).copied());
            (data.len() as i64, data)
        }
        Call::Descriptor(_, Command::Truncate(length)) => {
            content.resize(length as usize, 0);
            (0, Vec::new())
        }
        _ => (0, attrs(content).encode(Format::Stat)),
    }
}

/// How many calls hosts have answered.
#[derive(Debug, Default)]
pub(crate) struct Hits {
    pub(crate) polls: usize,
    pub(crate) truncations: usize,
}

struct Simulation {
    server: Server<Disk>,
    host: Host,
    /// Number of that host, and of the last batch that it has applied.
    number: u64,
    received: u64,
    batches: VecDeque<Vec<Update>>,
    /// The file at home.
    at_home: Vec<u8>,
    /// Every content that it has had for the process, the present one last.
    model: Vec<Vec<u8>>,
    /// The last delegations of the file and of the pipe.
    of_file: Option<DelegationId>,
    of_pipe: Vec<DelegationId>,
    is_ready: bool,
    /// Whether the process may know that the pipe is ready.
    knows: bool,
    neglect: Option<Neglect>,
    hits: Hits,
}

impl Simulation {
    fn apply_log(&mut self, most: usize) {
        self.host.log.extend(self.host.client.take_log());
        for op in self.host.log.drain(..most.min(self.host.log.len())) {
            match op {
                Op::Write { offset, data, .. } => write(&mut self.at_home, offset.unwrap(), &data),
                Op::Truncate { .. } if self.neglect == Some(Neglect::Truncation) => {}
                Op::Truncate { length, .. } => self.at_home.truncate(length as usize),
                Op::Forget(id) => self.server.forget(self.number, id),
                _ => {}
            }
        }
    }

    fn flush(&mut self) {
        self.host
            .client
            .sync(self.host.caller.table, Scope::Process);
        self.apply_log(usize::MAX);
    }

    fn deliver(&mut self, most: usize) {
        let sent = self.server.take_batches().into_iter();
        let own = sent.filter(|(to, _)| *to == self.number);
        self.batches.extend(own.map(|(_, batch)| batch.updates));
        for updates in self.batches.drain(..most.min(self.batches.len())) {
            self.received += 1;
            self.host.client.apply(self.received, updates);
        }
    }

    fn delegate(&mut self, kind: Kind, attrs: Option<Attrs>) -> Option<DelegationId> {
        let inode = Inode {
            kind,
            is_executable: false,
            is_open: false,
            is_private: false,
            is_prefetched: false,
            attrs,
        };
        self.server.grant_open(self.number, |_, _| Some(inode))
    }

    fn grant(&mut self, asked: AskFile) -> Option<OpenFile> {
        let file = OpenFile {
            flags: libc::O_RDWR,
            ..OpenFile::default()
        };
        if asked.only_idle && !self.is_ready {
            let inode = self.delegate(Kind::Idle { is_epoll: false }, None);
            self.of_pipe.extend(inode);
            let kind = Opened::Idle;
            return Some(OpenFile {
                inode,
                kind,
                ..file
            });
        }
        if asked.only_idle || asked.credit == 0 {
            return None;
        }
        let empty = Kind::File {
            size: 0,
            content: Content::Unhashed,
        };
        self.of_file = match self.at_home.is_empty() {
            true => self.delegate(empty, Some(attrs(&[]))),
            false => None,
        };
        Some(OpenFile {
            inode: self.of_file,
            offset: Some(0),
            credit: asked.credit,
            ..file
        })
    }

    /// Has home execute `call`. Its reply follows all recalls.
    fn forward(&mut self, call: &Call, mut ask: Ask, byte: u8) -> Outcome {
        let (effect, named) = match call {
            Call::Poll { .. } => (Effect::Inspects, vec![PIPE]),
            Call::Descriptor(_, Command::Attrs(_)) => (Effect::Inspects, vec![FILE]),
            _ => (Effect::Transfers, vec![FILE]),
        };
        let forwarded = Forwarded {
            effect,
            named,
            call: Some(call),
        };
        let ticket = self
            .host
            .client
            .begin(&self.host.caller, forwarded, &mut ask);
        self.flush();
        let outcome = match call {
            Call::Poll { .. } => (self.is_ready.into(), Vec::new()),
            _ => execute(&mut self.at_home, call, byte),
        };
        let granted = Granted {
            file: ask.file.and_then(|asked| self.grant(asked)),
            attrs: Vec::from_iter(ask.attrs.iter().flatten().map(|_| attrs(&self.at_home))),
            ..Granted::default()
        };
        self.deliver(usize::MAX);
        self.knows = self.is_ready;
        let Host { client, caller, .. } = &mut self.host;
        client.end(caller, ticket, Some(outcome.0), Some((ask, granted, true)));
        outcome
    }

    /// Returns the outcome of `call`, and whether home has executed it.
    fn call(&mut self, call: &Call, byte: u8) -> (Outcome, bool) {
        let Host { client, caller, .. } = &mut self.host;
        let answer = match (client.answer(caller, call), call) {
            (Ok(Answer::Writable), Call::Write { offset, .. }) => {
                let written = client.write(caller, FILE, *offset, &[byte]);
                written.map(|()| (1, Vec::new()))
            }
            (Ok(Answer::Value(result)), _) => Ok((result, Vec::new())),
            (Ok(Answer::Output(result, data)), _) => Ok((result, data)),
            (Ok(Answer::Data { pieces, .. }), _) => {
                let data = Vec::from_iter(pieces.iter().flat_map(|piece| piece.to_vec()));
                Ok((data.len() as i64, data))
            }
            (Ok(other), _) => unreachable!("{other:?} about {call:?}"),
            (Err(ask), _) => Err(ask),
        };
        match answer {
            Ok(outcome) => (outcome, false),
            Err(ask) => (self.forward(call, ask, byte), true),
        }
    }

    fn use_file(&mut self, call: &Call, byte: u8) -> Result<(), String> {
        let mut content = self.model.last().unwrap().clone();
        let expected = execute(&mut content, call, byte);
        let (outcome, was_forwarded) = self.call(call, byte);
        if outcome != expected || was_forwarded && self.at_home != content {
            return Err(format!(
                "{call:?} has {outcome:?}, and home {:?}, for {content:?}",
                self.at_home
            ));
        }
        let truncates = matches!(call, Call::Descriptor(_, Command::Truncate(_)));
        self.hits.truncations += usize::from(truncates && !was_forwarded);
        self.model.push(content);
        Ok(())
    }

    fn poll(&mut self) -> Result<(), String> {
        let call = Call::Poll {
            fds: vec![PIPE],
            by_epoll: false,
            output: Vec::new(),
        };
        let ((ready, _), was_forwarded) = self.call(&call, 0);
        if ready == 0 && self.knows {
            return Err("a poll misses what the process knows to be in the pipe".into());
        }
        self.hits.polls += usize::from(!was_forwarded);
        if ready == 1 {
            // The process reads it.
            (self.is_ready, self.knows) = (false, false);
        }
        Ok(())
    }

    fn fill_pipe(&mut self) {
        self.is_ready = true;
        if self.neglect != Some(Neglect::RecallOfPipe) {
            self.of_pipe.drain(..).for_each(|id| self.server.recall(id));
        }
    }

    /// The process continues on a new host, with what home has.
    fn change_host(&mut self, is_lost: bool) -> Result<(), String> {
        if !is_lost && self.neglect != Some(Neglect::LogBeforeMove) {
            self.flush();
        }
        let first = if is_lost { 0 } else { self.model.len() - 1 };
        if !self.model[first..].contains(&self.at_home) {
            return Err(format!("the file at home is {:?}", self.at_home));
        }
        self.server.lose(self.number);
        (self.host, self.number, self.received) = (host(), self.number + 1, 0);
        (self.model, self.knows) = (vec![self.at_home.clone()], self.is_ready);
        self.batches.clear();
        Ok(())
    }
}

/// Simulates so many `steps`.
pub(crate) fn run(seed: u64, steps: u32, neglect: Option<Neglect>) -> Result<Hits, String> {
    let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
    let mut all = Simulation {
        server: Server::new(Disk::new()),
        host: host(),
        number: 0,
        received: 0,
        batches: VecDeque::new(),
        at_home: Vec::new(),
        model: vec![Vec::new()],
        of_file: None,
        of_pipe: Vec::new(),
        is_ready: false,
        knows: false,
        neglect,
        hits: Hits::default(),
    };
    for step in 0..steps {
        let (at, byte) = (random.random_range(0..8), step as u8 | 1);
        let (fd, offset) = (FILE, Some(at));
        let mut use_file = |call| all.use_file(&call, byte);
        let checked = match random.random_range(0..200) {
            0..45 => use_file(Call::Write {
                fd,
                offset,
                bytes: 1,
            }),
            45..70 => use_file(Call::Read {
                fd,
                offset,
                bytes: 4,
            }),
            70..95 => use_file(Call::Descriptor(
                fd,
                Command::Truncate(at.saturating_sub(3)),
            )),
            95..105 => use_file(Call::Descriptor(fd, Command::Attrs(Format::Stat))),
            105..165 => all.poll(),
            kind @ 165..167 => all.change_host(kind == 165),
            kind => {
                match kind {
                    167..171 => all.fill_pipe(),
                    171..173 => all
                        .of_file
                        .take()
                        .into_iter()
                        .for_each(|id| all.server.recall(id)),
                    173 => all.server.push(all.number, Update::RevokeCredit),
                    174..188 => all.apply_log(1),
                    _ => all.deliver(1),
                }
                Ok(())
            }
        };
        checked.map_err(|why| format!("step {step}: {why}"))?;
    }
    Ok(all.hits)
}
