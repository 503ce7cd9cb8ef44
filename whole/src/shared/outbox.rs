//! The sending half of a control lane. Messages that are queued while a frame is under way share the next one.

use std::collections::VecDeque;
use std::marker::PhantomData;
use std::sync::{Arc, Condvar, Mutex};

use protocol::{Kind, Sender};
use serde::Serialize;
use sys::thread::lock;

use crate::shared::{encoding, threads};

/// The size up to which a frame is filled.
const FRAME_BYTES: usize = 256 << 10;

pub(crate) trait Message: Serialize {
    /// Whether it may be [compressed with those of other frames](Sender::send_in_stream).
    fn is_of_stream(&self) -> bool;
}

/// Takes messages of type `T` without blocking.
pub(crate) struct Outbox<T> {
    queue: Mutex<Queue>,
    filled: Condvar,
    drained: Condvar,
    messages: PhantomData<fn(T)>,
}

#[derive(Default)]
struct Frame {
    messages: Vec<u8>,
    /// Whether all of them are.
    is_of_stream: bool,
}

#[derive(Default)]
struct Queue {
    frames: VecDeque<Frame>,
    /// Of those frames, and of the one that is being sent.
    bytes: usize,
    /// Whether the last frame is to be sent although it is not full.
    is_due: bool,
    is_lost: bool,
    /// Counts the lanes. The thread of an earlier one ends.
    lane: u64,
}

impl Queue {
    fn has_frame(&self) -> bool {
        self.frames.len() > usize::from(!self.is_due)
    }
}

impl<T: Message + 'static> Outbox<T> {
    /// Starts the thread that sends.
    pub(crate) fn start(sender: Sender) -> std::io::Result<Arc<Outbox<T>>> {
        let outbox = Arc::new(Outbox {
            queue: Mutex::default(),
            filled: Condvar::new(),
            drained: Condvar::new(),
            messages: PhantomData,
        });
        outbox.connect(sender).map(|()| outbox)
    }

    /// Sends further messages on another lane.
    pub(crate) fn connect(self: &Arc<Self>, sender: Sender) -> std::io::Result<()> {
        let (own, lane) = (Arc::clone(self), self.reset(false));
        threads::spawn("outbox", move || own.run(sender, lane))
    }

    /// Drops all messages until it is [connected](Self::connect) again.
    pub(crate) fn disconnect(&self) {
        self.reset(true);
    }

    fn reset(&self, is_lost: bool) -> u64 {
        let mut queue = lock(&self.queue);
        *queue = Queue {
            is_lost,
            lane: queue.lane + 1,
            ..Queue::default()
        };
        self.filled.notify_all();
        self.drained.notify_all();
        queue.lane
    }

    /// Queues a message. The lane's receiver finds out if the lane is lost.
    pub(crate) fn send(&self, message: &T) {
        self.add(message, true);
    }

    /// Queues a message that nobody waits for. It leaves with a full frame, with the next one that is
    /// [sent](Self::send), or after a [flush](Self::flush). Large frames cost less time, and compress better.
    pub(crate) fn gather(&self, message: &T) {
        self.add(message, false);
    }

    /// Has all messages sent that have been gathered.
    pub(crate) fn flush(&self) {
        let mut queue = lock(&self.queue);
        if !queue.frames.is_empty() && !std::mem::replace(&mut queue.is_due, true) {
            self.filled.notify_one();
        }
    }

    fn add(&self, message: &T, is_due: bool) {
        let mut encoded = Vec::new();
        encoding::encode(message, &mut encoded);
        let mut queue = lock(&self.queue);
        if queue.is_lost {
            return;
        }
        queue.bytes += encoded.len();
        match queue
            .frames
            .back_mut()
            .filter(|frame| frame.messages.len() + encoded.len() <= FRAME_BYTES)
        {
            Some(frame) => {
                frame.messages.append(&mut encoded);
                frame.is_of_stream &= message.is_of_stream();
            }
            None => queue.frames.push_back(Frame {
                messages: encoded,
                is_of_stream: message.is_of_stream(),
            }),
        }
        queue.is_due |= is_due;
        if queue.has_frame() {
            drop(queue);
            self.filled.notify_one();
        }
    }

    /// Returns the bytes that wait.
    pub(crate) fn queued_bytes(&self) -> usize {
        lock(&self.queue).bytes
    }

    /// Waits until at most so many `bytes` wait.
    pub(crate) fn drain_to(&self, bytes: usize) {
        if self.queued_bytes() > bytes {
            self.flush();
        }
        drop(threads::wait(&self.drained, &self.queue, |queue| {
            queue.bytes <= bytes || queue.is_lost
        }));
    }

    fn run(&self, mut sender: Sender, lane: u64) {
        loop {
            let is_due = |queue: &Queue| queue.has_frame() || queue.lane != lane;
            let mut queue = threads::wait(&self.filled, &self.queue, is_due);
            if queue.lane != lane {
                return;
            }
            let frame = queue.frames.pop_front().unwrap_or_default();
            queue.is_due &= !queue.frames.is_empty();
            drop(queue);
            sender.begin().extend_from_slice(&frame.messages);
            let sent = match frame.is_of_stream {
                true => sender.send_in_stream(Kind::Whole, 0),
                false => sender.send_packed(Kind::Whole, 0),
            };
            let mut queue = lock(&self.queue);
            if queue.lane != lane {
                return;
            }
            queue.bytes -= frame.messages.len();
            queue.is_lost = sent.is_err();
            self.drained.notify_all();
            if queue.is_lost {
                return;
            }
        }
    }
}
