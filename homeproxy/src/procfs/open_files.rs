//! Which descriptors of a process refer to files of procfs that describe a body.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use image::capture::maps;
use protocol::messages::procfs::BodyFile;
use sys::pidfd;
use sys::proc_text::fdinfo::FdInfo;
use sys::thread::lock;

use crate::cpus::CpuFile;
use crate::process::deputy::Deputy;
use crate::process::parts::{AtHome, Fate, Part};

/// Most texts that one process may have read in part.
pub(super) const TEXTS_MAX: usize = 16;

/// Descriptors of a process that may refer to files of procfs.
#[derive(Default)]
pub(crate) struct OpenFiles {
    /// Whether `noted` has ever had a member.
    any: AtomicBool,
    /// Numbers of descriptors that may be such files.
    noted: Mutex<BTreeSet<i32>>,
    /// Texts read from their start and not yet to their end.
    pub(crate) texts: Mutex<Vec<Text>>,
}

/// A text of which the process has read a part: descriptor, link, all of it.
pub(crate) type Text = (i32, String, Vec<u8>);

impl OpenFiles {
    /// Returns those of a child, or of the same process after an execve or a move.
    fn inherit(&self) -> OpenFiles {
        let noted = lock(&self.noted).clone();
        OpenFiles {
            any: AtomicBool::new(!noted.is_empty()),
            noted: Mutex::new(noted),
            texts: Mutex::new(lock(&self.texts).clone()),
        }
    }

    /// Finds the procfs descriptors of process `pid`, whose calls were not watched until now, and
    /// reads the texts that it has read in part: elsewhere it continues with the same ones.
    pub(crate) fn find(pid: i32) -> OpenFiles {
        let own = OpenFiles::default();
        for (fd, link) in sys::proc_text::links(pid) {
            let link = link.to_string_lossy();
            if CpuFile::named(&link).is_some() {
                own.note(fd, !is_read_in_part(pid, fd));
            } else if let Some(named) = Named::parse(&link) {
                own.note(fd, true);
                if !named.file.is_positional()
                    && is_read_in_part(pid, fd)
                    && lock(&own.texts).len() < TEXTS_MAX
                    && let Ok(text) = take_text(pid, fd, &link)
                {
                    lock(&own.texts).push((fd, link.into_owned(), text));
                }
            }
        }
        own
    }

    /// The process runs at home again, and is still stopped: what it has read in part continues
    /// there. The kernel has computed the place in these files from the memory of the deputy.
    fn continue_at_home(&self, process: BorrowedFd<'_>) {
        for (fd, link, text) in lock(&self.texts).drain(..) {
            if let Err(error) = reposition(process, fd, &link, &text) {
                tracing::debug!("continue {link} at descriptor {fd}: {error}");
            }
        }
    }

    /// Remembers whether descriptor `fd` may be such a file.
    pub(crate) fn note(&self, fd: i32, is_noted: bool) {
        if is_noted {
            lock(&self.noted).insert(fd);
            self.any.store(true, Ordering::SeqCst);
        } else if self.any.load(Ordering::SeqCst) {
            lock(&self.noted).remove(&fd);
        }
    }

    /// Whether descriptor `fd` may be such a file.
    pub(crate) fn is_noted(&self, fd: i32) -> bool {
        self.any.load(Ordering::SeqCst) && lock(&self.noted).contains(&fd)
    }
}

fn is_read_in_part(pid: i32, fd: i32) -> bool {
    FdInfo::of(pid, fd).is_ok_and(|info| info.position().is_some_and(|position| position != 0))
}

/// Returns a text of the file behind `fd` of process `pid`, which that has read in part, and moves its position to where it continues.
///
/// The kernel has kept the rest of the last record, and goes on with the next mapping. What lies before that may have another length by now.
fn take_text(pid: i32, fd: i32, link: &str) -> io::Result<Vec<u8>> {
    let mut file = File::from(pidfd::getfd(pidfd::open(pid)?.as_fd(), fd)?);
    let mut rest = Vec::new();
    file.read_to_end(&mut rest)?;
    let mut text = fs::read(link)?;
    text.truncate(place_of_rest(&text, &rest));
    file.rewind()?;
    file.seek(SeekFrom::Start(text.len() as u64))?;
    text.append(&mut rest);
    Ok(text)
}

