//! A jobserver of GNU make whose number of tokens can change: a pipe with a byte for each further process that may start.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, AsRawFd, RawFd};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::sync::{Arc, Condvar, Mutex, PoisonError};

use nix::poll::{PollFd, PollFlags, poll};
use sys::thread::{SMALL_STACK_BYTES, lock};

/// Longest wait for a token before it is checked whether one is still to be withdrawn.
const WAIT_MS: u16 = 1000;

pub(super) struct Jobserver {
    /// The numbers of the pipe's ends in the job.
    ends: [RawFd; 2],
    pool: Arc<Pool>,
}

struct Pool {
    /// An open file of our own, which does not block.
    pipe: File,
    tokens: Mutex<Tokens>,
    shrunk: Condvar,
}

#[derive(Default)]
struct Tokens {
    /// Those in the pipe and in the hands of programs.
    issued: usize,
    wanted: usize,
}

impl Jobserver {
    /// Serves the empty pipe with these `ends` in process `pid`.
    pub(super) fn new(pid: i32, ends: [RawFd; 2]) -> io::Result<Jobserver> {
        let theirs = sys::pidfd::getfd(sys::pidfd::open(pid)?.as_fd(), ends[0])?;
        let link = format!("/proc/self/fd/{}", theirs.as_raw_fd());
        let pipe = File::options()
            .read(true)
            .write(true)
            .custom_flags(libc::O_NONBLOCK)
            .open(link)?;
        let pool = Arc::new(Pool {
            pipe,
            tokens: Mutex::default(),
            shrunk: Condvar::new(),
        });
        let own = Arc::clone(&pool);
        sys::thread::spawn("tokens", SMALL_STACK_BYTES, move || own.keep_withdrawing())?;
        Ok(Jobserver { ends, pool })
    }

    /// Returns the option of make that names this jobserver, if process `pid` still has its descriptors.
    pub(super) fn option_for(&self, pid: i32) -> Option<String> {
        let (own, [read, write]) = (self.pool.pipe.metadata().ok()?, self.ends);
        let has = |fd| {
            fs::metadata(format!("/proc/{pid}/fd/{fd}"))
                .is_ok_and(|its| (its.dev(), its.ino()) == (own.dev(), own.ino()))
        };
        (has(read) && has(write)).then(|| format!("--jobserver-auth={read},{write}"))
    }

    /// Sets the number of tokens. Those that are in use are withdrawn when they come back.
    pub(super) fn resize(&self, wanted: usize) {
        lock(&self.pool.tokens).wanted = wanted;
        if self.pool.adjust() {
            self.pool.shrunk.notify_one();
        }
    }

    /// Takes all tokens for lost that are neither in the pipe nor among so many `held` ones.
    pub(super) fn recount(&self, held: usize) {
        let mut tokens = lock(&self.pool.tokens);
        tokens.issued = tokens.issued.min(self.pool.free() + held);
    }
}

impl Pool {
    fn free(&self) -> usize {
        sys::room::unread(&self.pipe).unwrap_or(0)
    }

    /// Adds or takes tokens without waiting. Returns whether there still are too many.
    fn adjust(&self) -> bool {
        let Tokens { issued, wanted } = &mut *lock(&self.tokens);
        // Tokens that were taken for lost may have come back.
        *issued = self.free().max(*issued);
        let mut difference = vec![b'+'; issued.abs_diff(*wanted)];
        // EAGAIN: the pipe is full, or empty.
        match issued < wanted {
            true => *issued += (&self.pipe).write(&difference).unwrap_or(0),
            false => *issued -= (&self.pipe).read(&mut difference).unwrap_or(0),
        }
        issued > wanted
    }

    fn keep_withdrawing(&self) {
        loop {
            let waited = self
                .shrunk
                .wait_while(lock(&self.tokens), |tokens| tokens.issued <= tokens.wanted);
            drop(waited.unwrap_or_else(PoisonError::into_inner));
            // EINTR is like a timeout.
            let _ = poll(
                &mut [PollFd::new(self.pipe.as_fd(), PollFlags::POLLIN)],
                WAIT_MS,
            );
            self.adjust();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_are_added_withdrawn_and_replaced() -> io::Result<()> {
        let (mut read, mut write) = io::pipe()?;
        let server = Jobserver::new(
            std::process::id().cast_signed(),
            [read.as_raw_fd(), write.as_raw_fd()],
        )?;
        let free_at = |wanted| {
            server.resize(wanted);
            server.pool.free()
        };
        assert_eq!(free_at(5), 5);
        read.read_exact(&mut [0; 4])?;
        assert_eq!(free_at(2), 0);
        write.write_all(b"+++")?;
        assert_eq!(free_at(2), 1, "one is still held");
        server.recount(0);
        assert_eq!(free_at(2), 2);
        write.write_all(b"+")?;
        assert_eq!(free_at(2), 2, "it was not lost after all");
        Ok(())
    }
}
