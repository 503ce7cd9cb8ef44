//! System calls whose buffers do not fit into the deputy's mailbox: the deputy maps memory for them.

use sys::window::{Call, Mailbox};
use syscalls::wire::WireCall;

use crate::process::deputy::{DeputyThread, has_returned};

/// Most bytes that are copied to the deputy at once.
const PART_BYTES: usize = 512 * 1024;

/// Executes `call` on the deputy's thread by `make`, with its buffers in a mapping of their own.
/// Returns its result.
pub(crate) fn execute(
    thread: &DeputyThread,
    mailbox: &mut Mailbox,
    call: &WireCall<'_>,
    make: impl FnOnce(&mut Mailbox, Call) -> i64,
) -> i64 {
    let bytes = call.space_bytes().max(1) as u64;
    let access = (libc::PROT_READ | libc::PROT_WRITE) as u64;
    let flags = (libc::MAP_PRIVATE | libc::MAP_ANONYMOUS) as u64;
    let no_file = u64::MAX;
    let args = [0, bytes, access, flags, no_file, 0];
    let mapped = mailbox.call(Call::new(libc::SYS_mmap, &args));
    let Ok(address) = u64::try_from(mapped) else {
        return mapped;
    };
    let mut space = vec![0; call.space_bytes()];
    let args = call.place(&mut space, address);
    let nr = u64::from(call.nr);
    let result = match fill(thread, mailbox, address, &space) {
        Ok(()) => make(mailbox, Call { nr, args }),
        Err(errno) => errno,
    };
    // Below that result the memory is gone, and perhaps the thread.
    if has_returned(result) {
        mailbox.call(Call::new(libc::SYS_munmap, &[address, bytes]));
    }
    result
}

/// Copies `bytes` to `address` in the deputy. The deputy does that itself: so no right to access it
/// is needed, whatever credentials it has taken.
fn fill(
    thread: &DeputyThread,
    mailbox: &mut Mailbox,
    address: u64,
    bytes: &[u8],
) -> Result<(), i64> {
    let base = thread.place.address + mailbox.data_offset();
    let mut to = address;
    for part in bytes.chunks(PART_BYTES) {
        let length = part.len() as u64;
        // Two vectors, then the bytes that the first one refers to.
        let head = [base + 32, length, to, length].map(u64::to_le_bytes);
        let data = mailbox.data();
        data[..32].copy_from_slice(head.as_flattened());
        data[32..32 + part.len()].copy_from_slice(part);
        let pid = thread.deputy.pid as u64;
        let args = [pid, base, 1, base + 16, 1, 0];
        match mailbox.call(Call::new(libc::SYS_process_vm_writev, &args)) {
            n if n == length as i64 => to += length,
            n if n < 0 => return Err(n),
            _ => return Err(-i64::from(libc::EFAULT)),
        }
    }
    Ok(())
}