/// Returns the place in `now` of the `rest` of an earlier text.
fn place_of_rest(now: &[u8], rest: &[u8]) -> usize {
    // Its first line may be the end of a line.
    let next = mappings(rest).find(|(place, _)| *place > 0);
    let same = next.and_then(|(before, start)| {
        let (place, _) = mappings(now).find(|(_, other)| *other >= start)?;
        Some(place.saturating_sub(before))
    });
    same.unwrap_or(now.len().saturating_sub(rest.len()))
}

/// Has the kernel read the file behind `fd` of a process up to where the process is in `text`.
fn reposition(process: BorrowedFd<'_>, fd: i32, link: &str, text: &[u8]) -> io::Result<()> {
    let mut file = File::from(pidfd::getfd(process, fd)?);
    if fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd()))?.as_os_str() != link {
        // The process has closed it, and opened another file.
        return Ok(());
    }
    let position = usize::try_from(file.stream_position()?).unwrap_or(usize::MAX);
    let now = fs::read(link)?;
    file.rewind()?;
    file.seek(SeekFrom::Start(same_place(text, position, &now) as u64))?;
    Ok(())
}

/// Returns the place in `now`, a later maps or smaps, of the place `at` in `text`. Another number of
/// mappings before it must neither hide one nor show one twice.
fn same_place(text: &[u8], at: usize, now: &[u8]) -> usize {
    let (Some(read), true) = (text.get(..at), at < text.len()) else {
        return now.len();
    };
    if now.starts_with(read) {
        return at;
    }
    let Some((place, start)) = mappings(text).take_while(|(place, _)| *place <= at).last() else {
        return at.min(now.len());
    };
    match mappings(now).find(|(_, other)| *other >= start) {
        Some((other, same)) if same == start => {
            other + same_column(&text[place..], at - place, &now[other..])
        }
        Some((other, _)) => other,
        None => now.len(),
    }
}

/// Returns the place in the record `now` of the place `at` in its earlier form `old`: in the same line, which may have got longer or shorter.
fn same_column(old: &[u8], at: usize, now: &[u8]) -> usize {
    let lines = |text| <[u8]>::split_inclusive(text, |byte| *byte == b'\n');
    let (mut column, mut place) = (at, 0);
    for (old, new) in lines(old).zip(lines(now)) {
        if column < old.len() {
            let rest = &old[column..];
            return match column > 0 && new.ends_with(rest) {
                true => place + new.len() - rest.len(),
                false => place + column.min(new.len() - 1),
            };
        }
        (column, place) = (column - old.len(), place + new.len());
    }
    place
}

/// Places of the mappings in a text, with their first addresses.
fn mappings(text: &[u8]) -> impl Iterator<Item = (usize, u64)> {
    let mut end = 0;
    let lines = text.split_inclusive(|byte| *byte == b'\n');
    lines.filter_map(move |line| {
        let place = end;
        end += line.len();
        let shown = str::from_utf8(line).ok()?;
        Some((place, maps::parse_line(shown.trim_end())?.start))
    })
}

/// A file of procfs that describes a body, by name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Named {
    pub(crate) tid: i32,
    pub(crate) of_thread: bool,
    pub(crate) file: BodyFile,
}

impl Named {
    /// Parses `/proc/PID/file` or `/proc/PID/task/TID/file`, if the body has that file.
    pub(crate) fn parse(link: &str) -> Option<Named> {
        let mut words = link.strip_prefix("/proc/")?.split('/');
        let pid = words.next()?.parse().ok()?;
        let (tid, of_thread, name) = match (words.next()?, words.next(), words.next()) {
            ("task", Some(tid), Some(name)) => (tid.parse().ok()?, true, name),
            (name, None, None) => (pid, false, name),
            _ => return None,
        };
        let file = BodyFile::named(name).filter(|_| words.next().is_none())?;
        Some(Named {
            tid,
            of_thread,
            file,
        })
    }
}

