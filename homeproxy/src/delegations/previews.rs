//! Rights over files of `/proc` and `/sys`, which cannot be watched.

use std::fs;

use sys::proc_text::fdinfo::FdInfo;
use sys::thread::lock;
use vfs::messages::{OpenFile, Opened, PREVIEW_MAX, Preview};

use crate::process::deputy::Deputy;

/// Grants the right to close such a file, and to read on in its text if that is one which [home keeps](crate::procfs) until its end.
pub(super) fn generated(deputy: &Deputy, fd: i32) -> Option<OpenFile> {
    let link = fs::read_link(format!("/proc/{}/fd/{fd}", deputy.pid)).ok()?;
    let offset = FdInfo::of(deputy.pid, fd).ok()?.position();
    let texts = lock(&deputy.proc_files().texts);
    let is_being_read = |(of, name, text): &&(i32, String, Vec<u8>)| {
        *of == fd && link.as_os_str() == name.as_str() && text.len() <= PREVIEW_MAX
    };
    // A read at the start makes a new text.
    let found = texts
        .iter()
        .find(is_being_read)
        .filter(|_| offset > Some(0));
    Some(OpenFile {
        offset,
        kind: Opened::Generated,
        preview: found.map(|(.., text)| Preview::Text(text.clone())),
        ..OpenFile::default()
    })
}
