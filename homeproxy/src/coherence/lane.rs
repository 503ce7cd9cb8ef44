//! Messages of a host about paged objects. They are untrusted input: a host is heard only about objects of its
//! guests, and gives back only pages that it has.

use std::io;
use std::sync::Arc;
use std::time::Instant;

use image::schema::PAGE_BYTES;
use paging::coherence::directory::Claimant;
use paging::shared_objects::Contents;
use protocol::messages::coherence::{
    Access, FromHome, FromHost, Pages, Question, RUN_PAGES_MAX, Spot,
};
use protocol::messages::with_data::decode;
use protocol::{LaneError, Receiver, Sender};
use sys::thread::lock;

use super::outbox::Outbox;
use super::{Coherence, Object, Peer, State};
use crate::hosts::Host;
use crate::hosts::open_lanes::LANES_MAX;

/// Most claims on one object, and most waiters on futexes: one for each thread.
const WAITING_MAX: usize = LANES_MAX;

impl Coherence {
    /// Serves the lane of `host` until it ends, which loses the host. `maps` is told which objects a guest
    /// has mapped, and `staged` that pages wait for a snapshot.
    pub(crate) fn serve(
        &self,
        host: &Arc<Host>,
        (sender, mut receiver): (Sender, Receiver),
        maps: impl Fn(i32, &[u64]),
        staged: impl Fn(),
    ) {
        let peer = Peer {
            outbox: Outbox::new(host, sender),
            unapplied: 0,
        };
        lock(&self.state).peers.0.insert(host.number, peer);
        let error = loop {
            let heard = receiver.recv().and_then(|frame| {
                let (message, data) = decode(frame.payload)?;
                if let FromHost::Maps { pid, objects } = &message {
                    maps(*pid, objects);
                }
                lock(&self.state).receive(host.number, message, data)
            });
            self.changed.notify_all();
            match heard {
                Ok(true) => staged(),
                Ok(false) => {}
                Err(error) => break error,
            }
        };
        tracing::debug!(
            "the lane for paged objects of node {} has ended: {error}",
            host.name
        );
        lock(&self.state).lose(host);
        self.changed.notify_all();
        host.lanes.close();
    }
}

impl State {
    pub(super) fn hear(
        &mut self,
        host: u64,
        message: FromHost,
        data: &[u8],
    ) -> Result<(), LaneError> {
        match message {
            FromHost::Want {
                object,
                pages,
                access,
            } => {
                if let Ok(wanted) = self.object(host, object) {
                    wanted.want(host, pages, access)?;
                }
                self.advance(object);
            }
            FromHost::Give {
                object,
                pages,
                keeps,
            } => {
                if let Ok(given) = self.object(host, object) {
                    given.give(host, &pages, keeps, data)?;
                }
                self.advance(object);
            }
            FromHost::Ask { id, question } => {
                if let Err(error) = self.ask(host, id, &question, data) {
                    let errno = error.raw_os_error().unwrap_or(libc::EIO);
                    self.answer((host, id), -i64::from(errno));
                }
            }
            FromHost::Cancel { id } => {
                if self.futexes.cancel((host, id)) {
                    self.answer((host, id), -i64::from(libc::EINTR));
                }
            }
            FromHost::Described => {
                if let Some(peer) = self.peers.0.get_mut(&host) {
                    peer.unapplied = peer.unapplied.saturating_sub(1);
                }
            }
            FromHost::Maps { .. } | FromHost::Blocked => {}
        }
        Ok(())
    }

    /// Returns an object that guests on `host` may use. It may have ended while a message was under way.
    fn object(&mut self, host: u64, number: u64) -> io::Result<&mut Object> {
        let object = self.objects.get_mut(&number);
        let object = object.filter(|object| object.admitted.contains(&host));
        object.ok_or_else(|| io::Error::from_raw_os_error(libc::EFAULT))
    }

    fn answer(&mut self, (host, id): (u64, u64), result: i64) {
        self.peers.send(host, &FromHome::Answer { id, result }, &[]);
    }

