//! Answers calls about files from this host's cache, as far as home has [delegated](crate::delegations) them.
//!
//! The [`Client`] decides and holds the content; this file copies between it and the guest. A read that hits the cache
//! is [`Answer::Data`] in [`answer_once`].

use std::time::Instant;

use sys::thread::lock;
use syscalls::{GuestMemory, Row};
use vfs::Client;
use vfs::call::Call;
use vfs::client::{Answer, Caller, Forwarded, Missing, Piece};
use vfs::messages::{Ask, DATA_MAX};

use crate::call::Verdict;
use crate::files::Files;
use crate::forwarding::worker::Worker;
use crate::guest::Thread;
use crate::own_calls::{NOTHING, RENEW};

/// Most bytes of a read that are gathered at once.
const READ_BYTES_MAX: u64 = 4 << 20;

/// A call that is left to home.
#[derive(Default)]
pub(crate) struct Miss {
    /// The delegations that are to come with its reply.
    ask: Ask,
    /// What it is, if it is about files.
    call: Option<Call>,
    /// Bytes that it has transferred here.
    pub(crate) done: u64,
}

impl Miss {
    /// Home is to make the rest of a transfer, behind so many bytes.
    fn after(done: u64) -> Miss {
        Miss {
            done,
            ..Miss::default()
        }
    }
}

/// Returns the result of a call if the host has the delegations that it needs.
pub(crate) fn answer(
    worker: &mut Worker,
    thread: &Thread,
    row: &Row,
    args: &[u64; 6],
) -> Result<i64, Miss> {
    let Some((call, at)) = Call::decode(row, args, &thread.memory()) else {
        return Err(Miss::default());
    };
    let files = &worker.supervisor.files;
    let caller = files.caller(thread);
    match &call {
        Call::Read { bytes, .. } | Call::Write { bytes, .. } if *bytes > DATA_MAX => {
            return answer_in_pieces(worker, thread, &caller, &call, at);
        }
        Call::Lookup { path, .. } if names_descriptors(path) => files.catch_up_all(),
        _ => {}
    }
    answer_once(worker, thread, &caller, &call, at).map_err(|ask| Miss {
        ask,
        call: Some(call),
        done: 0,
    })
}

/// Whether a path may show the descriptors or threads of another process: proc_pid_fd(5), proc_pid_task(5).
fn names_descriptors(path: &[u8]) -> bool {
    let Some(rest @ [b'0'..=b'9', ..]) = path.strip_prefix(b"/proc/") else {
        return false;
    };
    let has = |part: &[u8]| memchr::memmem::find(rest, part).is_some();
    has(b"/fd") || has(b"/task")
}

/// Answers `call`, whose buffer is at `at`. The guest's memory is used without the client's lock: a page may have to
/// come from home first.
fn answer_once(
    worker: &mut Worker,
    thread: &Thread,
    caller: &Caller,
    call: &Call,
    at: u64,
) -> Result<i64, Ask> {
    let (files, memory) = (&worker.supervisor.files, thread.memory());
    let delegations = &files.delegations;
    let (fd, offset, bytes) = match *call {
        Call::Read { fd, offset, bytes } | Call::Write { fd, offset, bytes } => (fd, offset, bytes),
        Call::Descriptor(fd, _) => (fd, None, 0),
        _ => (-1, None, 0),
    };
    // Home knows what becomes of a call whose buffer cannot be used.
    let bad_buffer = |_| Ask::default();
    let caller = &mut { *caller };
    loop {
        let applied = delegations.applied();
        let (answer, is_urgent) =
            delegations.with(|client| (client.answer(caller, call), client.is_urgent()));
        if is_urgent {
            delegations.flush();
        }
        match answer? {
            Answer::Value(result) => return Ok(result),
            Answer::Output(result, data) => {
                memory.write(at, &data).map_err(bad_buffer)?;
                return Ok(result);
            }
            Answer::Writable => {
                sys::buffer::resize(&mut worker.piece, bytes as usize);
                memory.read(at, &mut worker.piece).map_err(bad_buffer)?;
                let write = |client: &mut Client| {
                    client.write(caller, fd, offset, &worker.piece)?;
                    Ok::<_, Ask>(client.is_urgent())
                };
                if delegations.with(write)? {
                    delegations.flush_soon();
                }
                return Ok(bytes as i64);
            }
            Answer::Data { pieces, from } => {
                if let Some(copied) = copy(&pieces, &memory, at) {
                    return Ok(copied as i64);
                }
                if let Some(from) = from {
                    delegations.with(|client| client.set_offset(caller.table, fd, from));
                }
                return Err(Ask::default());
            }
            Answer::Missing(missing) => bring(files, thread, caller, fd, missing, applied),
            Answer::Pending(want, timeout) => {
                stall(thread, fd, || delegations.await_lookup(&want, timeout));
                caller.now = delegations.now();
            }
        }
    }
}

