//! The host's end of a lane: requests and their answers.

use std::fs::File;
use std::io::Write;
use std::sync::Arc;

use image::Image;
use image::postcopy::source::Source;
use image::process_state::clocks::Clocks;
use image::process_state::mapped_files::{FileIdentity, LocalFiles, Mappable};
use image::schema::IMAGE_BYTES_MAX;
use protocol::messages::file_parts::{PART_BYTES_MAX, Part};
use protocol::messages::path_cache::View;
use protocol::messages::small_files::{Front, Look, Plain};
use protocol::{
    DESCRIBES_APART, DESCRIBES_SEGMENT, Frame, Kind, Lane, LaneError, Receiver, Sender,
};
use sys::patience::{Patience, UNDER_WAY};
use sys::thread::{Ranked, lock};
use syscalls::CALL_BYTES_MAX;
use syscalls::marshal::Marshalled;

use crate::files::absent::Absent;
use crate::files::path_cache::PathCache;
use crate::files::readahead::reader::Reader;
use crate::files::readahead::streams::Descriptors;
use crate::files::shared_objects::SharedObjects;
use crate::files::small_files::Opened;
use crate::forwarding::latency::Stopwatch;
use crate::forwarding::prefetch::{Foretold, Guess, Last, Step};
use crate::forwarding::round_trip;
use crate::lock_order::SENDER;
use crate::migration::home_clocks::RoundTrip;

/// Most bytes for which memory is reserved before they arrive.
const RESERVED_BYTES_MAX: u64 = 1 << 30;
/// Parts of a file that are requested before they are needed. That is more than TCP's window, which therefore sets the pace,
/// and the requests fit the smallest socket buffer.
const PARTS_AHEAD: u64 = 32;
/// Bytes of an image in one frame.
const PART_BYTES: usize = 512 * 1024;

/// One lane.
pub(crate) struct Link {
    /// Also used by other threads, which tell home what the guest has read of files that are read
    /// ahead.
    pub(crate) sender: Arc<Ranked<Sender>>,
    pub(crate) receiver: Receiver,
    request: u64,
    patience: Patience,
    /// Content of files that are read ahead.
    pub(crate) reader: Reader,
    /// The last call.
    pub(crate) last: Last,
    /// Answers that came in advance with the answer to the last request.
    pub(crate) foretold: Foretold,
    /// Files that the thread has opened for reading, and what home has not been told about them.
    pub(crate) opened: Opened,
    objects: Arc<SharedObjects>,
    paths: Arc<PathCache>,
    /// After how many messages about shared objects the next frame follows, as home knows.
    objects_told: u64,
    /// Descriptors that the thread's process does not have.
    pub(crate) absent: Absent,
    /// Times the waits for home.
    pub(crate) stopwatch: Stopwatch,
}

/// Answer to a call.
pub(crate) struct Answer<'a> {
    /// The result, or one of the marks below -4095.
    pub(crate) result: i64,
    /// Number of the last signal sent to the process before the result, and flags:
    /// [`heed`](crate::guest::Process::heed).
    pub(crate) signals: u64,
    /// Data that the call has written.
    pub(crate) data: &'a [u8],
}

/// The process has executed another program, whose image follows.
pub(crate) const EXECUTED: i64 = i64::MIN + 1;
/// The deputy's thread is gone.
pub(crate) const GONE: i64 = i64::MIN + 2;
/// The process has executed another program, which runs at home.
pub(crate) const STAYS: i64 = i64::MIN + 3;
/// The deputy did not execute the vfork: the process repeats it at home if it can migrate there.
pub(crate) const VFORKS_AT_HOME: i64 = i64::MIN + 4;

/// Splits an answer into the result, the number of the last signal, and the rest.
fn result_of(payload: &[u8]) -> Result<(i64, u64, &[u8]), LaneError> {
    let (result, rest) = payload
        .split_first_chunk::<8>()
        .ok_or(LaneError::Refused("no result"))?;
    let (signals, rest) = rest
        .split_first_chunk::<8>()
        .ok_or(LaneError::Refused("no signal count"))?;
    Ok((
        i64::from_le_bytes(*result),
        u64::from_le_bytes(*signals),
        rest,
    ))
}

