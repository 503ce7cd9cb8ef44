//! Changes of [pid files](replica::pid_file). Each waits until the processes in the file have their
//! [shadows](super::shadows), and gives home the ids of those. Call these functions in a thread that may wait.

use std::sync::{Arc, mpsc};

use replica::pid_file::{BYTES_MAX, PidFile, Purpose};
use replica::{ANYBODY, Author, Kind, NodeId, Place, Refusal, Replica, SetAttr, Write};
use sys::thread::lock;

use super::{Files, chunks};
use crate::shared::clock;
use crate::shared::wire::Identity;

/// Returns what a regular file is for under the name at `place`, if it is small enough for a pid file.
pub(crate) fn purpose(replica: &Replica, id: NodeId, place: &Place) -> Option<Purpose> {
    let attr = replica.attr(id).ok()?;
    (attr.kind == Kind::File && attr.size <= BYTES_MAX).then_some(())?;
    replica.purpose(place, Kind::File)
}

impl Files {
    /// Returns what a file is for, if a write of these `data` at an `offset` may concern its pids.
    pub(crate) fn purpose_of_write(&self, id: NodeId, offset: u64, data: &[u8]) -> Option<Purpose> {
        let replica = &lock(&self.state).replica;
        let is_small = offset.saturating_add(data.len() as u64) <= BYTES_MAX;
        let by_name = || {
            purpose(replica, id, replica.place(id)?).filter(|_| data.iter().any(u8::is_ascii_digit))
        };
        (is_small.then(by_name).flatten()).or(replica.pid_file(id).map(|_| Purpose::Lock))
    }

    /// Makes such a `write` of a `thread`.
    pub(crate) fn write_pid_file(
        self: &Arc<Self>,
        (id, purpose): (NodeId, Purpose),
        thread: u32,
        write: Write,
        data: &[u8],
    ) -> Result<(), Refusal> {
        let _alone = lock(&self.translating);
        let mut file = self.as_written(id)?;
        let (former, start) = (
            file.clone(),
            write.offset.unwrap_or(file.bytes.len() as u64),
        );
        let end = start.saturating_add(write.bytes);
        if end <= BYTES_MAX {
            file.bytes.resize(file.bytes.len().max(end as usize), 0);
            file.bytes[start as usize..end as usize].copy_from_slice(data);
            self.add_pids(&mut file, purpose, thread);
        } else {
            // It is no pid file after all.
            file.pids.clear();
        }
        if !file.pids.is_empty() || !former.pids.is_empty() {
            self.store(id, &former, &file, (write.offset, write.author))?;
        }
        match file.pids.is_empty() {
            true => self.write_and_wait(id, write, data),
            false => Ok(()),
        }
    }

    /// Translates a file to which a `thread` is about to give the name of a pid file.
    pub(crate) fn make_pid_file(
        self: &Arc<Self>,
        id: NodeId,
        purpose: Purpose,
        thread: u32,
    ) -> Result<(), Refusal> {
        let _alone = lock(&self.translating);
        let former = self.as_written(id)?;
        let mut file = former.clone();
        self.add_pids(&mut file, purpose, thread);
        match file == former {
            true => Ok(()),
            false => self.store(id, &former, &file, (Some(0), self.actors.author(thread))),
        }
    }

    /// Returns the symbolic link with this `text` that a `thread` is about to make as a lock.
    pub(crate) fn lock_link(&self, text: Vec<u8>, thread: u32) -> PidFile {
        let _alone = lock(&self.translating);
        let mut link = PidFile {
            bytes: text,
            is_link: true,
            pids: Vec::new(),
        };
        self.add_pids(&mut link, Purpose::LockLink, thread);
        link
    }

    /// Gives all pid files the ids of new shadows. Call it when a detached job has a new deputy.
    pub(crate) fn renew_pid_files(self: &Arc<Self>) {
        let (_alone, ids) = (
            lock(&self.translating),
            lock(&self.state).replica.pid_files(),
        );
        for id in ids {
            let Some(former) = self.as_written(id).ok().filter(|file| !file.is_link) else {
                continue;
            };
            let mut file = former.clone();
            let processes = former
                .pids
                .iter()
                .filter_map(|(pid, _)| self.identify(*pid));
            self.translate(&mut file, processes.collect());
            // A file that cannot be written any more keeps the former ids.
            let _ = (file != former).then(|| self.store(id, &former, &file, (Some(0), ANYBODY)));
        }
    }

