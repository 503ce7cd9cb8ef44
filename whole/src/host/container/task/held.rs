//! The stand-ins for what a task inherits. Each has the kind of home's file, and holds what the task writes.

use std::fs::{File, FileTimes};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::net::Shutdown;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::time::SystemTime;

use nix::fcntl::{FcntlArg, OFlag, fcntl};
use node::api::job_setup::JOBS_MAX;
use node::api::task::Dropped;
use replica::Time;

use super::changes::{Content, Timed};
use super::view::View;
use crate::host::container::leader::reopen;
use crate::host::container::pty::Pty;
use crate::shared::by_proc;
use crate::shared::console::FromLeader;
use crate::shared::job::{Source, Spec};
use crate::shared::transaction::{Access, Held, Step, Supply};

/// Most bytes for one pipe, socket or terminal. Its reader may want only the first.
const OUTPUT_BYTES_MAX: usize = 64 << 20;

/// The longest tick of the clock that dates files.
const TICK_NANOS: i64 = 10_000_000;

/// The output for a pipe, a socket or the terminal.
type Streamed = (Step, Content);

/// All but the terminal have their index among the task's files.
#[derive(Default)]
pub(super) struct Descriptors {
    /// Our ends of pipes and sockets, and what has come from them.
    streams: Vec<(usize, File, Vec<u8>)>,
    terminal: Option<(Pty, Vec<u8>)>,
    /// The regular files that it writes, and those that it reads, with their first offsets.
    written: Vec<(usize, File, u64)>,
    read: Vec<(usize, File, u64)>,
    /// Its ends of the inputs that have one byte, which shows whether it reads them.
    baited: Vec<File>,
    /// Ends that have to stay open.
    kept: Vec<OwnedFd>,
}

/// Returns a pipe with so many `tokens`, open for reading and writing.
fn jobserver(tokens: u32) -> io::Result<File> {
    let (read, mut write) = io::pipe()?;
    write.write_all(&vec![b'+'; tokens.min(JOBS_MAX) as usize])?;
    File::options().read(true).write(true).open(by_proc(&read))
}

fn set_flags(file: &File, flags: i32) -> io::Result<()> {
    Ok(fcntl(file, FcntlArg::F_SETFL(OFlag::from_bits_truncate(flags))).map(drop)?)
}

impl Descriptors {
    /// Returns the files of the task, too.
    pub(super) fn open(spec: &Spec, view: &mut View) -> Result<(Self, Vec<OwnedFd>), Dropped> {
        let (mut all, mut files) = (Descriptors::default(), Vec::new());
        if let Some(terminal) = &spec.terminal {
            all.terminal = Some((Pty::open(terminal, None)?, Vec::new()));
        }
        for (index, inherited) in spec.files.iter().enumerate() {
            let file = match (&inherited.source, &all.terminal) {
                (Source::Tokens(count), _) => jobserver(*count)?,
                (Source::Terminal, Some((pty, _))) => pty.slave().try_clone()?,
                (
                    Source::Path {
                        path,
                        flags,
                        offset,
                    },
                    _,
                ) => {
                    view.open(0, path.as_ref(), *flags)?;
                    let file = reopen(path, *flags, *offset).map_err(io::Error::other)?;
                    all.read.push((index, file.try_clone()?, *offset));
                    file
                }
                (Source::Held(held, flags), _) => all.hold(index, *held, *flags)?,
                _ => return Err(io::Error::from(io::ErrorKind::InvalidInput).into()),
            };
            files.push(file.into());
        }
        Ok((all, files))
    }

    fn hold(&mut self, index: usize, held: Held, flags: i32) -> io::Result<File> {
        let (ours, theirs, supply): (OwnedFd, OwnedFd, _) = match held {
            Held::File(size) => {
                let memory = sys::memfd::create(c"homenode-output")?;
                memory.set_len(size)?;
                // A read changes this time.
                memory.set_times(FileTimes::new().set_accessed(SystemTime::UNIX_EPOCH))?;
                let file = reopen(by_proc(&memory).as_ref(), flags, size);
                let file = file.map_err(io::Error::other)?;
                self.written.push((index, file.try_clone()?, size));
                return Ok(file);
            }
            Held::Output => io::pipe().map(|(read, write)| (read.into(), write.into(), None))?,
            Held::Input(supply) => {
                io::pipe().map(|(read, write)| (write.into(), read.into(), Some(supply)))?
            }
            Held::Socket(supply) => {
                let (ours, theirs) = UnixStream::pair()?;
                if supply == Supply::End {
                    ours.shutdown(Shutdown::Write)?;
                }
                (ours.into(), theirs.into(), Some(supply))
            }
        };
        let (mut ours, theirs) = (File::from(ours), File::from(theirs));
        set_flags(&ours, libc::O_NONBLOCK).and_then(|()| set_flags(&theirs, flags))?;
        if supply == Some(Supply::Bytes) {
            ours.write_all(b"\n")?;
            self.baited.push(theirs.try_clone()?);
        }
        self.kept.push(theirs.try_clone()?.into());
        match held {
            Held::Input(Supply::End) => {}
            Held::Input(_) => self.kept.push(ours.into()),
            _ => self.streams.push((index, ours, Vec::new())),
        }
        Ok(theirs)
    }

