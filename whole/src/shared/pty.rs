//! A pseudoterminal that stands for a terminal on the other machine. It edits no input, and reports changes of its
//! modes, so that the other terminal does all that the user sees.

use std::fs::File;
use std::io::{self, Read};

use sys::terminal::{self, LOCAL_FLAGS, Modes, OUTPUT_FLAGS, Size};

use crate::shared::console::PIECE_BYTES;

/// The first byte of a read in packet mode, if data follow; and the bit that says that the modes were set.
/// ioctl_tty(2).
const PACKET_DATA: u8 = 0;
const PACKET_MODES: u8 = 64;

/// What a process has done with the slave.
pub(crate) enum Output {
    Shown(Vec<u8>),
    Modes(Modes),
}

fn with_external_editing(mut modes: Modes) -> Modes {
    modes[LOCAL_FLAGS] |= libc::EXTPROC;
    modes
}

/// Opens the slave of a new `master`, with the `modes` and `size` of the other terminal.
pub(crate) fn open_slave(master: &File, modes: Modes, size: Size) -> io::Result<File> {
    let slave = terminal::open_slave(master)?;
    terminal::set_modes(&slave, with_external_editing(modes))?;
    terminal::set_size(&slave, size).map(|()| slave)
}

/// Returns what has been done next. `known`: the modes that the other terminal has.
pub(crate) fn read(mut master: &File, known: &mut Modes) -> io::Result<Output> {
    let mut packet = [0; 1 + PIECE_BYTES];
    loop {
        let bytes = master.read(&mut packet)?;
        match packet[..bytes]
            .split_first()
            .ok_or(io::ErrorKind::UnexpectedEof)?
        {
            (&PACKET_DATA, shown) => return Ok(Output::Shown(as_written(shown, known))),
            (status, _) if status & PACKET_MODES != 0 => {
                let mut modes = terminal::modes(master)?;
                if modes != with_external_editing(modes) {
                    terminal::set_modes(master, with_external_editing(modes))?;
                }
                modes[LOCAL_FLAGS] &= !libc::EXTPROC;
                if std::mem::replace(known, modes) != modes {
                    return Ok(Output::Modes(modes));
                }
            }
            _ => {}
        }
    }
}

/// Removes the carriage returns that the pseudoterminal has added: the other terminal adds them again.
fn as_written(shown: &[u8], modes: &Modes) -> Vec<u8> {
    const ADDS: u32 = libc::OPOST | libc::ONLCR;
    let is_added =
        |at: usize| modes[OUTPUT_FLAGS] & ADDS == ADDS && shown[at..].starts_with(b"\r\n");
    (0..shown.len())
        .filter(|at| !is_added(*at))
        .map(|at| shown[at])
        .collect()
}
