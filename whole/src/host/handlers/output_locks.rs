//! Locks on a regular file that a job has inherited for output, as in `flock 9` behind `9> file`. The job has a pipe
//! instead. The deputy has the open file itself, and so takes the very lock that the job would.

use std::io;
use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use foldhash::HashMap;
use replica::Family;
use sys::thread::lock;

use super::lock_calls::Wanted;
use crate::host::calls::{Call, Verdict};
use crate::host::files::Files;
use crate::host::questions::Questions;
use crate::shared::error;
use crate::shared::stream::Stream;
use crate::shared::wire::{Question, StreamId};

/// The pause between the attempts of a call that waits.
const PAUSE: Duration = Duration::from_millis(40);

/// The streams of those files, by the device and inode numbers of their pipes.
#[derive(Default)]
pub(crate) struct OutputLocks(Mutex<HashMap<Inode, (StreamId, Weak<Stream>)>>);

type Inode = (u64, u64);

fn inode(file: &OwnedFd) -> io::Result<Inode> {
    Ok(rustix::fs::fstat(file).map(|status| (status.st_dev, status.st_ino))?)
}

impl OutputLocks {
    pub(crate) fn add(&self, pipe: &OwnedFd, id: StreamId, stream: &Arc<Stream>) -> io::Result<()> {
        let mut streams = lock(&self.0);
        streams.retain(|_, (_, stream)| stream.strong_count() > 0);
        streams.insert(inode(pipe)?, (id, Arc::downgrade(stream)));
        Ok(())
    }

    /// Serves a call about the lock of a `file` that is not the replica's.
    pub(super) fn serve(
        &self,
        call: &Call<'_>,
        file: &OwnedFd,
        wanted: &Wanted,
        files: &Files,
        questions: &Questions,
    ) -> io::Result<Verdict> {
        let found = lock(&self.0).get(&inode(file)?).cloned();
        let Some((id, Some(stream))) = found.map(|(id, stream)| (id, stream.upgrade())) else {
            return Ok(Verdict::Proceed);
        };
        if wanted.family == Family::Record {
            // Such a lock is its process's, which home lacks. make takes one on its output, against its own children.
            return match call.argument(0) as i32 {
                libc::STDOUT_FILENO | libc::STDERR_FILENO => Ok(Verdict::Proceed),
                _ => Err(error(libc::ENOLCK)),
            };
        }
        // The next holder is to find all that this one has written.
        stream.flush();
        let after = files.barrier();
        files.await_home(|_| after);
        loop {
            let question = Question::LockOutput(id, wanted.level);
            let answer = questions.ask(question, |_, answer| answer);
            match call.await_result(&answer, wanted.waits)? {
                Ok(_) => return Ok(Verdict::Done),
                Err(libc::EINPROGRESS) => {}
                Err(libc::EAGAIN) if wanted.waits => call.sleep(PAUSE)?,
                Err(errno) => return Err(error(errno)),
            }
        }
    }
}
