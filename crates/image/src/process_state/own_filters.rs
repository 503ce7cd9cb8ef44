//! Seccomp filters that a program has installed itself, seccomp(2). They are installed wherever it
//! runs.
//!
//! Tracers make system calls in the program, which its filter might refuse, or end it for. So each
//! filter gets a few instructions in front that let these calls pass. What they look for is no secret:
//! the program can read it.
//!
//! * On a host such calls come from [`NOWHERE`](seccomp::NOWHERE), as no call of a program does. Only a tracer can
//!   pretend that, and a guest that wants to trace comes home.
//! * At home the program may trace. There the process is not moved any more, and only the calls that
//!   install the filters pass, with their exact arguments.

use std::io;

use serde::{Deserialize, Serialize};
use sys::seccomp::{self, Listener};
use sys::vm;

use crate::ImageError;
use crate::inject::{Injector, ask_main_thread};
use crate::process_state::memory_policy::Place;

/// Most instructions of a filter, with those in front.
const INSTRUCTIONS_MAX: usize = 4096;
/// Most filters of a process that migrate.
pub const FILTERS_MAX: usize = 64;
/// Most bytes of the instructions in front.
const FRONT_BYTES_MAX: usize = 256;
/// Bytes of `struct sock_fprog`, and of an instruction.
const HEAD_BYTES: usize = 16;
const INSTRUCTION_BYTES: usize = 8;

/// SECCOMP_SET_MODE_FILTER.
const SET_FILTER: u64 = 1;
const ALL_THREADS: u64 = libc::SECCOMP_FILTER_FLAG_TSYNC | libc::SECCOMP_FILTER_FLAG_TSYNC_ESRCH;
/// Flags with which a filter can migrate. The others make a listener.
pub const KNOWN_FLAGS: u64 =
    ALL_THREADS | libc::SECCOMP_FILTER_FLAG_LOG | libc::SECCOMP_FILTER_FLAG_SPEC_ALLOW;

/// A filter as the program has installed it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Filter {
    /// Instructions, `struct sock_filter`.
    #[serde(with = "serde_bytes")]
    program: Vec<u8>,
    /// `SECCOMP_FILTER_FLAG_*`.
    flags: u64,
}

impl Filter {
    /// Takes the instructions of a filter and its flags. `None`: it cannot migrate, because it notifies
    /// a tracer or a listener, or is too long.
    pub fn new(program: Vec<u8>, flags: u64) -> Option<Filter> {
        let filter = Filter { program, flags };
        filter.can_migrate().then_some(filter)
    }

    /// Whether this filter, which may come from another machine, can be installed as described.
    pub(crate) fn can_migrate(&self) -> bool {
        let length = self.program.len();
        length != 0
            && length.is_multiple_of(INSTRUCTION_BYTES)
            && length + FRONT_BYTES_MAX <= INSTRUCTIONS_MAX * INSTRUCTION_BYTES
            && self.flags & !KNOWN_FLAGS == 0
            && seccomp::decides_alone(&self.program)
    }

    /// As the kernel gets it, with `front` before it, for address `at`: `struct sock_fprog`, followed
    /// by the instructions.
    fn with_front(&self, front: &[u8], at: u64) -> Vec<u8> {
        let count = ((front.len() + self.program.len()) / INSTRUCTION_BYTES) as u64;
        let head = [count, at + HEAD_BYTES as u64].map(u64::to_ne_bytes);
        [head.as_flattened(), front, &self.program].concat()
    }

    /// Instructions of the filter.
    pub fn program(&self) -> &[u8] {
        &self.program
    }

    /// Flags that the program has given.
    pub fn flags(&self) -> u64 {
        self.flags
    }
}

/// Has the injector's thread install `filters`, with their flags and these. Returns the first error of
/// seccomp(2), or 0. `listener`: these calls are notified to it, and nobody else serves it yet.
///
/// # Errors
/// The thread has ended.
pub fn install(
    thread: &mut Injector,
    filters: &[Filter],
    flags: impl Fn(u64) -> u64,
    place: Place,
    listener: Option<&Listener>,
) -> io::Result<i64> {
    const EACCES: i64 = -(libc::EACCES as i64);
    thread.call_from_nowhere(place == Place::Host);
    let longest = filters.iter().map(|filter| filter.program.len()).max();
    let bytes = (HEAD_BYTES + FRONT_BYTES_MAX + longest.unwrap_or(0)) as u64;
    let Some(room) = thread.lend(bytes)? else {
        return Ok(-i64::from(libc::ENOMEM));
    };
    let front = match place {
        Place::Host => seccomp::passing_from_nowhere(),
        Place::Home => [
            seccomp::passing_call(libc::SYS_seccomp, &[(0, SET_FILTER), (2, room)]),
            seccomp::passing_call(libc::SYS_munmap, &[(0, room), (1, bytes)]),
        ]
        .concat(),
    };
    let mut result = 0;
    for filter in filters {
        vm::write(thread.tid(), room, &filter.with_front(&front, room))?;
        let args = [SET_FILTER, flags(filter.flags), room];
        result = thread.call_notified(libc::SYS_seccomp, &args, listener)?;
        if result == EACCES && place == Place::Home {
            // The process has given up the privilege that allowed its first filter, and can gain none
            // while it is traced.
            let no_new = [libc::PR_SET_NO_NEW_PRIVS as u64, 1, 0, 0, 0];
            thread.call(libc::SYS_prctl, &no_new)?;
            result = thread.call_notified(libc::SYS_seccomp, &args, listener)?;
        }
        if result != 0 {
            break;
        }
    }
    thread.take_back(room, bytes)?;
    Ok(result)
}

