//! Small writes in quick succession return before home has made them, as far as home has said that their pipe
//! or terminal has room.
//!
//! Nobody can learn that they have returned before they are made: the process has one thread and no shared memory,
//! and any other call of it, and its end, wait for them.

use std::sync::Arc;
use std::time::{Duration, Instant};

use sys::thread::lock;
use syscalls::GuestMemory;

use crate::files::debt::Writes;
use crate::forwarding::prefetch::{Step, lifetime};
use crate::forwarding::remote_call::Worker;
use crate::forwarding::round_trip;
use crate::guest::Thread;

/// Longest write that is deferred.
pub(super) const SMALL_BYTES: usize = 1024;
/// Most bytes that are deferred before home is asked again. They fit into the buffers of a connection.
const ROOM_BYTES_MAX: usize = 16 << 10;
/// Writes in a row after which home is asked for room; it is asked half as often after each refusal.
const WRITES_MIN: u32 = 16;
const WRITES_MAX: u32 = 4096;
/// Longest time from the end of one of those writes to the next, besides the RTT: a program that writes less often gains nothing.
const PAUSE_MAX: Duration = Duration::from_millis(5);

/// Small writes of a thread to one descriptor, with no other call in between.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Burst {
    pub(super) fd: i32,
    /// When the last one has returned.
    pub(super) last: Instant,
    /// Writes that home has made, and how many it makes before it is asked for room.
    count: u32,
    count_min: u32,
    room: Option<Room>,
}

#[derive(Debug, Clone, Copy)]
struct Room {
    bytes: usize,
    since: Instant,
    step: Step,
}

impl Burst {
    /// Takes up to `bytes_max` of the room, for writes that the guest answers itself while its process is at `step`.
    pub(crate) fn take_room(&mut self, bytes_max: usize, step: Step) -> Option<Writes> {
        let room = self.room.as_mut().filter(|room| room.step == step)?;
        let bytes = room.bytes.min(bytes_max);
        room.bytes -= bytes;
        Some(Writes { fd: self.fd, bytes })
    }

    /// Whether home may not have made some of the writes yet.
    pub(crate) fn is_ahead(&self) -> bool {
        self.room.is_some()
    }
}

impl Worker {
    /// Answers a write that can be deferred. Before any other call waits for the deferred ones.
    pub(super) fn write_behind(&self, thread: &Thread, nr: u32, args: &[u64; 6]) -> Option<i64> {
        let (fd, bytes) = (args[0] as i32, args[2] as usize);
        let writes = i64::from(nr) == libc::SYS_write;
        let is_small =
            writes && (1..=SMALL_BYTES).contains(&bytes) && self.supervisor.writes_behind;
        let mut burst = lock(&thread.state).burst;
        let ended = burst.take_if(|burst| {
            !is_small || burst.fd != fd || burst.last.elapsed() > PAUSE_MAX + round_trip::time()
        });
        if ended.is_some() {
            self.end_burst(thread);
        }
        is_small.then_some(())?;
        let last = Instant::now();
        let mut burst = Burst {
            last,
            ..burst.unwrap_or(Burst {
                fd,
                last,
                count: 0,
                count_min: WRITES_MIN,
                room: None,
            })
        };
        let result = self.defer(thread, &mut burst, args[1], bytes);
        lock(&thread.state).burst = Some(burst);
        result
    }

    /// Waits until home has made the thread's deferred writes.
    pub(super) fn end_burst(&self, thread: &Thread) {
        if lock(&thread.state)
            .burst
            .is_some_and(|burst| burst.is_ahead())
        {
            self.ask_for_room(thread, -1);
        }
        lock(&thread.state).burst = None;
    }

    fn defer(&self, thread: &Thread, burst: &mut Burst, at: u64, bytes: usize) -> Option<i64> {
        if burst.is_ahead() && self.supervisor.shares_memory(thread) {
            // Another process has begun to access its memory.
            burst.room = None;
        }
        let (step, now) = (thread.process.step(), burst.last);
        if !burst.room.is_some_and(|room| {
            room.bytes >= bytes && room.step == step && now - room.since < lifetime()
        }) {
            burst.count += 1;
            (burst.count > burst.count_min).then_some(())?;
            let room = (burst.is_ahead() || self.is_unseen(thread))
                .then(|| self.ask_for_room(thread, burst.fd))
                .filter(|room| *room >= SMALL_BYTES);
            burst.room = room.map(|bytes| Room {
                bytes,
                since: Instant::now(),
                step,
            });
            (burst.count, burst.count_min) = match room {
                Some(_) => (WRITES_MIN, WRITES_MIN),
                None => (0, (burst.count_min * 2).min(WRITES_MAX)),
            };
        }
        let (room, mut data) = (burst.room.as_mut()?, [0; SMALL_BYTES]);
        thread.memory().read(at, &mut data[..bytes]).ok()?;
        let link = lock(&thread.link);
        let debt = &link.as_ref()?.opened.debt;
        debt.write(burst.fd, &data[..bytes]);
        self.supervisor.streams.owes(debt);
        room.bytes -= bytes;
        Some(bytes as i64)
    }

    /// Whether only its calls show how far the thread has got.
    fn is_unseen(&self, thread: &Thread) -> bool {
        // A child of vfork has the memory of its parent.
        self.supervisor.is_alone(thread) && Arc::strong_count(&thread.process.memory_shared) == 1
    }

    /// Returns how many bytes `fd` takes, when home has made all earlier writes.
    fn ask_for_room(&self, thread: &Thread, fd: i32) -> usize {
        let mut link = lock(&thread.link);
        // The thread's next call reports a lost connection.
        let Some(Ok(answer)) = link.as_mut().map(|link| link.room(fd)) else {
            return 0;
        };
        thread.process.heed(answer.signals);
        usize::try_from(answer.result).map_or(0, |bytes| bytes.min(ROOM_BYTES_MAX))
    }
}