    fn as_written(self: &Arc<Self>, id: NodeId) -> Result<PidFile, Refusal> {
        if let Some(file) = lock(&self.state).replica.pid_file(id) {
            return Ok(file.clone());
        }
        let (done, content) = mpsc::channel();
        chunks::read(self, id, 0..BYTES_MAX, move |bytes| _ = done.send(bytes));
        let bytes = content
            .recv()
            .unwrap_or(Err(libc::EIO))
            .map_err(Refusal::Errno)?;
        Ok(PidFile {
            bytes,
            ..PidFile::default()
        })
    }

    fn identify(&self, pid: i32) -> Option<Identity> {
        let process = self.processes.identify(pid)?;
        Some(process).filter(|process| process.pid == pid)
    }

    /// Finds further pids in a `file`. Any number may be the id of a process by chance. So that process has to be the
    /// writer, its parent or its child, unless the number is the whole first line of a file that is named for pids.
    fn add_pids(&self, file: &mut PidFile, purpose: Purpose, thread: u32) {
        let writer = self.processes.identify(thread.cast_signed());
        let is_kin = |process: &Identity| {
            (writer.iter()).any(|writer| {
                [writer.pid, writer.parent].contains(&process.pid) || process.parent == writer.pid
            })
        };
        let is_new = |number: i32| file.pids.iter().all(|(pid, _)| *pid != number);
        let is_first_line = |end: usize| {
            let line = file.bytes.split(|byte| *byte == b'\n').next();
            line.is_some_and(|line| line.trim_ascii_end().len() == end)
        };
        let named = file.numbers().filter(|(_, number)| is_new(*number));
        let processes = named.filter_map(|(range, number)| {
            let is_pid = purpose == Purpose::Pid
                && file.bytes[..range.start].trim_ascii().is_empty()
                && is_first_line(range.end);
            (self.identify(number)).filter(|process| is_pid || is_kin(process))
        });
        let processes = processes.collect();
        self.translate(file, processes);
    }

    /// Gives these `processes` in a `file` the ids of their shadows. While home is away they keep their own.
    fn translate(&self, file: &mut PidFile, processes: Vec<Identity>) {
        let pids = Vec::from_iter(processes.iter().map(|process| process.pid));
        let ids = (!pids.is_empty())
            .then(|| self.ask_for_shadows(processes))
            .flatten();
        for (index, pid) in pids.into_iter().enumerate() {
            let at_home = ids.as_ref().and_then(|ids| *ids.get(index)?);
            file.pids.retain(|(other, _)| *other != pid);
            file.pids.push((pid, at_home.unwrap_or(pid)));
        }
    }

    /// Makes a `former` pid file this `file`, for a write of an `author` at an `offset` or at the end.
    fn store(
        &self,
        id: NodeId,
        former: &PidFile,
        file: &PidFile,
        (offset, author): (Option<u64>, Author),
    ) -> Result<(), Refusal> {
        let show = |file: &PidFile| {
            let shown = (!file.pids.is_empty()).then(|| file.clone());
            lock(&self.state).replica.set_pid_file(id, shown)
        };
        let (before, after) = (former.at_home(), file.at_home());
        let appended = after.strip_prefix(&before[..]).filter(|_| offset.is_none());
        let data = appended.unwrap_or(&after);
        let write = Write {
            offset: appended.is_none().then_some(0),
            bytes: data.len() as u64,
            is_of_mapping: false,
            author,
        };
        show(file);
        self.write_and_wait(id, write, data)
            .inspect_err(|_| show(former))?;
        let cut = SetAttr {
            size: Some(file.bytes.len() as u64),
            ..SetAttr::default()
        };
        match after.len() < before.len() {
            true => self.call(|replica| {
                replica.by(author, |it| it.set_attr(id, cut, clock::now()).map(drop))
            }),
            false => Ok(()),
        }
    }

    fn write_and_wait(&self, id: NodeId, write: Write, data: &[u8]) -> Result<(), Refusal> {
        match self.write(id, write, data) {
            Err(Refusal::Await(seq)) => self.write_after(seq, id, write, data),
            written => written,
        }
    }
}
