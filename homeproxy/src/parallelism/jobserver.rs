//! A jobserver of GNU make whose number of tokens can change: a named pipe with a byte for each further process that may start.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::path::Path;
use std::sync::{Arc, Condvar, Mutex, PoisonError};

use image::inject;
use nix::poll::{PollFd, PollFlags, poll};
use sys::thread::{SMALL_STACK_BYTES, lock};
use tempfile::TempPath;

use super::probe;

/// Longest wait for a token before it is checked whether one is still to be withdrawn.
const WAIT_MS: u16 = 1000;
/// The descriptors of a make that knows no named pipe, if they are free: above those that scripts name.
const USUAL_ENDS: [u64; 2] = [110, 111];

pub(super) struct Jobserver {
    path: TempPath,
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
    /// Tokens that were taken for lost may come back.
    was_recounted: bool,
    is_closed: bool,
}

impl Jobserver {
    /// Makes one without tokens in `directory`. It calls `notify` when it has withdrawn tokens that were in use.
    pub(super) fn new(
        directory: &Path,
        notify: impl Fn() + Send + 'static,
    ) -> io::Result<Jobserver> {
        let (pipe, path) = node::token_pipes::make(directory)?;
        let pool = Arc::new(Pool {
            pipe,
            tokens: Mutex::default(),
            shrunk: Condvar::new(),
        });
        let own = Arc::clone(&pool);
        sys::thread::spawn("tokens", SMALL_STACK_BYTES, move || {
            own.keep_withdrawing(notify)
        })?;
        Ok(Jobserver { path, pool })
    }

    /// Returns its path, if process `pid` can open that.
    pub(super) fn path_for(&self, pid: i32) -> Option<&str> {
        self.path
            .to_str()
            .filter(|_| probe::can_open(pid, &self.path))
    }

    /// Has the stopped process `pid` open it twice, unless it has inherited that. Returns the descriptors.
    pub(super) fn open_in(&self, pid: i32) -> Option<[u64; 2]> {
        if USUAL_ENDS
            .iter()
            .all(|fd| probe::is_same_file(&self.path, format!("/proc/{pid}/fd/{fd}").as_ref()))
        {
            return Some(USUAL_ENDS);
        }
        let path = format!("{}\0", self.path_for(pid)?);
        let opened = inject::ask_main_thread(pid, "open the jobserver", |thread| {
            let path = thread.put(path.as_bytes())?;
            let pipe = thread.call(
                libc::SYS_openat,
                &[libc::AT_FDCWD as u64, path, libc::O_RDWR as u64],
            )? as u64;
            let [read, write] = USUAL_ENDS
                .map(|lowest| thread.call(libc::SYS_fcntl, &[pipe, libc::F_DUPFD as u64, lowest]));
            thread.call(libc::SYS_close, &[pipe])?;
            Ok([read?, write?].map(|end| u64::try_from(end).ok()))
        });
        let [read, write] = opened.ok()?;
        Some([read?, write?])
    }

    /// Sets the number of tokens. Those that are in use are withdrawn when they come back. Returns how many there are now.
    pub(super) fn resize(&self, wanted: usize) -> usize {
        {
            let mut tokens = lock(&self.pool.tokens);
            if std::mem::replace(&mut tokens.wanted, wanted) == wanted
                && tokens.issued == wanted
                && !tokens.was_recounted
            {
                return wanted;
            }
        }
        let issued = self.pool.adjust();
        if issued > wanted {
            self.pool.shrunk.notify_one();
        }
        issued
    }

    /// Takes all tokens for lost that are neither in the pipe nor among so many `held` ones.
    pub(super) fn recount(&self, held: usize) {
        let mut tokens = lock(&self.pool.tokens);
        tokens.issued = self.pool.free() + held;
        tokens.was_recounted = true;
    }
}

impl Drop for Jobserver {
    fn drop(&mut self) {
        lock(&self.pool.tokens).is_closed = true;
        self.pool.shrunk.notify_one();
    }
}

impl Pool {
    fn free(&self) -> usize {
        sys::room::unread(&self.pipe).unwrap_or(0)
    }

    /// Adds or takes tokens without waiting. Returns how many there are.
    fn adjust(&self) -> usize {
        let Tokens { issued, wanted, .. } = &mut *lock(&self.tokens);
        *issued = self.free().max(*issued);
        let mut difference = vec![b'+'; issued.abs_diff(*wanted)];
        // EAGAIN: the pipe is full, or empty.
        match issued < wanted {
            true => *issued += (&self.pipe).write(&difference).unwrap_or(0),
            false => *issued -= (&self.pipe).read(&mut difference).unwrap_or(0),
        }
        *issued
    }

    fn keep_withdrawing(&self, notify: impl Fn()) {
        loop {
            let waited = self.shrunk.wait_while(lock(&self.tokens), |tokens| {
                tokens.issued <= tokens.wanted && !tokens.is_closed
            });
            if waited.unwrap_or_else(PoisonError::into_inner).is_closed {
                return;
            }
            let readable = PollFd::new(self.pipe.as_fd(), PollFlags::POLLIN);
            // EINTR is like a timeout.
            let _ = poll(&mut [readable], WAIT_MS);
            self.adjust();
            notify();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_are_added_withdrawn_and_replaced() -> io::Result<()> {
        let directory = tempfile::TempDir::new()?;
        let server = Jobserver::new(directory.path(), || ())?;
        let (mut read, mut write) = (&server.pool.pipe, &server.pool.pipe);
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
