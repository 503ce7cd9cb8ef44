//! Finds pipes that are worth a [shortcut](crate::pipes), leads reads and writes through it, and ends it before other
//! calls.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use protocol::messages::pipes::End;
use sys::thread::lock;
use syscalls::Row;
use syscalls::descriptor_use::may_use;

use super::remote_call::{Syscall, Verdict, Worker};
use crate::guest::Thread;
use crate::pipes::keeper;
use crate::pipes::shortcut::Shortcut;
use crate::pipes::transfer::Transfer;

/// Calls that reach into other processes. Data must not overtake a signal that goes by way of home.
const REACH_OTHERS: [i64; 7] = [
    libc::SYS_kill,
    libc::SYS_tkill,
    libc::SYS_tgkill,
    libc::SYS_rt_sigqueueinfo,
    libc::SYS_rt_tgsigqueueinfo,
    libc::SYS_pidfd_send_signal,
    libc::SYS_pidfd_getfd,
];

impl Worker {
    /// Makes a call through a shortcut. `None`: it is for others, and no shortcut is in its way.
    pub(crate) fn through_pipe(
        &mut self,
        Syscall { thread, row, args }: Syscall,
    ) -> Option<Verdict> {
        // Before the look at the shortcuts: one that is planned later waits for this call.
        lock(&thread.state).making = Some((row, *args));
        if REACH_OTHERS.contains(&row.nr.into()) {
            self.supervisor.shortcuts.end();
        }
        let (process, memory) = (&thread.process, thread.memory());
        for shortcut in process.shortcuts.all() {
            let is_used = |end: &&End| end.pid == process.pid && may_use(row, args, end.fd);
            let Some(end) = shortcut.ends.iter().find(is_used) else {
                continue;
            };
            // Write-back is faster for a burst of small writes.
            let is_burst = self
                .supervisor
                .stream(thread)
                .is_some_and(|(fd, _)| fd == end.fd);
            let call = Transfer::of(row.nr, args, &memory)
                .filter(|call| call.writes == end.writes && !is_burst);
            let Some(call) = call else {
                shortcut.end();
                continue;
            };
            self.end_transient(thread);
            if !shortcut.enter(thread.tid, |gathered| self.is_quiet(&shortcut, gathered)) {
                continue;
            }
            let outcome = shortcut.make(&call, &mut self.piece);
            return match outcome {
                Ok(bytes) => {
                    let mut state = lock(&thread.state);
                    state.reads.reward();
                    Some(Verdict::Answer(bytes as i64))
                }
                Err(0) => None,
                Err(done) => Some(self.more_pieces(thread, row, args, done as u64)),
            };
        }
        None
    }

    /// Whether all processes with the pipe know of its shortcut, and only the `gathered` threads are using it.
    fn is_quiet(&self, shortcut: &Arc<Shortcut>, gathered: &[i32]) -> bool {
        let keeps_away = |thread: &Thread, end: &End| {
            // First: a call that is over has left its marks on all that follows.
            let making = lock(&thread.state).making;
            let process = &thread.process;
            (gathered.contains(&thread.tid)
                || making.is_none_or(|(row, args)| !may_use(row, &args, end.fd)))
                && self.supervisor.stream(thread).is_none_or(|(fd, is_used)| fd != end.fd && !is_used)
                && !self.supervisor.delegations.with(|client| client.has_deferred_duplicates(process.table))
                // It could tell another host of writes that are still in the log.
                && process.apart().is_none()
                && !process.is_leaving()
                && !process.silent.load(SeqCst)
                && process
                    .shortcuts
                    .all()
                    .iter()
                    .any(|known| Arc::ptr_eq(known, shortcut))
        };
        shortcut.ends.iter().all(|end| {
            let threads = self.supervisor.threads.of(end.pid);
            !threads.is_empty() && threads.iter().all(|thread| keeps_away(thread, end))
        })
    }

    /// Counts a call that home has made, if it was a read. Now and then tries a shortcut for its descriptor.
    pub(crate) fn learn_pipe(&mut self, thread: &Thread, row: &Row, args: &[u64; 6], result: i64) {
        let reads = matches!(i64::from(row.nr), libc::SYS_read | libc::SYS_readv) && result > 0;
        if !reads || !self.supervisor.writes_behind || !lock(&thread.state).reads.add() {
            return;
        }
        if let Ok(status) = self.status(thread, args[0])
            && status.mode & libc::S_IFMT == libc::S_IFIFO
        {
            keeper::start(&self.supervisor, status.inode);
        }
    }
}