impl Link {
    /// Wraps the host's end of a lane that is bound to no thread yet.
    pub(crate) fn over(
        lane: Lane,
        objects: &Arc<SharedObjects>,
        paths: &Arc<PathCache>,
    ) -> Result<Link, LaneError> {
        let (sender, receiver) = lane.split()?;
        round_trip::measure(sender.stream());
        let sender = Arc::new(Ranked::new(&SENDER, sender));
        Ok(Link {
            opened: Opened::new(&sender),
            sender,
            receiver,
            request: 0,
            patience: Patience::new(UNDER_WAY),
            reader: Reader::default(),
            last: Last::default(),
            foretold: Foretold::default(),
            objects: Arc::clone(objects),
            objects_told: 0,
            paths: Arc::clone(paths),
            absent: Absent::default(),
            stopwatch: Stopwatch::default(),
        })
    }

    /// Binds the lane to thread `tid`, whose calls it carries from now on.
    pub(crate) fn bind(&mut self, tid: i32) -> Result<(), LaneError> {
        self.opened.leave();
        self.absent = Absent::default();
        let mut sender = lock(&self.sender);
        sender.begin().extend_from_slice(&tid.to_le_bytes());
        sender.send(Kind::Bind, 0)
    }

    /// Asks home for the time of its clocks.
    pub(crate) fn clocks(&mut self) -> Result<RoundTrip, LaneError> {
        self.begin_request();
        let sent = Clocks::now();
        let mut sender = lock(&self.sender);
        sender.begin();
        sender.send(Kind::Clocks, self.request)?;
        drop(sender);
        let request = self.request;
        self.patience.watch(|| self.receiver.is_ready());
        let frame = self.receive()?;
        let received = Clocks::now();
        match <[u8; 16]>::try_from(frame.payload) {
            Ok(home) if frame.kind == Kind::Clocks && frame.request == request => Ok(RoundTrip {
                sent,
                home: Clocks::from_bytes(home),
                received,
            }),
            _ => Err(LaneError::Refused("no clocks")),
        }
    }

    /// Asks how the thread sees files.
    pub(crate) fn view(&mut self) -> Result<View, LaneError> {
        protocol::messages::control::decode(self.ask(Kind::View, &[])?.data)
    }

