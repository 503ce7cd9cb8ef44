//! Mailboxes for the children of deputies: a child must have one before it is born.

use std::fs::File;
use std::os::fd::AsFd;
use std::sync::PoisonError;

use image::deputy::{GEOMETRY, PLACES, WINDOW_STRIDE, WINDOWS_MAX, raise_limits};
use sys::pidfd;
use sys::thread::lock;
use sys::window::{Call, Mailbox, Window};

use crate::lock_order::BIRTHS;
use crate::process::deputy::{DeputyThread, Place};

/// Returns a mailbox for a child of `thread`, in a window that the child will inherit. If all are
/// taken, makes another window through the thread's own mailbox. `None`: there can be no more.
///
/// The tracer needs `places` when a child is born, and only the tracer can resume a deputy's thread
/// that has stopped. So `places` is never locked over calls of the deputy: `births` keeps the lanes
/// apart instead.
pub(crate) fn free_mailbox(
    thread: &DeputyThread,
    mailbox: &mut Mailbox,
) -> Option<(Place, Mailbox)> {
    let deputy = &thread.deputy;
    let taken = || {
        let places = lock(&deputy.places);
        let take = |place: &Place| Some((place.clone(), place.window.take_mailbox()?));
        places.iter().find_map(take)
    };
    if let Some(newborn) = taken() {
        return Some(newborn);
    }
    let _rank = BIRTHS.enter();
    let _no_birth = deputy
        .births
        .write()
        .unwrap_or_else(PoisonError::into_inner);
    // Another lane may have made a window meanwhile.
    if let Some(newborn) = taken() {
        return Some(newborn);
    }
    let (first, count) = {
        let places = lock(&deputy.places);
        let first = places.first().map_or(PLACES[0], |place| place.address);
        (first, places.len() as u64)
    };
    if count >= WINDOWS_MAX {
        return None;
    }
    let place = more_window(thread, mailbox, first + count * WINDOW_STRIDE).ok()?;
    let free = place.window.take_mailbox()?;
    lock(&deputy.places).push(place.clone());
    Some((place, free))
}

/// Has the deputy map another window at `address`.
fn more_window(thread: &DeputyThread, mailbox: &mut Mailbox, address: u64) -> Result<Place, i32> {
    let pid = thread.deputy.pid;
    let _limits = raise_limits(pid).map_err(|_| libc::EAGAIN)?;
    let name = thread.place.address + mailbox.data_offset();
    let bytes = GEOMETRY.bytes() as u64;
    mailbox.data()[..16].copy_from_slice(b"homenode-window\0");
    let check = |result: i64| u64::try_from(result).map_err(|_| -result as i32);
    let mut call = |nr, args: &[u64]| check(mailbox.call(Call::new(nr, args)));
    let fd = call(libc::SYS_memfd_create, &[name, sys::memfd::flags().into()])?;
    let made = call(libc::SYS_ftruncate, &[fd, bytes]).and_then(|_| {
        let flags = (libc::MAP_SHARED | libc::MAP_FIXED_NOREPLACE) as u64;
        call(libc::SYS_mmap, &[address, bytes, 7, flags, fd, 0])?;
        let file = pidfd::getfd(thread.deputy.pidfd.as_fd(), fd as i32);
        let window = file.and_then(|file| Window::create(&File::from(file), GEOMETRY));
        window.map_err(|error| error.raw_os_error().unwrap_or(libc::ENOMEM))
    });
    mailbox.call(Call::new(libc::SYS_close, &[fd]));
    Ok(Place {
        window: made?,
        address,
    })
}
