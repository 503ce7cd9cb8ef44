//! Work that waits for the disk. It has the mirror in *turns*, and does its I/O between them.

use sys::thread::lock;

use super::Mirror;
use crate::shared::timed::Timed;

/// A mirror that others may use between two turns. They also send the updates that a turn has left in it.
pub(crate) trait Turns {
    fn turn<T>(&mut self, act: impl FnOnce(&mut Mirror) -> T) -> T;
}

impl Turns for &Timed<Mirror> {
    fn turn<T>(&mut self, act: impl FnOnce(&mut Mirror) -> T) -> T {
        act(&mut lock(*self))
    }
}

/// For a caller that holds the lock: nothing comes between its turns.
impl Turns for Mirror {
    fn turn<T>(&mut self, act: impl FnOnce(&mut Mirror) -> T) -> T {
        act(self)
    }
}

/// A mirror, and what happens to it before each turn.
#[cfg(test)]
pub(crate) struct Interleaved<'a, F>(pub(crate) &'a mut Mirror, pub(crate) F);

#[cfg(test)]
impl<F: FnMut(&mut Mirror)> Turns for Interleaved<'_, F> {
    fn turn<T>(&mut self, act: impl FnOnce(&mut Mirror) -> T) -> T {
        self.1(self.0);
        act(self.0)
    }
}