impl Part for OpenFiles {
    const FORK: Fate<Self> = Fate::Carried(OpenFiles::inherit);
    const EXECVE: Fate<Self> = Fate::Carried(OpenFiles::inherit);
    const MOVE: Fate<Self> = Fate::Carried(OpenFiles::inherit);
    const HOME: AtHome<Self> =
        AtHome::Applied(|files, deputy| files.continue_at_home(deputy.pidfd.as_fd()));
}

impl Deputy {
    /// Its open descriptors of procfs.
    pub(crate) fn proc_files(&self) -> &OpenFiles {
        self.parts.get()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_those_of_the_body() {
        let named = |tid, of_thread, file| {
            Some(Named {
                tid,
                of_thread,
                file,
            })
        };
        let cases = [
            ("/proc/12/maps", named(12, false, BodyFile::Maps)),
            ("/proc/12/task/13/stat", named(13, true, BodyFile::Stat)),
            ("/proc/12/mem", named(12, false, BodyFile::Memory)),
            ("/proc/12/fd", None),
            ("/proc/12/task", None),
            ("/proc/12/task/13", None),
            ("/proc/12/task/13/stat/x", None),
            ("/proc/12/task/x/stat", None),
            ("/proc/12/net/stat", None),
            ("/proc/self/stat", None),
            ("/proc/stat", None),
            ("/tmp/proc/12/stat", None),
            ("/proc/12/maps (deleted)", None),
        ];
        for (link, wanted) in cases {
            assert_eq!(Named::parse(link), wanted, "{link}");
        }
    }

    #[test]
    fn a_text_continues_with_the_next_mapping() {
        let line = |start: u64| format!("{start:08x}-{:08x} rw-p 00000000 00:00 0 \n", start + 1);
        let text = |starts: &[u64]| starts.iter().map(|start| line(*start)).collect::<String>();
        let bytes = line(0x1000).len();
        let old = text(&[0x1000, 0x2000, 0x3000]);
        let place = |at, now: &str| same_place(old.as_bytes(), at, now.as_bytes());
        assert_eq!(place(2 * bytes, &old), 2 * bytes);
        // Two mappings have become one; a mapping is new; the next one is gone.
        assert_eq!(place(2 * bytes + 3, &text(&[0x1000, 0x3000])), bytes + 3);
        assert_eq!(
            place(2 * bytes, &text(&[0x500, 0x1000, 0x2000, 0x3000])),
            3 * bytes
        );
        assert_eq!(place(bytes + 3, &text(&[0x800, 0x3000])), bytes);
        assert_eq!(place(3 * bytes, &text(&[0x1000])), bytes);
        assert_eq!(place(2 * bytes, ""), 0);
        // The line of its flags has got another one.
        let [old, new] =
            ["ac", "um ac"].map(|flags| format!("{}VmFlags: rd {flags} \n", line(0x1000)));
        assert_eq!(
            same_place(old.as_bytes(), old.len() - 3, new.as_bytes()),
            new.len() - 3
        );
        // A text without mappings.
        assert_eq!(
            same_place(b"Name:\ta\nPid:\t1\n", 8, b"Name:\tb\nPid:\t1\n"),
            8
        );
    }

    #[test]
    fn notes_follow_the_numbers() {
        let files = OpenFiles::default();
        assert!(!files.is_noted(3));
        files.note(3, true);
        assert!(files.is_noted(3) && files.inherit().is_noted(3));
        files.note(3, false);
        assert!(!files.is_noted(3));
        let status = File::open("/proc/self/status").expect("own status");
        let found = OpenFiles::find(std::process::id() as i32);
        assert!(found.is_noted(status.as_raw_fd()));
    }
}
