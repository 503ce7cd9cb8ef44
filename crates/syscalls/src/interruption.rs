//! Vocabulary for calls that cannot simply be made again after an interruption: they would wait anew, or have
//! done a part of their work. The tracers derive the rest of such a call from this column of the table.

/// Where a call has its timeout: the index of the argument, by its form.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// Milliseconds in the argument.
    Milliseconds(u8),
    /// Address of a `struct timespec`.
    Timespec(u8),
    /// As `Timespec`, but the kernel writes back the time that is left.
    TimespecInPlace(u8),
    /// Address of a `struct timeval`, written back as well.
    TimevalInPlace(u8),
    /// Address of a `struct io_uring_getevents_arg`, which points at a `struct timespec`.
    Ring(u8),
    /// A point in time: the call can be made again as it is.
    Deadline,
}

/// How a call describes the data of which an interruption may leave a part undone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Partial {
    /// An address in this argument, and a length in the next.
    Buffer(u8),
    /// An array of `struct iovec`, or a `struct msghdr` with one.
    Vectors,
    /// As `Buffer(1)`; only a read of a device that generates its data is cut short.
    DeviceBuffer,
    /// As `Vectors`, for such a read.
    DeviceVectors,
    /// An array of `struct mmsghdr`.
    Messages,
    /// Bytes that the kernel copies between descriptors, advancing the positions itself.
    Copy {
        /// Argument with the descriptor that is written.
        output: u8,
        /// Argument with the number of bytes.
        count: u8,
    },
    /// Events of io_getevents(2), which waits for a minimum of them.
    Events,
    /// The call transfers data, but once it has begun to, only a fatal signal ends it.
    Never,
}

/// What an interruption means for a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Interruption {
    /// The timeout among its arguments.
    pub timeout: Option<Wait>,
    /// Argument that may be a socket whose `SO_RCVTIMEO` ends the wait, socket(7).
    pub receives: Option<u8>,
    /// Likewise for `SO_SNDTIMEO`.
    pub sends: Option<u8>,
    /// Its data, if it returns how much it has transferred.
    pub partial: Option<Partial>,
}

impl Interruption {
    /// A call that has done nothing when it is interrupted, and has no timeout.
    pub const NONE: Interruption = Interruption {
        timeout: None,
        receives: None,
        sends: None,
        partial: None,
    };

    /// The column of call `nr`.
    pub fn of(nr: u32) -> Interruption {
        crate::row(nr).map_or(Interruption::NONE, |row| row.interruption)
    }

    /// Names of the properties that the call has, for the coverage page and for tests.
    pub fn properties(&self) -> impl Iterator<Item = &'static str> + use<> {
        let all = [
            (self.timeout.is_some(), "timeout"),
            (self.receives.is_some(), "SO_RCVTIMEO"),
            (self.sends.is_some(), "SO_SNDTIMEO"),
            (self.partial.is_some(), "count"),
        ];
        all.into_iter()
            .filter_map(|(has, name)| has.then_some(name))
    }
}
