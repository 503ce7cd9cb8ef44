//! ioctl(2), also with an unknown command, whose argument may be a pointer to anything. Only a
//! device can interpret such a command; other files return an error without following the pointer.

use std::cell::Cell;

use protocol::Kind;
use protocol::messages::map_query::PROCMAP_QUERY;
use syscalls::memory::GuestMemory;
use syscalls::row::Route;

use super::{map_query, terminal};
use crate::forwarding::own_calls::{STATUS, UNKNOWN_CONTROL};
use crate::forwarding::remote_call::{Syscall, Verdict, Worker, with_gap};

/// Address in the internal call to which home's answer goes.
const LITERAL: u64 = 0x1000;

pub(crate) fn control(worker: &mut Worker, call: Syscall) -> Verdict {
    let Syscall { thread, row, args } = call;
    if args[1] as u32 == PROCMAP_QUERY {
        return map_query::find(worker, thread, args);
    }
    if terminal::is_change(args[1]) {
        return terminal::change(worker, call);
    }
    let resolved = row.resolve(args);
    if resolved.route != Route::GoHome || resolved.command.is_some() {
        return worker.forward(thread, row, args);
    }
    let status = Status(Cell::new([0; STATUS_BYTES]));
    let asked = [args[0], LITERAL, 0, 0, 0, 0];
    match worker.internal_call(thread, &STATUS, &asked, &status) {
        Verdict::Answer(0) if status.is_device() => {
            worker.migrate_home(thread, with_gap(row, resolved.gap))
        }
        Verdict::Answer(0) => {
            let memory = thread.memory();
            worker.forward_once(thread, Kind::Call, &UNKNOWN_CONTROL, args, &memory, None)
        }
        other => other,
    }
}

const STATUS_BYTES: usize = 144;

/// A `struct stat` that home fills.
struct Status(Cell<[u8; STATUS_BYTES]>);

impl Status {
    /// Whether this is a device with commands of its own: neither a terminal nor one of the memory
    /// devices (null, zero, random).
    fn is_device(&self) -> bool {
        const MEMORY: u32 = 1;
        let bytes = self.0.get();
        let word = |at: usize| {
            let bytes = bytes[at..at + 4].iter().rev();
            bytes.fold(0u32, |word, byte| word << 8 | u32::from(*byte))
        };
        let (mode, device) = (word(24), word(40));
        match mode & libc::S_IFMT {
            libc::S_IFBLK => true,
            libc::S_IFCHR => {
                let major = libc::major(u64::from(device));
                // Virtual and serial terminals; /dev/tty and consoles; pseudo-terminals.
                !matches!(major, MEMORY | 4 | 5 | 128..=143)
            }
            _ => false,
        }
    }
}

impl GuestMemory for Status {
    fn read_some(&self, _at: u64, _into: &mut [u8]) -> usize {
        0
    }

    fn write_some(&self, at: u64, from: &[u8]) -> usize {
        let mut bytes = self.0.get();
        let Some(into) = at
            .checked_sub(LITERAL)
            .and_then(|offset| bytes.get_mut(offset as usize..))
        else {
            return 0;
        };
        let n = from.len().min(into.len());
        into[..n].copy_from_slice(&from[..n]);
        self.0.set(bytes);
        n
    }

    fn writable(&self, _at: u64, bytes: u64) -> u64 {
        bytes
    }
}