/// Has the injector's thread install a filter of Homenode's, for all threads of its process.
/// Returns the result of seccomp(2).
///
/// # Errors
/// The thread has ended.
pub fn install_internal(thread: &mut Injector, program: &[[u8; 8]]) -> io::Result<i64> {
    let filter = Filter {
        program: program.as_flattened().to_vec(),
        flags: ALL_THREADS,
    };
    thread.call_from_nowhere(true);
    let bytes = (HEAD_BYTES + filter.program.len()) as u64;
    let Some(room) = thread.lend(bytes)? else {
        return Ok(-i64::from(libc::ENOMEM));
    };
    vm::write(thread.tid(), room, &filter.with_front(&[], room))?;
    let result = thread.call(libc::SYS_seccomp, &[SET_FILTER, filter.flags, room])?;
    thread.take_back(room, bytes)?;
    Ok(result)
}

/// Installs `filters` in process `pid`, all of whose threads are stopped; `is_alone`: there is only one.
/// `listener`: that of a body, see [`install`]; a process without one is at home.
///
/// # Errors
/// The process must not continue: it would do so without them.
pub fn restore(
    pid: i32,
    filters: &[Filter],
    is_alone: bool,
    listener: Option<&Listener>,
) -> Result<(), ImageError> {
    if filters.is_empty() {
        return Ok(());
    }
    let place = match listener {
        Some(_) => Place::Host,
        None => Place::Home,
    };
    let flags = |own: u64| match is_alone {
        true => own & !ALL_THREADS,
        false => own | ALL_THREADS,
    };
    let install_all =
        |leader: &mut Injector| match install(leader, filters, flags, place, listener)? {
            0 => Ok(()),
            result => Err(io::Error::from_raw_os_error(-result as i32)),
        };
    ask_main_thread(pid, "install the program's own filter", install_all)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn program(instructions: &[(u16, u32)]) -> Vec<u8> {
        let instruction = |(code, value): &(u16, u32)| {
            let mut bytes = [0; 8];
            bytes[..2].copy_from_slice(&code.to_ne_bytes());
            bytes[4..].copy_from_slice(&value.to_ne_bytes());
            bytes
        };
        instructions.iter().flat_map(instruction).collect()
    }

    #[test]
    fn filters_that_ask_somebody_stay_at_home() {
        let returning = |value| program(&[(0x20, 0), (0x06, value)]);
        let migrates = |program: Vec<u8>, flags| Filter::new(program, flags).is_some();
        for action in [
            libc::SECCOMP_RET_ALLOW,
            libc::SECCOMP_RET_ERRNO | 1,
            libc::SECCOMP_RET_TRAP,
            libc::SECCOMP_RET_KILL_PROCESS,
            libc::SECCOMP_RET_KILL_THREAD,
            libc::SECCOMP_RET_LOG,
        ] {
            assert!(migrates(returning(action), 0));
        }
        assert!(!migrates(returning(libc::SECCOMP_RET_USER_NOTIF), 0));
        assert!(!migrates(returning(libc::SECCOMP_RET_TRACE), 0));
        // This filter returns what it has computed.
        assert!(!migrates(program(&[(0x20, 0), (0x16, 0)]), 0));
        let allow = || returning(libc::SECCOMP_RET_ALLOW);
        assert!(migrates(allow(), libc::SECCOMP_FILTER_FLAG_TSYNC));
        assert!(!migrates(allow(), libc::SECCOMP_FILTER_FLAG_NEW_LISTENER));
        assert!(!migrates(Vec::new(), 0));
        assert!(!migrates(
            program(&[(0x06, libc::SECCOMP_RET_ALLOW); 4096]),
            0
        ));
    }
}