    /// Answers a question, or queues it.
    fn ask(&mut self, host: u64, id: u64, question: &Question, data: &[u8]) -> io::Result<()> {
        let (mut result, mut read) = (0, Vec::new());
        match *question {
            Question::Barrier => {}
            Question::Describe(number) => {
                let object = self.object(host, number)?;
                object.informed.insert(host);
                let message = FromHome::Describe(number, object.description.clone());
                self.peers.send(host, &message, &[]);
            }
            Question::Sync(number) => {
                if let Contents::File(file) = &self.object(host, number)?.original.contents {
                    file.sync_data()?;
                }
            }
            Question::Read(at, bytes) => {
                let original = &self.object(host, at.object)?.original;
                read = original.read(at.offset, bytes.into())?;
            }
            Question::Write(at) => self
                .object(host, at.object)?
                .original
                .write(at.offset, data)?,
            Question::Wait(..) if self.futexes.count() >= WAITING_MAX => {
                return Err(io::Error::from_raw_os_error(libc::ENOMEM));
            }
            Question::Wait(word, bits) => {
                self.object(host, word.object)?;
                self.futexes.wait(word, bits, (host, id));
                return Ok(());
            }
            Question::Wake {
                word,
                bits,
                count,
                requeue,
            } => {
                result = self.wake(host, word, bits, count)?;
                if let Some((to, count)) = requeue {
                    for (waiter, bits) in self.futexes.take(word, bits, count) {
                        self.futexes.wait(to, bits, waiter);
                        result += 1;
                    }
                }
            }
        }
        self.peers
            .send(host, &FromHome::Answer { id, result }, &read);
        Ok(())
    }

    /// Wakes waiters. Returns how many of them were guests.
    fn wake(&mut self, host: u64, word: Spot, bits: u32, count: u32) -> io::Result<i64> {
        let object = self.object(host, word.object)?;
        object.directory.count_trip();
        if object.description.is_closed {
            object.original.wake(word.offset)?;
        }
        Ok(self.wake_guests(word, bits, count))
    }

    pub(super) fn wake_guests(&mut self, word: Spot, bits: u32, count: u32) -> i64 {
        let woken = self.futexes.take(word, bits, count);
        woken.iter().for_each(|(waiter, _)| self.answer(*waiter, 0));
        woken.len() as i64
    }

    fn lose(&mut self, host: &Host) {
        self.peers.0.remove(&host.number);
        self.futexes.lose(host.number);
        match self.stages.get_mut(&host.number) {
            Some(stage) => stage.lost = Some(host.name.clone()),
            None => self.lose_pages(host.number, &host.name),
        }
    }

    pub(super) fn lose_pages(&mut self, host: u64, name: &str) {
        for object in self.objects.values_mut() {
            if object.directory.lose(host) {
                object.loss = Some(format!("node {name} is lost, which alone had a part of it"));
            }
        }
        let numbers: Vec<u64> = self.objects.keys().copied().collect();
        numbers.into_iter().for_each(|number| self.advance(number));
    }
}

impl Object {
    fn want(&mut self, host: u64, pages: Pages, access: Access) -> Result<(), LaneError> {
        let is_run = (1..=RUN_PAGES_MAX).contains(&pages.end.saturating_sub(pages.start));
        if !is_run
            || pages.end > i64::MAX as u64 / PAGE_BYTES
            || self.directory.claims() >= WAITING_MAX
        {
            return Err(LaneError::Refused("too many pages are wanted"));
        }
        if !self.is_closing {
            self.directory
                .claim(Claimant::Host(host), pages, access, Instant::now());
        }
        Ok(())
    }

    fn give(
        &mut self,
        host: u64,
        pages: &Pages,
        keeps: bool,
        data: &[u8],
    ) -> Result<(), LaneError> {
        match self.directory.give(host, pages, keeps) {
            // The host was not told of all grants.
            _ if self.loss.is_some() => {}
            // Its guests have been recovered without them.
            None if self.is_closing => {}
            Some(Access::Read) => {}
            Some(Access::Write) if data.len() as u64 == (pages.end - pages.start) * PAGE_BYTES => {
                if let Err(error) = self.original.take_back(pages, data) {
                    self.loss = Some(format!("it cannot be written: {error}"));
                }
            }
            _ => return Err(LaneError::Refused("pages that the host did not have")),
        }
        Ok(())
    }
}