    /// Asks how many bytes descriptor `fd` takes without waiting.
    pub(crate) fn room(&mut self, fd: i32) -> Result<Answer<'_>, LaneError> {
        self.ask(Kind::Room, &fd.to_le_bytes())
    }

    /// Waits until home has done what the first `count` messages of the debt of thread `tid` say.
    pub(crate) fn await_settled(&mut self, tid: i32, count: u64) -> Result<(), LaneError> {
        let payload = [tid as u64, count].map(u64::to_le_bytes);
        self.ask(Kind::Settled, payload.as_flattened()).map(drop)
    }

    fn ask(&mut self, kind: Kind, payload: &[u8]) -> Result<Answer<'_>, LaneError> {
        self.begin_request();
        let mut sender = lock(&self.sender);
        sender.begin().extend_from_slice(payload);
        sender.send(kind, self.request)?;
        drop(sender);
        self.receive_answer()
    }

    /// Has home read all messages about the process's files on other lanes before the next one on
    /// this lane.
    pub(crate) fn put_in_order(&mut self, of: &Arc<Descriptors>) -> Result<(), LaneError> {
        let Some(count) = self.reader.unordered(of) else {
            return Ok(());
        };
        let mut sender = lock(&self.sender);
        sender.begin().extend_from_slice(&count.to_le_bytes());
        sender.queue(Kind::After, 0)
    }

    /// Has home receive `told` messages about shared objects before the next frame on this lane.
    pub(crate) fn put_after_changes(&mut self, told: u64) -> Result<(), LaneError> {
        if told == std::mem::replace(&mut self.objects_told, told) {
            return Ok(());
        }
        let mut sender = lock(&self.sender);
        sender.begin().extend_from_slice(&told.to_le_bytes());
        sender.queue(Kind::Objects, 0)
    }

    /// Waits for the next frame that is not content of a file that is read ahead.
    fn receive(&mut self) -> Result<Frame<'_>, LaneError> {
        loop {
            self.reader.keep(&self.receiver);
            let frame = self.receiver.recv()?;
            match frame.kind {
                Kind::Pushed => self.reader.arrived(frame.payload)?,
                Kind::Objects => {
                    let count = frame.payload.first_chunk::<8>();
                    let count = count.ok_or(LaneError::Refused("no count of changes"))?;
                    self.objects.await_changes(u64::from_le_bytes(*count));
                }
                Kind::Generation => {
                    let generation = frame
                        .payload
                        .first_chunk()
                        .ok_or(LaneError::Refused("no generation"))?;
                    self.paths.advance(u64::from_le_bytes(*generation));
                }
                _ => break,
            }
        }
        self.stopwatch.answered();
        self.receiver.last().ok_or(LaneError::Closed)
    }

    /// Reads content that home still sends unasked, to its end.
    pub(crate) fn drain(&mut self) -> Result<(), LaneError> {
        while self.reader.leaves() {
            let frame = self.receiver.recv()?;
            if frame.kind != Kind::Pushed {
                return Err(LaneError::Refused("an answer to no request"));
            }
            self.reader.arrived(frame.payload)?;
        }
        Ok(())
    }

    /// The number that the next request will have.
    pub(crate) fn next_request(&self) -> u64 {
        self.request + 1
    }

    /// Begins a request: discards answers that came in advance with the last one, and first tells
    /// home what it is owed.
    fn begin_request(&mut self) {
        self.stopwatch.asks(&self.sender);
        self.opened.debt.pay_with_request();
        self.request += 1;
        self.foretold.clear();
        self.opened.forget_content();
    }

    /// Sends a short call together with predicted ones. `look`: how much home is to tell of its file.
    pub(crate) fn send_guessing(
        &mut self,
        call: &Marshalled,
        guesses: &[Arc<Guess>],
        look: Look,
        is_only_thread: bool,
    ) -> Result<(), LaneError> {
        // Another thread may wait for the close, and must not wait for the call that takes it along.
        let front = Front {
            closes: is_only_thread
                .then(|| self.opened.debt.take_closed())
                .flatten(),
            look,
        };
        self.begin_request();
        let mut sender = lock(&self.sender);
        let out = sender.begin();
        front.encode(out);
        protocol::messages::prefetch::push_data(out, |out| call.encode(out));
        for guess in guesses {
            protocol::messages::prefetch::push(guess.bytes(), out);
        }
        sender.send(Kind::Calls, self.request)
    }

    /// Waits for the answer to that call, and keeps those to the predicted calls for a process that
    /// is at `step`.
    pub(crate) fn receive_answers(
        &mut self,
        guesses: &[Arc<Guess>],
        look: Look,
        step: Step,
    ) -> Result<Answer<'_>, LaneError> {
        let request = self.request;
        self.patience.watch(|| self.receiver.is_ready());
        let kind = self.receive()?.kind;
        let frame = self.receiver.last().ok_or(LaneError::Closed)?;
        let (result, signals, rest) = result_of(frame.payload)?;
        if kind == Kind::Result {
            return self.answer();
        }
        if kind != Kind::Results || frame.request != request {
            return Err(LaneError::Refused("an answer to another request"));
        }
        let (data, rest) = protocol::messages::prefetch::piece(rest, CALL_BYTES_MAX)?;
        let (plain, rest) = Plain::decode(rest)?;
        if result >= 0 {
            self.opened.learn(look, result, plain, step);
        }
        self.foretold.keep(guesses, rest, step)?;
        Ok(Answer {
            result,
            signals,
            data,
        })
    }

    /// Sends a call without waiting for its answer; in parts if it may be longer than a frame.
    pub(crate) fn send_call(&mut self, kind: Kind, call: &Marshalled) -> Result<(), LaneError> {
        self.begin_request();
        let mut sender = lock(&self.sender);
        if !call.wants_own_mapping() {
            call.encode(sender.begin());
            return sender.send(kind, self.request);
        }
        let mut encoded = Vec::new();
        call.encode(&mut encoded);
        let mut rest = encoded.as_slice();
        while let Some((part, after)) = rest.split_at_checked(CALL_BYTES_MAX) {
            sender.begin().extend_from_slice(part);
            sender.send(Kind::Part, self.request)?;
            rest = after;
        }
        sender.begin().extend_from_slice(rest);
        sender.send(kind, self.request)
    }

    /// Waits for the answer to the last call; polls at first if that has been worth it lately.
    pub(crate) fn receive_answer(&mut self) -> Result<Answer<'_>, LaneError> {
        self.patience.watch(|| self.receiver.is_ready());
        self.receive()?;
        self.answer()
    }

    /// The answer that has arrived.
    fn answer(&self) -> Result<Answer<'_>, LaneError> {
        let frame = self.receiver.last().ok_or(LaneError::Closed)?;
        if frame.kind != Kind::Result || frame.request != self.request {
            return Err(LaneError::Refused("an answer to another request"));
        }
        let (result, signals, data) = result_of(frame.payload)?;
        Ok(Answer {
            result,
            signals,
            data,
        })
    }

    /// Asks for the image of the bound process. `later`: pages may follow when the process runs already.
    pub(crate) fn ask_for_image(&mut self, later: bool) -> Result<(), LaneError> {
        self.begin_request();
        let mut sender = lock(&self.sender);
        sender.begin().push(u8::from(later));
        sender.send(Kind::FetchImage, self.request)
    }

    /// Receives the number of the last signal that home has sent for the bound process and the set of its first free
    /// descriptors, its image, and the contents of its pages.
    pub(crate) fn receive_image(&mut self) -> Result<([u64; 3], Image, Vec<u8>), LaneError> {
        self.absent = Absent::default();
        // execve may have closed any of them.
        self.opened.leave();
        let front = self.receive_numbers()?;
        let encoded = self.receive_parts(IMAGE_BYTES_MAX as u64)?;
        let image = Image::decode(&encoded).map_err(|_| LaneError::Refused("a malformed image"))?;
        let pages = self.receive_parts(image.page_bytes())?;
        Ok((front, image, pages))
    }

    /// Receives numbers that are part of an image.
    fn receive_numbers<const N: usize>(&mut self) -> Result<[u64; N], LaneError> {
        let frame = self.receive()?;
        let numbers = frame
            .payload
            .as_chunks()
            .0
            .first_chunk()
            .filter(|_| frame.kind == Kind::ImagePart);
        Ok(numbers
            .ok_or(LaneError::Refused("no image to fetch"))?
            .map(u64::from_le_bytes))
    }

    /// Receives a length, then that many bytes in parts.
    fn receive_parts(&mut self, bytes_max: u64) -> Result<Vec<u8>, LaneError> {
        let [length] = self.receive_numbers()?;
        if length > bytes_max {
            return Err(LaneError::Refused("an image larger than allowed"));
        }
        // Reserves only address space until it is filled.
        let mut bytes = Vec::with_capacity(length.min(RESERVED_BYTES_MAX) as usize);
        while (bytes.len() as u64) < length {
            let frame = self.receive()?;
            if frame.kind != Kind::ImagePart || frame.payload.is_empty() {
                return Err(LaneError::Refused("an incomplete image"));
            }
            bytes.extend_from_slice(frame.payload);
        }
        Ok(bytes)
    }

    /// Sends home the image of the bound process, with the pages of its stopped body `outer`, and
    /// waits for the answer: the reason if the process does not resume at home. `seen`: the time that
    /// the process has seen.
    pub(crate) fn send_home(
        &mut self,
        image: &Image,
        outer: i32,
        seen: Clocks,
    ) -> Result<Result<(), String>, LaneError> {
        let encoded = match image.encode() {
            Ok(encoded) => encoded,
            Err(error) => return Ok(Err(error.to_string())),
        };
        self.begin_request();
        let request = self.request;
        let lengths = [encoded.len() as u64, image.page_bytes()].map(u64::to_le_bytes);
        let mut sender = lock(&self.sender);
        let out = sender.begin();
        out.extend_from_slice(lengths.as_flattened());
        out.extend_from_slice(&seen.to_bytes());
        sender.send_packed(Kind::Return, request)?;
        for part in encoded.chunks(PART_BYTES) {
            sender.begin().extend_from_slice(part);
            sender.send_packed(Kind::Return, request)?;
        }
        let mut source = Source::new(outer, &image.pages);
        let io = |source| LaneError::Io {
            doing: "read the pages of a process",
            source,
        };
        while source.contents(sender.begin()).map_err(io)? {
            sender.send_packed(Kind::Return, request)?;
        }
        drop(sender);
        let frame = self.receive()?;
        if frame.kind != Kind::Returned || frame.request != request {
            return Err(LaneError::Refused("no answer to an image"));
        }
        match String::from_utf8_lossy(frame.payload).into_owned() {
            why if why.is_empty() => Ok(Ok(())),
            why => Ok(Err(why)),
        }
    }

    /// Fetches descriptions of the files of a process that is about to arrive, under the number
    /// that home has given them.
    pub(crate) fn files_ahead(&mut self, number: u64) -> Result<Vec<FileIdentity>, LaneError> {
        self.begin_request();
        let mut sender = lock(&self.sender);
        sender.begin().extend_from_slice(&number.to_le_bytes());
        sender.send(Kind::Files, self.request)?;
        drop(sender);
        let (mut files, mut left_bytes) = (Vec::new(), IMAGE_BYTES_MAX);
        loop {
            let frame = self.receive()?;
            // Same limit as for files that come with the image.
            let left = left_bytes.checked_sub(frame.payload.len());
            let Some(left) = left.filter(|_| frame.kind == Kind::FileDescribed) else {
                return Err(LaneError::Refused("no list of files"));
            };
            left_bytes = left;
            if frame.payload.is_empty() {
                return Ok(files);
            }
            files.push(protocol::messages::control::decode(frame.payload)?);
        }
    }

    /// Asks home what a mapping of descriptor `fd` with protection `prot` becomes; returns the
    /// errno of one that fails. `anyway`: the process cannot migrate home for it. `is_apart`: it can map
    /// paged objects.
    pub(crate) fn describe(
        &mut self,
        fd: i32,
        shared: bool,
        prot: i32,
        anyway: bool,
        is_apart: bool,
    ) -> Result<Result<Mappable, i32>, LaneError> {
        let has = |access| u8::from(prot & access != 0);
        let (written, executed) = (has(libc::PROT_WRITE), has(libc::PROT_EXEC));
        let flags = u8::from(shared) | written << 1 | u8::from(anyway) << 2 | executed << 3;
        self.ask_how_to_map(fd, flags, is_apart)
    }

    /// As [`describe`](Self::describe), for System V segment `id`.
    pub(crate) fn describe_segment(
        &mut self,
        id: i32,
        is_read_only: bool,
        is_apart: bool,
    ) -> Result<Result<Mappable, i32>, LaneError> {
        self.ask_how_to_map(
            id,
            DESCRIBES_SEGMENT | u8::from(!is_read_only) << 1,
            is_apart,
        )
    }

    fn ask_how_to_map(
        &mut self,
        number: i32,
        flags: u8,
        is_apart: bool,
    ) -> Result<Result<Mappable, i32>, LaneError> {
        self.begin_request();
        let mut sender = lock(&self.sender);
        let out = sender.begin();
        out.extend_from_slice(&number.to_le_bytes());
        out.push(flags | if is_apart { DESCRIBES_APART } else { 0 });
        sender.send(Kind::DescribeFile, self.request)?;
        drop(sender);
        let frame = self.receive()?;
        let (errno, rest) = frame
            .payload
            .split_first_chunk::<4>()
            .ok_or(LaneError::Refused("no errno"))?;
        match i32::from_le_bytes(*errno) {
            0 => Ok(Ok(protocol::messages::control::decode(rest)?)),
            errno => Ok(Err(errno)),
        }
    }

    /// Fetches a copy of the file `wanted`, and adds it to `files`.
    pub(crate) fn copy_file(
        &mut self,
        files: &LocalFiles,
        wanted: &FileIdentity,
    ) -> Result<Arc<File>, LaneError> {
        let io = |source| LaneError::Io {
            doing: "copy a file from home",
            source,
        };
        let mut copy = sys::memfd::create(c"homenode-file").map_err(io)?;
        let (mut offset, mut asked, mut written) = (0u64, 0u64, Ok(()));
        while offset < wanted.bytes {
            while asked
                < wanted
                    .bytes
                    .min(offset + PARTS_AHEAD * u64::from(PART_BYTES_MAX))
            {
                self.begin_request();
                let mut sender = lock(&self.sender);
                let part = Part {
                    digest: wanted.digest,
                    offset: asked,
                    bytes: PART_BYTES_MAX,
                };
                part.encode(sender.begin());
                sender.send(Kind::FetchFile, self.request)?;
                asked += u64::from(PART_BYTES_MAX);
            }
            let frame = self.receive()?;
            if frame.kind != Kind::FilePart {
                return Err(LaneError::Refused("an incomplete file"));
            }
            // Read all answers even after a failure: the lane serves further calls. `adopt` notices a short part.
            written = written.and_then(|()| copy.write_all(frame.payload));
            offset += u64::from(PART_BYTES_MAX);
        }
        written.map_err(io)?;
        files.adopt(wanted, copy).map_err(io)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    #![allow(clippy::unwrap_used, reason = "a test ends at the first failure")]

    use std::net::TcpListener;

    use protocol::{Lane, Secret};

    /// Both ends of a lane: the host's and home's.
    pub(crate) fn ends() -> (Lane, Lane) {
        let secret = Secret::random().unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let home = std::thread::spawn({
            let secret = secret.clone();
            move || Lane::accept(listener.accept().unwrap().0, &secret).unwrap()
        });
        let own = Lane::connect(address, &secret).unwrap();
        (own, home.join().unwrap())
    }
}