/// Answers a large read or write, for which it is worth asking for a delegation first.
fn answer_in_pieces(
    worker: &mut Worker,
    thread: &Thread,
    caller: &Caller,
    call: &Call,
    at: u64,
) -> Result<i64, Miss> {
    let (Call::Read { fd, offset, bytes } | Call::Write { fd, offset, bytes }) = *call else {
        return Err(Miss::default());
    };
    let (is_write, delegations) = (
        matches!(call, Call::Write { .. }),
        &worker.supervisor.files.delegations,
    );
    let delegations = std::sync::Arc::clone(delegations);
    let most = if is_write { DATA_MAX } else { READ_BYTES_MAX };
    let (mut done, mut has_asked) = (0, false);
    loop {
        if done == 0
            && is_write
            && delegations.with(|client| client.may_share_offset(caller.table, fd))
        {
            // Writes of others could land between the pieces.
            return Err(Miss::default());
        }
        let left = bytes - done;
        let (offset, bytes) = (offset.map(|offset| offset + done), left.min(most));
        let piece = match is_write {
            true => Call::Write { fd, offset, bytes },
            false => Call::Read { fd, offset, bytes },
        };
        match answer_once(worker, thread, caller, &piece, at + done) {
            Ok(errno @ ..0) if done == 0 => return Ok(errno),
            Ok(more) if more < most as i64 || more as u64 == left => {
                return Ok(done as i64 + more.max(0));
            }
            Ok(more) => (done, has_asked) = (done + more as u64, false),
            Err(ask) if ask.file.is_some() && !has_asked => {
                has_asked = true;
                renew(worker, thread, fd, ask);
            }
            Err(_) => return Err(Miss::after(done)),
        }
    }
}

/// Asks for the delegation of descriptor `fd`, by a call without an effect.
fn renew(worker: &mut Worker, thread: &Thread, fd: i32, ask: Ask) {
    let args = [fd as u64, 0, 0, 0, 0, 0];
    with_ticket(worker, thread, (&RENEW, &args), (ask, None), |worker| {
        worker.internal_call_with_ask(thread, &NOTHING, &[0; 6], &thread.memory())
    });
}

/// Gets content from the host's own files, or waits for a batch of updates after `applied`, which may have it.
fn bring(files: &Files, thread: &Thread, caller: &Caller, fd: i32, missing: Missing, applied: u64) {
    let (delegations, Missing { id, range, source }) = (&files.delegations, missing);
    let own = source.and_then(|source| files.contents.read(&source, range.clone()));
    if let Some(content) = own {
        return delegations.with(|client| client.supply(id, range.start, content));
    }
    stall(thread, fd, || {
        delegations.with(|client| client.fetch(caller, id, range));
        delegations.flush();
        delegations.await_updates(applied + 1);
    });
}

/// Counts the time of `wait` as time that `thread` has waited for home, without a request of its own.
fn stall(thread: &Thread, fd: i32, wait: impl FnOnce()) {
    let since = Instant::now();
    wait();
    if let Some(link) = lock(&thread.link).as_mut() {
        link.record_stall(fd, since.elapsed());
    }
}

/// Returns the first so many `bytes` of the delegated file that `fd` reads, unless that is recalled meanwhile.
pub(crate) fn content(files: &Files, thread: &Thread, fd: i32, bytes: u64) -> Option<Vec<Piece>> {
    let (caller, offset) = (files.caller(thread), Some(0));
    let read = Call::Read { fd, offset, bytes };
    loop {
        let applied = files.delegations.applied();
        match files
            .delegations
            .with(|client| client.answer(&caller, &read))
        {
            Ok(Answer::Data { pieces, .. }) => return Some(pieces),
            Ok(Answer::Missing(missing)) => bring(files, thread, &caller, fd, missing, applied),
            _ => return None,
        }
    }
}

/// Has `execute` make a call that has missed the cache, and keeps the cache right around it.
pub(crate) fn around_forwarded(
    worker: &mut Worker,
    thread: &Thread,
    (row, args): (&Row, &[u64; 6]),
    Miss { ask, call, .. }: Miss,
    execute: impl FnOnce(&mut Worker) -> Verdict,
) -> Verdict {
    let shares_memory = match i64::from(row.nr) {
        libc::SYS_mmap => args[3] as i32 & libc::MAP_SHARED != 0,
        nr => nr == libc::SYS_shmat,
    };
    if shares_memory {
        // The mapping may be gone again at its next call.
        worker.supervisor.files.connect_to_guests(thread);
    }
    with_ticket(worker, thread, (row, args), (ask, call.as_ref()), execute)
}

/// Returns to home the rights that a call needs there, has `execute` make it, and takes the delegations of its reply.
fn with_ticket(
    worker: &mut Worker,
    thread: &Thread,
    (row, args): (&Row, &[u64; 6]),
    (ask, call): (Ask, Option<&Call>),
    execute: impl FnOnce(&mut Worker) -> Verdict,
) -> Verdict {
    let files = &worker.supervisor.files;
    let caller = files.caller(thread);
    let forwarded = Forwarded {
        effect: row.effect_of(args),
        named: row.affected(args),
        call,
    };
    let ticket = files
        .delegations
        .with(|client| client.begin(&caller, forwarded, &ask));
    worker.ask(ask);
    let verdict = execute(worker);

    let (result, granted) = (verdict.result(), worker.take_granted());
    let files = &worker.supervisor.files;
    files
        .delegations
        .end_call(|client| client.end(&caller, ticket, result, granted));
    verdict
}

/// Copies `pieces` to address `at`. Returns how many bytes those are, unless some cannot be written.
fn copy(pieces: &[Piece], memory: &dyn GuestMemory, at: u64) -> Option<u64> {
    let mut copied = 0;
    for piece in pieces {
        memory.write(at + copied, piece).ok()?;
        copied += piece.len() as u64;
    }
    Some(copied)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_that_show_the_descriptors_of_others_are_known() {
        let paths = [
            "/proc/7/fd/3",
            "/proc/7/task",
            "/proc/self/fd",
            "/proc/7/stat",
            "/7/fd",
        ];
        let found = paths.map(|path| names_descriptors(path.as_bytes()));
        assert_eq!(found, [true, true, false, false, false]);
    }
}
