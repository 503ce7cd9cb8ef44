//! The files that a process has mapped, to be sent to a host ahead of that process or of the next run of its program. They are
//! hashed on the way, so the tracer finds their digests.

use std::collections::BTreeMap;
use std::fs::File;
use std::ops::Range;
use std::sync::Arc;

use image::capture::maps;
use image::process_state::mapped_files::{self, Digests, FileIdentity};
use sys::maps::MappedInode;

use crate::file_facts::writers;
use crate::files::lease_breaks::LeaseBreaks;

/// Most files of one process. Further ones are fetched with it.
const FILES_MAX: usize = 1024;

/// The files that a process at home has mapped and that a host would copy, by path.
#[derive(Clone, Default)]
pub(crate) struct MappedPaths(BTreeMap<String, Mapping>);

#[derive(Clone)]
struct Mapping {
    inode: MappedInode,
    /// The part of the file that holds code.
    code: Option<Range<u64>>,
}

impl MappedPaths {
    pub(crate) fn of(pid: i32) -> MappedPaths {
        let (text, mut all) = (
            sys::proc_text::read(format!("/proc/{pid}/maps")).unwrap_or_default(),
            BTreeMap::new(),
        );
        for line in text.lines().filter_map(maps::parse_line) {
            let is_written = line.shared && writers::may_be_written(pid, line.start..line.end);
            if line.inode != 0 && !is_written && all.len() < FILES_MAX {
                let (inode, part) = (
                    line.mapped(),
                    line.offset..line.offset + line.end - line.start,
                );
                let Mapping { code, .. } = all
                    .entry(line.name)
                    .or_insert(Mapping { inode, code: None });
                if line.prot & libc::PROT_EXEC != 0 {
                    code.get_or_insert(part.clone()).end = part.end;
                }
            }
        }
        MappedPaths(all)
    }

    /// Returns those that hold code.
    pub(crate) fn code(&self) -> node::api::task::Code {
        let code =
            |(path, mapping): (&String, &Mapping)| Some((path.clone(), mapping.code.clone()?));
        self.0.iter().filter_map(code).collect()
    }

    /// Opens and hashes those whose path still leads to them: a host gets nothing that the program has not had.
    pub(crate) fn identify(
        &self,
        (digests, breaks): (&Digests, &LeaseBreaks),
        only_code: bool,
    ) -> Vec<(FileIdentity, Arc<File>)> {
        let identify = |(path, Mapping { inode, code }): (&String, &Mapping)| {
            let file = mapped_files::open(path).ok()?;
            let is_unwritten = || {
                let is_open = breaks
                    .watcher()
                    .and_then(|watcher| writers::is_open_for_writing(&file, watcher));
                is_open == Some(false) && !writers::has_hidden_writer(&file)
            };
            let identity = FileIdentity::of_unwritten(&file, digests, &is_unwritten).ok()?;
            (identity.mapped() == *inode && !identity.is_large() && (code.is_some() || !only_code))
                .then(|| (identity, Arc::new(file)))
        };
        self.0.iter().filter_map(identify).collect()
    }
}
