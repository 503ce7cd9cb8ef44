//! Pseudo-terminals between the processes of a checkpoint, pty(7). Open MPI collects the output of its ranks by them.

use std::collections::HashMap;
use std::fs::File;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};

use anyhow::{Context, ensure};
use image::checkpoint::schema::{PseudoTerminal, Target};
use nix::fcntl::OFlag;
use nix::pty;
use nix::sys::termios::{self, ControlFlags, InputFlags, LocalFlags, OutputFlags, SetArg};

use super::Found;
use crate::checkpoint::{duplicate, has_event};

/// Device number of /dev/ptmx, which all masters have.
const MASTER: u64 = libc::makedev(5, 2);
/// Major number of slaves; the minor one is their index.
const SLAVES: u32 = 136;

/// Whether a character device is an end of a pseudo-terminal.
pub(crate) fn is_end(device: u64) -> bool {
    device == MASTER || libc::major(device) == SLAVES
}

/// The pseudo-terminals of the processes of a checkpoint.
#[derive(Default)]
pub(crate) struct PseudoTerminals {
    all: Vec<Held>,
    /// By the device numbers of their slaves.
    by_device: HashMap<u64, u32>,
}

struct Held {
    /// The first descriptor, for messages.
    name: String,
    master: Option<OwnedFd>,
    has_slave: bool,
}

impl PseudoTerminals {
    /// Adds a descriptor that [`is_end`].
    pub(super) fn add(&mut self, found: &Found) -> anyhow::Result<Target> {
        let is_master = found.meta.rdev() == MASTER;
        let slave = match found.info.field("tty-index:").filter(|_| is_master) {
            Some(index) => libc::makedev(SLAVES, index.parse()?),
            None => found.meta.rdev(),
        };
        let end = duplicate(found.pid, found.number)?;
        // Nothing reads from a terminal without consuming.
        ensure!(
            !has_event(&end, libc::POLLIN),
            "it has unread data: try again later"
        );
        let next = self.all.len() as u32;
        let index = *self.by_device.entry(slave).or_insert(next);
        if index == next {
            self.all.push(Held {
                name: format!("{} of process {}", found.name(), found.pid),
                master: None,
                has_slave: false,
            });
        }
        let held = &mut self.all[index as usize];
        match is_master {
            true => held.master = Some(end),
            false => held.has_slave = true,
        }
        Ok(Target::PseudoTerminal { index, is_master })
    }

    /// Describes them. `controlling`: the controlling terminals of the processes.
    ///
    /// # Errors
    /// Also if another process has the other end of one.
    pub(crate) fn save(self, controlling: &[u64]) -> anyhow::Result<Vec<PseudoTerminal>> {
        let controls = controlling.iter().find_map(|of| self.by_device.get(of));
        if let Some(held) = controls.map(|index| &self.all[*index as usize]) {
            anyhow::bail!(
                "{} is the controlling terminal of a saved process",
                held.name
            );
        }
        let save = |held: Held| {
            let is_whole = |master: &OwnedFd| held.has_slave || has_event(master, libc::POLLHUP);
            let master = held.master.filter(is_whole).with_context(|| {
                format!("{} is a terminal to a process that is not saved", held.name)
            })?;
            let settings = termios::tcgetattr(&master)?;
            Ok(PseudoTerminal {
                modes: [
                    settings.input_flags.bits(),
                    settings.output_flags.bits(),
                    settings.control_flags.bits(),
                    settings.local_flags.bits(),
                ],
                characters: settings.control_chars,
            })
        };
        self.all.into_iter().map(save).collect()
    }
}

/// Makes a pseudo-terminal. Returns its slave and its master.
pub(crate) fn make(saved: &PseudoTerminal) -> anyhow::Result<[File; 2]> {
    let master = pty::posix_openpt(OFlag::O_RDWR | OFlag::O_NOCTTY | OFlag::O_CLOEXEC)?;
    pty::unlockpt(&master)?;
    let slave = File::options()
        .read(true)
        .custom_flags(libc::O_NOCTTY)
        .open(pty::ptsname_r(&master)?)?;
    let mut settings = termios::tcgetattr(&slave)?;
    let [input, output, control, local] = saved.modes;
    settings.input_flags = InputFlags::from_bits_retain(input);
    settings.output_flags = OutputFlags::from_bits_retain(output);
    settings.control_flags = ControlFlags::from_bits_retain(control);
    settings.local_flags = LocalFlags::from_bits_retain(local);
    settings.control_chars = saved.characters;
    termios::tcsetattr(&slave, SetArg::TCSANOW, &settings)?;
    Ok([slave, OwnedFd::from(master).into()])
}
