//! The content that one lane has received of a file that is read ahead, and reads that it answers.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use protocol::messages::readahead::{End, Pushed};
use protocol::{Kind, LaneError, Receiver};
use syscalls::memory::GuestMemory;

use super::pattern::Pattern;
use super::streams::{Descriptors, ReadBy, Stream, Streams};

/// The host's side of [`protocol::messages::readahead`] for the thread of a lane.
#[derive(Default)]
pub(crate) struct Reader {
    reading: Option<Reading>,
    pattern: Pattern,
    /// Of the process of the lane's thread.
    descriptors: Option<Arc<Descriptors>>,
    /// Frames of [`Kind::Ahead`] on this lane.
    lane_told: Arc<AtomicU64>,
    /// Frames of [`Kind::Ahead`] on other lanes that home must have received before it executes the
    /// next call of this lane.
    ordered: u64,
    /// A stream that has ended on both sides while a call was under way on this lane. Home must be
    /// told before it is asked for another stream, but not during the call: home would read the
    /// message only after the call, and other threads of the process would wait for that.
    owed: Option<Arc<Stream>>,
    /// Time in which the present read has waited for content.
    pub(super) stalled: Duration,
}

/// A stream that home has not ended yet.
struct Reading {
    stream: Arc<Stream>,
    streams: Arc<Streams>,
    received: u64,
    end: End,
    /// Content that was moved out of the lane's buffer, and how much of it has been read.
    kept: Vec<u8>,
    kept_from: usize,
    /// Content in the payload of the lane's last frame. It follows `kept`.
    current: Range<usize>,
    /// Number of the last signal that home has sent before the content.
    signals: u64,
}

impl Drop for Reading {
    fn drop(&mut self) {
        self.streams.remove(&self.stream);
    }
}

/// A guest's read of a file that is read ahead.
pub(crate) struct Read<'a> {
    pub(crate) fd: i32,
    /// Where the guest wants the content, and how much.
    pub(crate) at: u64,
    pub(crate) bytes: u64,
    pub(crate) memory: &'a dyn GuestMemory,
    /// Waits until all signals up to this number have been sent into the body.
    pub(crate) await_signals: &'a dyn Fn(u64),
}

/// A read that was answered here at least in part.
pub(crate) enum Begun {
    /// The result.
    Done(i64),
    /// So many bytes have been read. Home has the rest.
    Part(u64),
    Lost(LaneError),
}

/// Result of one part of a read.
enum Step {
    /// So many bytes are in the guest, as many as were here or were wanted.
    Read(u64),
    /// So many bytes, and there the guest's memory ends.
    Fault(u64),
    EndOfFile,
    /// The stream is over, or is of another file.
    Nothing,
    Lost(LaneError),
}

impl Reader {
    /// Returns the number that must go home in a frame of [`Kind::After`], if one must.
    pub(crate) fn unordered(&mut self, of: &Arc<Descriptors>) -> Option<u64> {
        self.tell_owed();
        let own = self.descriptors.as_ref();
        if !own.is_some_and(|own| Arc::ptr_eq(own, of)) {
            self.descriptors = Some(Arc::clone(of));
            self.lane_told = Arc::default();
            self.ordered = 0;
        }
        let own = self.lane_told.load(Ordering::SeqCst);
        let told = of.told();
        let others = told.saturating_sub(own);
        (others > std::mem::replace(&mut self.ordered, others)).then_some(told)
    }

    /// Saves content that lies in the lane's buffer, before the buffer is reused.
    pub(crate) fn keep(&mut self, receiver: &Receiver) {
        if let Some(reading) = &mut self.reading
            && !reading.current.is_empty()
        {
            let current = std::mem::take(&mut reading.current);
            reading.compact();
            if let Some(frame) = receiver.last() {
                reading.kept.extend_from_slice(&frame.payload[current]);
            }
        }
    }

    /// Keeps content that has arrived while the lane waited for something else.
    pub(crate) fn arrived(&mut self, payload: &[u8]) -> Result<(), LaneError> {
        let content = self.accept(payload)?;
        match &mut self.reading {
            Some(reading) if !content.is_empty() => {
                reading.compact();
                reading.kept.extend_from_slice(&payload[content]);
            }
            _ => {}
        }
        Ok(())
    }

    /// Checks a frame that home has sent unasked. Returns where its content lies in `payload`:
    /// nowhere if the stream is over.
    fn accept(&mut self, payload: &[u8]) -> Result<Range<usize>, LaneError> {
        let (pushed, content) = Pushed::decode(payload)?;
        let Some(reading) = self
            .reading
            .as_mut()
            .filter(|reading| reading.stream.number == pushed.stream && reading.end == End::No)
        else {
            return Err(LaneError::Refused("a stream that was not requested"));
        };
        let start = reading.received;
        reading.received += content.len() as u64;
        let is_over = reading.stream.accept(start, reading.received)?;
        reading.end = pushed.end;
        reading.signals = reading.signals.max(pushed.signals);
        if is_over {
            if pushed.end != End::No {
                self.finish();
            }
            return Ok(0..0);
        }
        Ok(payload.len() - content.len()..payload.len())
    }

