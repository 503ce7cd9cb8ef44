//! Terminals and pseudoterminals: ioctl_tty(2).
#![allow(unsafe_code, reason = "these requests have no safe wrapper")]

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, FromRawFd};
use std::os::unix::fs::OpenOptionsExt;

/// The kernel's `struct termios` as words: the four sets of flags, then the line discipline and the control characters.
pub type Modes = [u32; 9];
/// `struct winsize`: rows, columns, and both in pixels.
pub type Size = [u16; 4];

/// Index of the output flags in [`Modes`].
pub const OUTPUT_FLAGS: usize = 1;
/// Index of the local flags.
pub const LOCAL_FLAGS: usize = 3;

/// Makes a request whose argument points to a `T`.
///
/// # Safety
/// The request reads or writes at most a `T`, for which all bit patterns are valid.
unsafe fn request<T>(terminal: impl AsFd, number: u64, mut value: T) -> io::Result<T> {
    // SAFETY: the caller vouches for the size, and `value` is a live local.
    let ret = unsafe {
        libc::syscall(
            libc::SYS_ioctl,
            terminal.as_fd().as_raw_fd(),
            number,
            &raw mut value,
        )
    };
    crate::check(ret).map(|_| value)
}

/// Returns the modes of a terminal. Fails for any other file.
pub fn modes(terminal: impl AsFd) -> io::Result<Modes> {
    // SAFETY: TCGETS writes a struct termios.
    unsafe { request(terminal, libc::TCGETS as _, Modes::default()) }
}

/// Sets the modes at once.
pub fn set_modes(terminal: impl AsFd, modes: Modes) -> io::Result<()> {
    // SAFETY: TCSETS reads a struct termios.
    unsafe { request(terminal, libc::TCSETS as _, modes) }.map(drop)
}

/// Returns the character that ends the input in these `modes`.
pub fn end_of_file(modes: &Modes) -> u8 {
    let at = 1 + libc::VEOF;
    modes[4 + at / 4].to_ne_bytes()[at % 4]
}

/// Returns the size of the window.
pub fn size(terminal: impl AsFd) -> io::Result<Size> {
    // SAFETY: TIOCGWINSZ writes a struct winsize.
    unsafe { request(terminal, libc::TIOCGWINSZ as _, Size::default()) }
}

/// Sets the size of the window. The foreground group gets SIGWINCH if that is a change.
pub fn set_size(terminal: impl AsFd, size: Size) -> io::Result<()> {
    // SAFETY: TIOCSWINSZ reads a struct winsize.
    unsafe { request(terminal, libc::TIOCSWINSZ as _, size) }.map(drop)
}

/// Returns the device number of a terminal, also if it has been opened as `/dev/tty`.
pub fn device(terminal: impl AsFd) -> io::Result<u32> {
    // SAFETY: TIOCGDEV writes an unsigned int.
    unsafe { request(terminal, libc::TIOCGDEV as _, 0) }
}

/// Makes a terminal the controlling one of the calling session leader.
pub fn control(terminal: impl AsFd) -> io::Result<()> {
    // SAFETY: no pointers are passed.
    crate::check(unsafe { libc::ioctl(terminal.as_fd().as_raw_fd(), libc::TIOCSCTTY, 0) }).map(drop)
}

/// Returns the number that the slave of a pseudoterminal has in `/dev/pts`. `None`: it is another terminal.
pub fn number(terminal: impl AsFd) -> Option<u32> {
    const SLAVES: u32 = 136;
    let device = device(terminal).ok()?.into();
    (libc::major(device) == SLAVES).then(|| libc::minor(device))
}

/// Makes a pseudoterminal with the lowest free number. Returns its master, which does not block.
pub fn open_master() -> io::Result<File> {
    let flags = libc::O_NOCTTY | libc::O_NONBLOCK;
    File::options()
        .read(true)
        .write(true)
        .custom_flags(flags)
        .open("/dev/ptmx")
}

/// Puts a `master` into packet mode, and opens its slave.
pub fn open_slave(master: &File) -> io::Result<File> {
    // Unlock the slave, and turn packet mode on.
    for (number, value) in [(libc::TIOCSPTLCK as _, 0i32), (libc::TIOCPKT as _, 1)] {
        // SAFETY: both requests read an int.
        unsafe { request(master, number, value) }?;
    }
    let flags = libc::O_RDWR | libc::O_NOCTTY | libc::O_CLOEXEC;
    // SAFETY: no pointers are passed.
    let fd = crate::check(unsafe { libc::ioctl(master.as_raw_fd(), libc::TIOCGPTPEER, flags) })?;
    // SAFETY: the kernel has just made this descriptor for us.
    Ok(unsafe { File::from_raw_fd(fd as i32) })
}
