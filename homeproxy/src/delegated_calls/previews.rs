//! Rights over files of `/proc` and `/sys`, which cannot be watched.

use std::ffi::CString;
use std::fs::{self, File};
use std::io::Read;

use sys::proc_text::fdinfo::FdInfo;
use sys::thread::lock;
use vfs::messages::{OpenFile, Opened, PREVIEW_MAX, Preview};

use crate::delegations::files::attrs_at;
use crate::job::Job;
use crate::process::deputy::DeputyThread;

/// Grants the right to close such a file, and a preview: of one that `is_new`, or of the text that [home keeps](crate::procfs) until its end.
pub(super) fn generated(
    job: &Job,
    thread: &DeputyThread,
    fd: i32,
    is_new: bool,
) -> Option<OpenFile> {
    let (deputy, link) = (&thread.deputy, format!("/proc/{}/fd/{fd}", thread.tid));
    let path = fs::read_link(&link).ok()?.to_string_lossy().into_owned();
    let offset = FdInfo::of(deputy.pid, fd).ok()?.position();
    let preview = match offset {
        Some(0) if is_new => unread(job, thread, fd, (&link, path)),
        Some(1..) => {
            let texts = lock(&deputy.proc_files().texts);
            let kept = texts.iter().find(|of| (of.0, &of.1) == (fd, &path));
            let kept = kept.filter(|(.., text)| text.len() <= PREVIEW_MAX);
            kept.map(|(.., text)| Preview::Text(text.clone()))
        }
        // A read at the start makes a new text.
        _ => None,
    };
    Some(OpenFile {
        offset,
        kind: Opened::Generated,
        preview,
        ..OpenFile::default()
    })
}

fn unread(
    job: &Job,
    thread: &DeputyThread,
    fd: i32,
    (link, path): (&str, String),
) -> Option<Preview> {
    let attrs =
        attrs_at(&CString::new(link).ok()?).filter(|attrs| attrs.kind() == libc::S_IFREG)?;
    let cpus = &job.procfs.cpus;
    let text = match cpus.file(thread, fd) {
        Some(file) => cpus.text(&thread.deputy, file).map(String::into_bytes),
        None if describes_resources(&path) && has_our_cgroups(thread.tid) => read(link),
        None => None,
    };
    // The guest may read a part of it on its host, and the rest here.
    let is_kept = |text: &Vec<u8>| thread.deputy.proc_files().keep((fd, path, text.clone()));
    let text = text
        .filter(|text| (1..=PREVIEW_MAX).contains(&text.len()))
        .filter(is_kept);
    Some(Preview::Unread(Box::new(attrs), text))
}

/// Whether the file at `path` is one by which runtimes learn what they may use. Reading it has no effect, and never waits. Its text
/// depends on nothing that a guest can change without home, and no poll(2) reports a change since its last read.
fn describes_resources(path: &str) -> bool {
    const REPORTING: [&str; 3] = [".events", ".pressure", ".partition"];
    let names = Vec::from_iter(path.split('/').skip(1));
    if let ["sys", "fs", "cgroup", .., name] = names[..] {
        return !REPORTING.iter().any(|part| name.contains(part));
    }
    matches!(
        names[..],
        ["sys", "kernel", "mm", "transparent_hugepage", ..]
            | [
                "sys",
                "devices",
                "system",
                "cpu",
                "online" | "possible" | "present"
            ]
            | [
                "proc",
                "cgroups" | "filesystems" | "loadavg" | "meminfo" | "version"
            ]
            | ["proc", "sys", "vm", "overcommit_memory" | "max_map_count"]
            | ["proc", _, "cgroup" | "mountinfo" | "mounts"]
    )
}

/// The paths of cgroups are shown as their reader sees them, cgroup_namespaces(7).
fn has_our_cgroups(tid: i32) -> bool {
    let namespace = |of: &str| fs::read_link(format!("/proc/{of}/ns/cgroup")).ok();
    namespace(&tid.to_string()) == namespace("self")
}

/// Opens the file behind `link` anew, and reads one byte more than a preview may have.
fn read(link: &str) -> Option<Vec<u8>> {
    let mut text = Vec::with_capacity(PREVIEW_MAX + 1);
    let mut file = File::open(link).ok()?.take(PREVIEW_MAX as u64 + 1);
    file.read_to_end(&mut text).ok().map(|_| text)
}
