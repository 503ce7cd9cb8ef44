//! Home's end of the shortcut of a pipe (`protocol::messages::pipes`).

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};

use nix::fcntl::{FcntlArg, fcntl};
use nix::unistd::{Pid, getpgid};
use protocol::messages::pipes::{CAPACITY_MAX, End, Step};
use protocol::messages::with_data;
use protocol::{Kind, LaneError, Receiver, Sender};
use sys::proc_text::fdinfo::FdInfo;
use sys::thread::SMALL_STACK_BYTES;
use syscalls::descriptors::NEARLY_HIGH;

/// `f_type` of pipes, statfs(2).
pub(crate) const FILE_SYSTEM: u64 = 0x5049_5045;
/// Flags with which a pipe is more than a stream of bytes that blocks.
const UNUSUAL: i32 =
    libc::O_NONBLOCK | libc::O_DIRECT | libc::O_ASYNC | libc::O_RDWR | libc::O_PATH;

/// Serves the lane for pipe `inode` until it ends. `is_guest` tells the processes of its host.
pub(crate) fn serve(
    inode: u64,
    (mut sender, mut receiver): (Sender, Receiver),
    is_guest: impl Fn(i32) -> bool,
) -> Result<(), LaneError> {
    let ends = find_ends(inode, is_guest, |_| true).unwrap_or_default();
    with_data::encode(&ends, &[], sender.begin())?;
    sender.send(Kind::Pipe, 0)?;
    let mut taken = None;
    loop {
        let (step, given) = with_data::decode(receiver.recv()?.payload)?;
        let mut content = Vec::new();
        let capacity = match step {
            Step::Take => {
                taken = Pipe::open(inode, &ends);
                taken.as_ref().map(|pipe| {
                    pipe.empty_into(&mut content);
                    pipe.capacity
                })
            }
            Step::Check => taken
                .as_ref()
                .filter(|pipe| pipe.is_empty())
                .map(|pipe| pipe.capacity),
            // Closed before the answer: the next reader may have to find that no writer is left.
            Step::GiveBack => taken.take().map(|pipe| {
                let capacity = pipe.capacity;
                pipe.give_back(given);
                capacity
            }),
        };
        with_data::encode(&capacity.unwrap_or(0), &content, sender.begin())?;
        sender.send(Kind::Pipe, 0)?;
    }
}

/// Returns the ends of a pipe in the processes that are `meant`. `None`: reader or writer is missing, an end is
/// unusual, or a process hides its descriptors and `may_have_one`.
fn find_ends(
    inode: u64,
    meant: impl Fn(i32) -> bool,
    may_have_one: impl Fn(i32) -> bool,
) -> Option<Vec<End>> {
    let (name, mut ends) = (format!("pipe:[{inode}]"), Vec::new());
    let is_hidden = |error: &io::Error| error.kind() == io::ErrorKind::PermissionDenied;
    for pid in sys::proc_text::processes().filter(|pid| meant(*pid)) {
        let fds = match sys::proc_text::descriptors(pid) {
            Ok(fds) => fds,
            Err(error) if is_hidden(&error) && may_have_one(pid) => return None,
            Err(_) => continue,
        };
        for fd in fds {
            match fs::read_link(format!("/proc/{pid}/fd/{fd}")) {
                Ok(link) if link.as_os_str() == name.as_str() => ends.push(usual_end(pid, fd)?),
                Err(error) if is_hidden(&error) && may_have_one(pid) => return None,
                _ => {}
            }
        }
    }
    let has = |writes| ends.iter().any(|end| end.writes == writes);
    (has(true) && has(false)).then_some(ends)
}

fn usual_end(pid: i32, fd: i32) -> Option<End> {
    let flags = FdInfo::of(pid, fd).ok()?.flags()?;
    let writes = flags & libc::O_WRONLY != 0;
    // Calls about high descriptors do not pass the host's workers.
    (flags & UNUSUAL == 0 && fd < NEARLY_HIGH as i32).then_some(End { pid, fd, writes })
}

/// A pipe whose content is on a host.
struct Pipe {
    /// Reads and writes without waiting.
    file: File,
    capacity: usize,
}