    /// Sends the message that is owed to home; no call is under way.
    fn tell_owed(&mut self) {
        if let Some(stream) = self.owed.take() {
            stream.tell();
        }
    }

    /// Ends the stream, and forgets it if home has ended it, too. No call is under way.
    fn stop(&mut self) {
        self.tell_owed();
        let Some(reading) = &mut self.reading else {
            return;
        };
        reading.stream.end();
        reading.stream.tell();
        (reading.kept, reading.kept_from, reading.current) = (Vec::new(), 0, 0..0);
        if reading.end != End::No {
            self.finish();
        }
    }

    /// Forgets a stream that has ended on both sides.
    fn finish(&mut self) {
        let Some(reading) = self.reading.take() else {
            return;
        };
        self.owed = Some(Arc::clone(&reading.stream));
        let (consumed, is_recalled) = reading.stream.outcome();
        self.pattern.learn(consumed, reading.end);
        // The file is being written, or home does not send it.
        if is_recalled || matches!(reading.end, End::Recalled | End::Refused) && consumed == 0 {
            reading.stream.leave_alone();
        }
    }

    /// The thread has ended. Returns whether home has something left to send.
    pub(crate) fn leaves(&mut self) -> bool {
        self.stop();
        self.reading.is_some()
    }

    pub(crate) fn is_reading(&self) -> bool {
        self.reading.is_some()
    }

    /// Asks home to send what follows in a file.
    pub(crate) fn start(&mut self, streams: &Arc<Streams>, fd: i32, by: ReadBy) {
        self.tell_owed();
        let Some(stream) = streams.start(fd, by) else {
            return;
        };
        self.reading = Some(Reading::of(stream, streams));
    }

    /// Frames of [`Kind::Ahead`] on this lane.
    pub(crate) fn lane_told(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.lane_told)
    }

    /// The thread has opened a file as `fd`, or set its position: earlier reads say nothing of the next.
    pub(crate) fn begins_anew(&mut self, fd: i32) {
        if self.pattern.fd == fd {
            self.pattern = Pattern::default();
        }
    }

    /// Counts a read that home has answered. Returns whether the file should be read ahead from now
    /// on.
    pub(crate) fn is_sequential(&mut self, fd: i32, is_full: bool, bytes: u64) -> bool {
        self.pattern.is_sequential(fd, is_full, bytes) && self.reading.is_none()
    }

    /// Answers a read from what is here or under way; `None`: home must.
    pub(crate) fn read(&mut self, receiver: &mut Receiver, wanted: &Read<'_>) -> Option<Begun> {
        let mut done = 0;
        let begun = loop {
            match self.step(receiver, wanted, done) {
                Step::Read(bytes) if done + bytes < wanted.bytes => done += bytes,
                Step::Read(bytes) => break Begun::Done((done + bytes) as i64),
                Step::Fault(bytes) if done + bytes > 0 => {
                    break Begun::Done((done + bytes) as i64);
                }
                Step::Fault(_) => break Begun::Done(-i64::from(libc::EFAULT)),
                Step::EndOfFile if done > 0 => break Begun::Done(done as i64),
                Step::EndOfFile | Step::Nothing if done == 0 => return None,
                Step::EndOfFile | Step::Nothing => return Some(Begun::Part(done)),
                Step::Lost(error) => return Some(Begun::Lost(error)),
            }
        };
        if let Some(reading) = &self.reading {
            reading.streams.tell_read(&reading.stream);
        }
        Some(begun)
    }

    /// Copies the next part of a read of which `done` bytes are in the guest; waits if it is under
    /// way.
    fn step(&mut self, receiver: &mut Receiver, wanted: &Read<'_>, done: u64) -> Step {
        loop {
            let reading = self.reading.as_mut();
            let Some(reading) = reading.filter(|reading| reading.stream.fd == wanted.fd) else {
                return Step::Nothing;
            };
            let kept = reading.kept.get(reading.kept_from..).unwrap_or(&[]);
            let is_kept = !kept.is_empty();
            let here = if is_kept {
                kept
            } else {
                let payload = receiver.last().map_or(&[][..], |frame| frame.payload);
                payload.get(reading.current.clone()).unwrap_or(&[])
            };
            if here.is_empty() {
                let end = reading.end;
                if end != End::No {
                    self.stop();
                    return match end {
                        End::OfFile => Step::EndOfFile,
                        _ => Step::Nothing,
                    };
                }
                // Tell home before waiting: it sends only as much as there is room for.
                reading.stream.tell();
                if let Err(error) = self.receive(receiver) {
                    return Step::Lost(error);
                }
                continue;
            }
            (wanted.await_signals)(reading.signals);
            let bytes = here.len().min((wanted.bytes - done) as usize);
            let copy = || wanted.memory.write_some(wanted.at + done, &here[..bytes]);
            let Some(wrote) = reading.stream.read(copy) else {
                self.stop();
                return Step::Nothing;
            };
            if is_kept {
                reading.kept_from += wrote;
            } else {
                reading.current.start += wrote;
            }
            return if wrote < bytes {
                Step::Fault(wrote as u64)
            } else {
                Step::Read(wrote as u64)
            };
        }
    }

    /// Waits for more of the stream, which stays in the lane's buffer.
    fn receive(&mut self, receiver: &mut Receiver) -> Result<(), LaneError> {
        let began = Instant::now();
        let frame = receiver.recv()?;
        self.stalled += began.elapsed();
        if frame.kind != Kind::Pushed {
            return Err(LaneError::Refused("an answer to no request"));
        }
        let content = self.accept(frame.payload)?;
        if let Some(reading) = &mut self.reading {
            reading.compact();
            reading.current = content;
        }
        Ok(())
    }
}

