//! The input of a detached job. What a pipe has at the start goes to the host before the command runs, so home can
//! leave at once. A pipe that is idle or slow stays connected instead.

use std::fs::File;
use std::io::{self, Read, Seek};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::FileTypeExt;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use nix::fcntl::{FcntlArg, SpliceFFlags, fcntl, tee};
use nix::poll::PollFlags;

use crate::client::inherit::Inheritance;
use crate::shared::job::{Channel, INPUT_BYTES_MAX, Inherited, Source, Spec};
use crate::shared::threads;
use crate::shared::untold::say;

/// An input that has not ended in this time is idle or slow.
const ENDS_WITHIN: Duration = Duration::from_secs(1);
const POLL_EVERY: Duration = Duration::from_millis(10);
/// With so many bytes in a pipe its writer may be waiting for room.
const CROWDED_BYTES: usize = 32 << 10;

/// Returns what a detached job keeps of an `inheritance`, and the files of its streams.
pub(super) fn prepare(inheritance: &Inheritance) -> anyhow::Result<(Spec, Vec<OwnedFd>)> {
    let (mut spec, mut streams) = (inheritance.spec.clone(), inheritance.streams());
    let (deadline, mut files) = (Instant::now() + ENDS_WITHIN, Vec::new());
    for Inherited {
        mut numbers,
        source,
    } in std::mem::take(&mut spec.files)
    {
        let stream = matches!(source, Source::Stream(_))
            .then(|| streams.next())
            .flatten();
        numbers.retain(|number| ![1, 2].contains(number));
        let is_input = source == Source::Stream(Channel::Input)
            || source == Source::Stream(Channel::Duplex) && numbers.contains(&0);
        let source = match (source, stream) {
            (source @ Source::Path { .. }, _) => source,
            (_, Some(stream)) if is_input && !numbers.is_empty() => {
                let file = File::from(stream.try_clone_to_owned()?);
                // A terminal stays with the user.
                if std::io::IsTerminal::is_terminal(&file) {
                    continue;
                }
                let copy = gather(&file, deadline).context("read the job's input")?;
                let source = match &copy {
                    Some(copy) => Source::Ahead(copy.metadata()?.len()),
                    None => Source::Stream(Channel::Input),
                };
                files.push(copy.unwrap_or(file).into());
                source
            }
            _ => continue,
        };
        spec.files.push(Inherited { numbers, source });
    }
    if !spec.files.iter().any(|file| file.numbers.contains(&0)) {
        let source = Source::Path {
            path: "/dev/null".into(),
            flags: libc::O_RDONLY,
            offset: 0,
        };
        spec.files.push(Inherited {
            numbers: vec![0],
            source,
        });
    }
    Ok((spec, files))
}

/// Returns a copy of all of an `input`. `None`: it has little so far, and has not ended by the `deadline`.
fn gather(input: &File, deadline: Instant) -> anyhow::Result<Option<File>> {
    let kind = input.metadata()?.file_type();
    let mut copy = sys::memfd::create(c"homenode-input")?;
    let is_crowded = || sys::room::unread(input).is_ok_and(|bytes| bytes >= CROWDED_BYTES);
    let mut has_ended = !kind.is_fifo() && !kind.is_socket();
    while !has_ended && !is_crowded() {
        if Instant::now() > deadline {
            return Ok(None);
        }
        // nix has no name for POLLRDHUP, and `threads::poll` reports it as an error.
        let end = Some((input.as_fd(), PollFlags::from_bits_retain(libc::POLLRDHUP)));
        has_ended = !threads::poll([end], Some(POLL_EVERY))[0].is_empty();
    }
    if has_ended && kind.is_fifo() {
        // The pipe keeps its bytes, as for the loop in `ls | while read name; do mosexec --detach …; done`.
        let (mut reader, writer) = io::pipe()?;
        fcntl(
            &writer,
            FcntlArg::F_SETPIPE_SZ(fcntl(input, FcntlArg::F_GETPIPE_SZ)?),
        )?;
        tee(input, writer, usize::MAX >> 1, SpliceFFlags::empty())?;
        io::copy(&mut reader, &mut copy)?;
    } else {
        let offset = (&*input).stream_position();
        let bytes = io::copy(
            &mut Patient(input, false).take(INPUT_BYTES_MAX + 1),
            &mut copy,
        )?;
        // So does a file.
        let _ = offset.map(|offset| (&*input).seek(io::SeekFrom::Start(offset)));
        ensure!(
            bytes <= INPUT_BYTES_MAX,
            "--detach takes at most {} MiB from a pipe: write them to a file, and give the job that with `< FILE`",
            INPUT_BYTES_MAX >> 20
        );
    }
    copy.rewind()?;
    Ok(Some(copy))
}

/// An input that may not block, and whether the user knows that mosexec waits for it.
struct Patient<'a>(&'a File, bool);

impl Read for Patient<'_> {
    fn read(&mut self, room: &mut [u8]) -> io::Result<usize> {
        let input = [Some((self.0.as_fd(), PollFlags::POLLIN))];
        while threads::poll(input, Some(ENDS_WITHIN))[0].is_empty() {
            if !std::mem::replace(&mut self.1, true) {
                say(&[
                    "the job starts when its input has ended (`< /dev/null` gives it none)"
                        .to_owned(),
                ]);
            }
        }
        self.0.read(room)
    }
}