    /// Returns the files that have to be [drained](Self::drain) when they are readable.
    pub(super) fn outputs(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        let streams = self.streams.iter().map(|(_, file, _)| file.as_fd());
        streams.chain(self.terminal.iter().map(|(pty, _)| pty.events().0))
    }

    pub(super) fn drain(&mut self) -> Result<(), Dropped> {
        for (_, file, bytes) in &mut self.streams {
            match file.take(OUTPUT_BYTES_MAX as u64).read_to_end(bytes) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                _ => return Err(Dropped::by_rule("it ends or floods an output")),
            }
        }
        if let Some((pty, bytes)) = &mut self.terminal {
            for message in pty.drain() {
                if let FromLeader::Shown(shown) = message {
                    bytes.extend(shown);
                }
            }
        }
        match self.streamed() <= OUTPUT_BYTES_MAX {
            true => Ok(()),
            false => Err(Dropped::by_rule("it ends or floods an output")),
        }
    }

    fn streamed(&self) -> usize {
        let streams = self.streams.iter().map(|(.., bytes)| bytes);
        (streams
            .chain(self.terminal.iter().map(|(_, bytes)| bytes))
            .map(Vec::len))
        .sum()
    }

    /// Checks that the task has read no input. Returns how many bytes it has written.
    pub(super) fn check(&self) -> Result<u64, Dropped> {
        if (self.baited.iter()).any(|file| sys::room::unread(file).ok() != Some(1)) {
            return Err(Dropped::by_rule(
                "it reads a pipe or a socket that it has inherited",
            ));
        }
        let grown = |(_, file, start): &(_, File, u64)| {
            file.metadata().map_or(0, |it| it.len().abs_diff(*start))
        };
        Ok(self.written.iter().map(grown).sum::<u64>() + self.streamed() as u64)
    }

    /// Checks that a lock or an attribute of the file behind a `link` would not concern an inherited descriptor.
    pub(super) fn exclude(&self, link: &str, access: Access) -> Result<(), Dropped> {
        let id = |meta: std::fs::Metadata| (meta.dev(), meta.ino());
        let wanted = std::fs::metadata(link).map(id).ok();
        let mut files = self.written.iter().chain(&self.read);
        match access != Access::None && files.any(|(_, it, _)| it.metadata().map(id).ok() == wanted)
        {
            true => Err(Dropped::by_rule(
                "it locks or changes a file that it has inherited",
            )),
            false => Ok(()),
        }
    }

    /// Returns the steps for regular files, and those for the others.
    pub(super) fn conclude(mut self) -> Result<(Vec<Timed>, Vec<Streamed>), Dropped> {
        self.drain().and_then(|()| self.check())?;
        let mut steps = Vec::new();
        for (index, mut file, start) in self.read {
            let moved = file.stream_position().unwrap_or(start).wrapping_sub(start);
            if moved != 0 && file.metadata()?.is_file() {
                steps.push((
                    Time::default(),
                    Step::Seek(index, moved.cast_signed()),
                    None,
                ));
            }
        }
        for (index, mut file, start) in self.written {
            let (meta, end) = (file.metadata()?, file.stream_position()?);
            let (mut content, mut before) = (File::open(by_proc(&file))?, Vec::new());
            // The part that home has is a hole, up to the page in which the task has begun.
            let data = rustix::fs::seek(&content, rustix::fs::SeekFrom::Data(0)).unwrap_or(start);
            content.seek(SeekFrom::Start(data.min(start)))?;
            let own_page = start.saturating_sub(data);
            (&content)
                .take(own_page.min(4096))
                .read_to_end(&mut before)?;
            let has_used_rest = start > 0 && meta.atime() != 0 || own_page >= 4096;
            if has_used_rest || meta.len() < start || before.iter().any(|byte| *byte != 0) {
                return Err(Dropped::by_rule(
                    "it uses earlier bytes of a file that it has inherited",
                ));
            }
            // Output that follows a change within a tick of the clock may announce that change.
            let nanos = meta.ctime_nsec() + TICK_NANOS;
            let time = Time {
                seconds: meta.ctime() + nanos / 1_000_000_000,
                nanos: (nanos % 1_000_000_000) as u32,
            };
            let bytes = meta.len() - start;
            let output = Step::Output(Some(index), bytes);
            steps.extend((bytes > 0).then_some((time, output, Some(Content::Rest(content)))));
            let moved = end.wrapping_sub(meta.len()).cast_signed();
            steps.extend((moved != 0).then_some((time, Step::Seek(index, moved), None)));
        }
        let streams = self
            .streams
            .into_iter()
            .map(|(index, _, bytes)| (Some(index), bytes));
        let streams = streams.chain(self.terminal.map(|(_, bytes)| (None, bytes)));
        let output = |(index, bytes): (_, Vec<u8>)| {
            (
                Step::Output(index, bytes.len() as u64),
                Content::Bytes(bytes),
            )
        };
        let streams = streams.filter(|(_, bytes)| !bytes.is_empty());
        Ok((steps, streams.map(output).collect()))
    }
}
