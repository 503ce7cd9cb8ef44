//! Leads reads and writes through the [shortcut](crate::pipes) of their pipe, and ends it before other calls.

use std::sync::Arc;

use protocol::messages::pipes::End;
use syscalls::descriptor_use::may_use;

use super::Miss;
use crate::call::Syscall;
use crate::forwarding::worker::Worker;
use crate::guest::Thread;
use crate::pipes::shortcut::Shortcut;
use crate::pipes::transfer::Transfer;
use crate::supervisor::Supervisor;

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

/// Makes a read or a write through a shortcut. `None`: the call is for others, and no shortcut is in its way.
pub(crate) fn answer(worker: &mut Worker, call: Syscall) -> Option<Result<i64, Miss>> {
    let (thread, row, args) = (call.thread, call.row, call.args);
    let (supervisor, process, memory) = (&worker.supervisor, &thread.process, thread.memory());
    thread.pipes.begin_call(row, args);
    if REACH_OTHERS.contains(&row.nr.into()) {
        supervisor.shortcuts.end();
    }
    for shortcut in process.shortcuts.all() {
        let is_used = |end: &&End| end.pid == process.pid && may_use(row, args, end.fd);
        let Some(end) = shortcut.ends.iter().find(is_used) else {
            continue;
        };
        // Write-back is faster for a burst of small writes.
        let is_burst = supervisor.files.stream(thread) == Some(end.fd);
        let transfer = Transfer::of(row.nr, args, &memory);
        let Some(transfer) = transfer.filter(|it| it.writes == end.writes && !is_burst) else {
            shortcut.end();
            continue;
        };
        supervisor.files.before_shortcut(thread, end.fd);
        if !shortcut.enter(thread.tid, |gathered| {
            is_quiet(supervisor, &shortcut, gathered)
        }) {
            continue;
        }
        return match shortcut.make(&transfer, &mut worker.piece) {
            Ok(bytes) => {
                thread.pipes.count_shortcut_use();
                if row.may_inform(args) {
                    supervisor.files.inform(thread, None);
                }
                Some(Ok(bytes as i64))
            }
            Err(0) => None,
            Err(done) => Some(Err(Miss::after(done as u64))),
        };
    }
    None
}

/// Whether all processes with the pipe know of its shortcut, and only the `gathered` threads are using it.
fn is_quiet(supervisor: &Supervisor, shortcut: &Arc<Shortcut>, gathered: &[i32]) -> bool {
    let files = &supervisor.files;
    let keeps_away = |thread: &Thread, end: &End| {
        // First: a call that is over has left its marks on all that follows.
        let making = thread.pipes.current_call();
        let (process, table) = (&thread.process, thread.process.files.table());
        let is_at_home = making.is_some_and(|(row, args)| may_use(row, &args, end.fd));
        let knows = |known: &Arc<Shortcut>| Arc::ptr_eq(known, shortcut);
        (gathered.contains(&thread.tid) || !is_at_home)
            && files.stream(thread) != Some(end.fd)
            && !files.has_unconfirmed(thread)
            && !files.delegations.with(|client| client.has_deferred_duplicates(table))
            // A process that runs apart could tell another host of writes that are still in the log.
            && process.memory.apart().is_none()
            && !process.is_leaving()
            && !process.migration.is_superseded()
            && process.shortcuts.all().iter().any(knows)
    };
    shortcut.ends.iter().all(|end| {
        let threads = supervisor.threads.of(end.pid);
        !threads.is_empty() && threads.iter().all(|thread| keeps_away(thread, end))
    })
}
