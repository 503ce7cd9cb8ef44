//! ioctl(2) with PROCMAP_QUERY, which asks `/proc/PID/maps` for one mapping. Its structure points at
//! room for a name and a build id: home gets room of its own, and the guest's is filled here.

use std::sync::Arc;

use protocol::messages::map_query::{Asked, BUILD_ID_BYTES_MAX, MapQuery, NAME_BYTES_MAX};
use syscalls::memory::GuestMemory;

use crate::call::Verdict;
use crate::forwarding::worker::Worker;
use crate::guest::Thread;
use crate::guest_memory::{OWN, Scratch};
use crate::own_calls::FIND_MAPPING;

/// Largest structure that the kernel accepts.
const SIZE_MAX: u64 = 4096;
/// Smallest one: it ends behind the address.
const SIZE_MIN: u64 = 24;

pub(super) fn find(worker: &mut Worker, thread: &Arc<Thread>, args: &[u64; 6]) -> Verdict {
    let memory = thread.memory();
    let query = read(&memory, args[2]);
    let mut question = [0u8; Asked::BYTES];
    question.copy_from_slice(Asked::new(&query.unwrap_or_default()).as_bytes());
    let room = Scratch::new(question);
    let asked = [args[0], args[1], OWN, 0, 0, 0];
    let result = match worker.internal_call(thread, &FIND_MAPPING, &asked, &room) {
        Verdict::Answer(result) => result,
        other => return other,
    };
    const BEFORE_ARGUMENTS: [i64; 2] = [-(libc::EBADF as i64), -(libc::ENOTTY as i64)];
    Verdict::Answer(match (query, Asked::from_bytes(&room.into_inner())) {
        _ if BEFORE_ARGUMENTS.contains(&result) => result,
        (Err(errno), _) => -i64::from(errno),
        (Ok(query), Some(found)) if result == 0 => write(&memory, args[2], &query, found),
        _ => result,
    })
}

/// Reads the guest's structure, with the errors of the kernel.
fn read(memory: &dyn GuestMemory, at: u64) -> Result<MapQuery, i32> {
    let size = memory.read_word(at).map_err(|_| libc::EFAULT)?;
    if size > SIZE_MAX {
        return Err(libc::E2BIG);
    }
    if size < SIZE_MIN {
        return Err(libc::EINVAL);
    }
    let mut whole = [0; SIZE_MAX as usize];
    let whole = &mut whole[..size as usize];
    if memory.read_some(at, whole) != whole.len() {
        return Err(libc::EFAULT);
    }
    let known = whole.len().min(MapQuery::BYTES);
    if whole[known..].iter().any(|byte| *byte != 0) {
        return Err(libc::E2BIG);
    }
    let mut bytes = [0; MapQuery::BYTES];
    bytes[..known].copy_from_slice(&whole[..known]);
    let query = MapQuery::from_bytes(bytes);
    let is_half = |bytes: u32, at: u64| (bytes == 0) != (at == 0);
    if is_half(query.name_bytes.get(), query.name_at.get())
        || is_half(query.build_id_bytes.get(), query.build_id_at.get())
    {
        return Err(libc::EINVAL);
    }
    Ok(query)
}

/// Writes what home has found for `query`, the structure at `at`. Returns the call's result.
fn write(memory: &dyn GuestMemory, at: u64, query: &MapQuery, found: Asked) -> i64 {
    let name = &found.name[..(found.query.name_bytes.get() as usize).min(NAME_BYTES_MAX)];
    let id = (found.query.build_id_bytes.get() as usize).min(BUILD_ID_BYTES_MAX);
    let id = &found.build_id[..id];
    let answer = MapQuery {
        size: query.size,
        name_at: query.name_at,
        build_id_at: query.build_id_at,
        ..found.query
    };
    let known = (query.size.get() as usize).min(MapQuery::BYTES);
    let parts = [
        (query.name_at.get(), name),
        (query.build_id_at.get(), id),
        (at, &answer.as_bytes()[..known]),
    ];
    let is_written = |(at, bytes): (u64, &[u8])| memory.write_some(at, bytes) == bytes.len();
    match parts.into_iter().all(is_written) {
        true => 0,
        false => -i64::from(libc::EFAULT),
    }
}
