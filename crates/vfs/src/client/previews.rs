//! Reads of open files that home does not watch, from a [`Preview`] that has come with a reply.

use super::fd_table::FdTable;
use super::sample::Moment;
use super::{Answer, Caller};
use crate::call::Command;
use crate::messages::Preview;

pub(super) struct Previewed {
    content: Preview,
    /// When it has arrived.
    taken: Option<Moment>,
}

impl FdTable {
    pub(super) fn previewed(&self, caller: &Caller, content: Preview) -> Previewed {
        Previewed {
            content,
            taken: self.moment(caller),
        }
    }

    /// Whether `fd` has a preview, and the process cannot know of a later state.
    fn is_preview_fresh(&mut self, caller: &Caller, fd: i32) -> bool {
        let now = self.moment(caller);
        let taken = self.file(fd).and_then(|file| file.preview.as_ref()?.taken);
        taken.is_some_and(|taken| taken.is_recent(now, caller.rtt))
    }

    /// Answers fstat(2) or getdents64(2) as home would have a moment ago.
    pub(super) fn preview_directory(
        &mut self,
        caller: &Caller,
        fd: i32,
        command: Command,
    ) -> Option<Answer> {
        let (is_fresh, (file, _)) = (self.is_preview_fresh(caller, fd), self.use_file(fd)?);
        let Preview::Directory(attrs, listing) =
            &file.preview.as_ref().filter(|_| is_fresh)?.content
        else {
            return None;
        };
        match command {
            Command::Attrs(format) => Some(Answer::Output(0, attrs.encode(format))),
            // Only whole: on some file systems the offset of an entry changes when others are removed.
            Command::List(room) if listing.0.len() <= room => {
                let from = file.offset?;
                let (records, next) = listing.read(from, room)?;
                file.offset = Some(next);
                Some(Answer::Data {
                    pieces: vec![records.to_vec().into()],
                    from: Some(from),
                })
            }
            _ => None,
        }
    }

    /// Answers what the C library and Python ask about a generated file before they read it.
    pub(super) fn preview_unread(
        &mut self,
        caller: &Caller,
        fd: i32,
        command: Command,
    ) -> Option<Answer> {
        let (is_fresh, (file, _)) = (self.is_preview_fresh(caller, fd), self.use_file(fd)?);
        let fresh = file.preview.as_ref().filter(|_| is_fresh);
        let Preview::Unread(attrs, text) = &fresh?.content else {
            return None;
        };
        match command {
            Command::Attrs(format) => Some(Answer::Output(0, attrs.encode(format))),
            Command::Seek {
                offset: 0,
                whence: libc::SEEK_CUR,
            } if text.is_some() => Some(Answer::Value(0)),
            Command::IsTerminal if text.is_some() => Some(Answer::Value(-i64::from(libc::ENOTTY))),
            _ => None,
        }
    }

    /// Answers a read that begins or continues a text. The read that finds its end is the last one.
    pub(super) fn preview_text(&mut self, caller: &Caller, fd: i32, bytes: u64) -> Option<Answer> {
        let (is_fresh, (file, _)) = (self.is_preview_fresh(caller, fd), self.use_file(fd)?);
        let (preview, from) = (file.preview.as_mut()?, file.offset?);
        if is_fresh && let Preview::Unread(_, text) = &mut preview.content {
            preview.content = Preview::Text(text.take()?);
        }
        let Preview::Text(text) = &preview.content else {
            return None;
        };
        let rest = text.get(usize::try_from(from).ok()?..)?;
        let part = rest[..rest.len().min(bytes as usize)].to_vec();
        file.offset = Some(from + part.len() as u64);
        file.preview.take_if(|_| part.is_empty());
        Some(Answer::Data {
            pieces: vec![part.into()],
            from: Some(from),
        })
    }
}