impl Reading {
    fn of(stream: Arc<Stream>, streams: &Arc<Streams>) -> Reading {
        Reading {
            stream,
            streams: Arc::clone(streams),
            received: 0,
            end: End::No,
            kept: Vec::new(),
            kept_from: 0,
            current: 0..0,
            signals: 0,
        }
    }

    /// Drops content that has been read from `kept`, once that is cheaper than reading it was.
    fn compact(&mut self) {
        if self.kept_from >= self.kept.len() / 2 {
            self.kept.drain(..self.kept_from);
            self.kept_from = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test ends at the first failure")]

    use protocol::Lane;
    use protocol::messages::readahead::Ahead;
    use sys::thread::Ranked;

    use super::*;
    use crate::forwarding::client::tests::ends;
    use crate::lock_order::SENDER;

    const NUMBER: u64 = 7;

    /// A reader of one stream, of which home may send `limit` bytes, and home's end of its lane.
    fn reader(limit: u64) -> (Reader, Arc<Streams>, Lane) {
        let (own, home) = ends();
        let (sender, _) = own.split().unwrap();
        let by = ReadBy {
            pid: 1,
            tid: 1,
            descriptors: Arc::default(),
            sender: Arc::new(Ranked::new(&SENDER, sender)),
            lane_told: Arc::default(),
        };
        let stream = Stream::new(NUMBER, 3, by, limit);
        let streams = Streams::new(true);
        streams.add(&stream);
        let reader = Reader {
            reading: Some(Reading::of(stream, &streams)),
            ..Reader::default()
        };
        (reader, streams, home)
    }

    fn pushed(stream: u64, end: End, bytes: usize) -> Vec<u8> {
        let mut front = [0; Pushed::BYTES];
        let signals = 0;
        Pushed {
            stream,
            signals,
            end,
        }
        .encode(&mut front);
        let mut payload = front.to_vec();
        payload.resize(Pushed::BYTES + bytes, 1);
        payload
    }

    #[test]
    fn content_that_was_not_asked_for_is_refused() {
        let (mut reader, _, _home) = reader(100);
        assert!(reader.arrived(&pushed(NUMBER + 1, End::No, 1)).is_err());
        reader.arrived(&pushed(NUMBER, End::No, 60)).unwrap();
        assert!(reader.arrived(&pushed(NUMBER, End::No, 41)).is_err());
        assert!(reader.arrived(&[1, 2, 3]).is_err());
    }

    #[test]
    fn nothing_comes_after_the_end() {
        let (mut reader, _, _home) = reader(100);
        reader.arrived(&pushed(NUMBER, End::OfFile, 60)).unwrap();
        assert_eq!(reader.reading.as_ref().unwrap().kept.len(), 60);
        assert!(reader.arrived(&pushed(NUMBER, End::No, 1)).is_err());
    }

    #[test]
    fn recalled_content_is_forgotten() {
        let (mut reader, streams, mut home) = reader(100);
        reader.arrived(&pushed(NUMBER, End::No, 60)).unwrap();
        streams.recall(NUMBER);
        streams.recall(NUMBER + 1);
        reader.arrived(&pushed(NUMBER, End::No, 40)).unwrap();
        assert!(reader.leaves());
        let said = Ahead::decode(home.recv().unwrap().payload).unwrap();
        assert!(said.stop && said.consumed == 0);
        reader.arrived(&pushed(NUMBER, End::Refused, 0)).unwrap();
        assert!(!reader.leaves());
        assert!(!streams.knows(NUMBER));
    }
}