impl Pipe {
    /// Opens the pipe, if these are all its ends on this machine.
    fn open(inode: u64, ends: &[End]) -> Option<Pipe> {
        let End { pid, fd, .. } = *ends.first()?;
        // sudo and its like hide their descriptors. In a pipeline they have the group of the others.
        let group = |pid| getpgid(Some(Pid::from_raw(pid)));
        (find_ends(inode, |_| true, |other| group(other) == group(pid))? == ends).then_some(())?;
        let file = File::options()
            .read(true)
            .write(true)
            .custom_flags(libc::O_NONBLOCK | libc::O_NOCTTY)
            .open(format!("/proc/{pid}/fd/{fd}"))
            .ok()?;
        let capacity = fcntl(&file, FcntlArg::F_GETPIPE_SZ).ok()? as usize;
        (file.metadata().ok()?.ino() == inode && capacity <= CAPACITY_MAX).then_some(())?;
        // A pipe that may not grow could not take its content back after a stranger has written to it.
        let resize = |bytes: usize| fcntl(&file, FcntlArg::F_SETPIPE_SZ(bytes as i32)).ok();
        resize(capacity * 2)?;
        let capacity = resize(capacity)? as usize;
        Some(Pipe { file, capacity })
    }

    fn is_empty(&self) -> bool {
        sys::room::unread(&self.file).is_ok_and(|bytes| bytes == 0)
    }

    fn empty_into(&self, content: &mut Vec<u8>) {
        let from = content.len();
        content.resize(from + self.capacity, 0);
        // One read takes all, and so cuts no write in two. EAGAIN: there is nothing.
        let bytes = (&self.file).read(&mut content[from..]).unwrap_or(0);
        content.truncate(from + bytes);
    }

    /// Puts `given` in front of what a stranger has written meanwhile. The pipe grows if it has no room for both.
    fn give_back(self, given: &[u8]) {
        let mut content = given.to_vec();
        self.empty_into(&mut content);
        let (mut rest, mut capacity) = (content.as_slice(), self.capacity as i32);
        while !rest.is_empty() {
            if let Ok(bytes) = (&self.file).write(rest) {
                rest = &rest[bytes..];
                continue;
            }
            let doubled = capacity.saturating_mul(2);
            match fcntl(&self.file, FcntlArg::F_SETPIPE_SZ(doubled)) {
                Ok(grown) => capacity = grown,
                Err(_) => return self.write_later(rest.to_vec()),
            }
        }
    }

    /// Writes `rest` when the readers make room, as a writer that has been blocked. It is dropped when they have ended.
    fn write_later(self, rest: Vec<u8>) {
        let link = format!("/proc/self/fd/{}", self.file.as_raw_fd());
        let started = File::options()
            .write(true)
            .open(link)
            .and_then(|mut writer| {
                sys::thread::spawn("pipe-rest", SMALL_STACK_BYTES, move || {
                    drop(writer.write_all(&rest))
                })
            });
        if let Err(error) = started {
            tracing::warn!("data of a pipe are lost: {error}");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::fd::OwnedFd;

    use super::*;

    #[test]
    fn a_host_gets_no_pipe_of_others_and_loses_nothing_to_a_stranger() -> io::Result<()> {
        let (reader, mut writer) = io::pipe()?;
        let mut reader = File::from(OwnedFd::from(reader));
        let inode = reader.metadata()?.ino();
        assert_eq!(find_ends(inode, |_| false, |_| true), None);
        let ends =
            find_ends(inode, |pid| pid as u32 == std::process::id(), |_| true).expect("both ends");
        assert!(Pipe::open(inode, &[]).is_none() && Pipe::open(inode, &ends[..1]).is_none());
        let pipe = Pipe::open(inode, &ends).expect("a pipe of our own");
        writer.write_all(b"stranger")?;
        assert!(!pipe.is_empty());
        let (given, mut all) = (vec![7; pipe.capacity], Vec::new());
        pipe.give_back(&given);
        drop(writer);
        reader.read_to_end(&mut all)?;
        assert!(all == [&given[..], b"stranger"].concat());
        Ok(())
    }

    #[test]
    fn what_does_not_fit_follows_before_the_end_of_file() -> io::Result<()> {
        let (mut reader, writer) = io::pipe()?;
        let file = File::from(OwnedFd::from(writer));
        let rest = vec![7; 4 << 20];
        let mut all = Vec::new();
        Pipe { file, capacity: 0 }.write_later(rest.clone());
        reader.read_to_end(&mut all)?;
        assert!(all == rest);
        Ok(())
    }
}
