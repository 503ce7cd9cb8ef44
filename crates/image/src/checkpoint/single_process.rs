//! Checkpoints of version 1, which hold one process, converted to the present layout.
//!
//! The structures here have the layout that those files have, and never change.

use serde::Deserialize;

use crate::checkpoint::first_release::any_version;
use crate::checkpoint::schema::{
    Checkpoint, Descriptor, Extent, Fingerprint, Kin, OpenFile, Process, RegularFile, Role, Target,
    Timers,
};
use crate::schema::{Image, MemoryLimit, Spent};

/// Version of these files.
pub(super) const VERSION: u32 = 1;

#[derive(Deserialize)]
pub(super) struct Head {
    program: String,
    features: Vec<String>,
    kernel: String,
    taken_ns: u64,
    directory: Vec<u8>,
    umask: u32,
    personality: u32,
    no_new_privileges: bool,
    limits: Vec<MemoryLimit>,
    timers: [[u64; 4]; 3],
    names: Vec<Vec<u8>>,
    files: Vec<FirstOpenFile>,
    descriptors: Vec<FirstDescriptor>,
    #[serde(with = "any_version")]
    image: Image,
}

#[derive(Deserialize)]
struct FirstDescriptor {
    number: i32,
    close_on_exec: bool,
    file: u32,
}

#[derive(Deserialize)]
enum FirstOpenFile {
    Inherited(u32),
    Terminal {
        flags: u32,
    },
    File {
        path: Vec<u8>,
        flags: u32,
        position: u64,
        is_directory: bool,
    },
    Device {
        path: Vec<u8>,
        flags: u32,
    },
}

impl FirstOpenFile {
    /// Adds a regular file to `files`.
    fn convert(self, files: &mut Vec<RegularFile>) -> OpenFile {
        let (target, flags, position) = match self {
            FirstOpenFile::Inherited(stream) => {
                let number = stream.cast_signed();
                (Target::Inherited { number, file: None }, 0, 0)
            }
            FirstOpenFile::Terminal { flags } => (Target::Terminal, flags, 0),
            FirstOpenFile::Device { path, flags } => (Target::Device(path), flags, 0),
            FirstOpenFile::File {
                path,
                flags,
                position,
                is_directory: true,
            } => (Target::Directory(path), flags, position),
            FirstOpenFile::File {
                path,
                flags,
                position,
                ..
            } => {
                let appends = flags & libc::O_APPEND as u32 != 0;
                files.push(RegularFile {
                    path,
                    bytes: if appends { 0 } else { position },
                    mode: 0,
                    role: Role::Unknown,
                    fingerprint: Fingerprint::None,
                    copy: None,
                });
                (Target::File(files.len() as u32 - 1), flags, position)
            }
        };
        OpenFile {
            target,
            flags,
            position,
        }
    }
}

impl Head {
    /// `pages` are the contents of its image. CLOCK_BOOTTIME was not saved: it is never behind
    /// CLOCK_MONOTONIC.
    pub(super) fn convert(self, pages: Extent) -> Checkpoint {
        let mut files = Vec::new();
        let open = self.files.into_iter().map(|old| old.convert(&mut files));
        let open = open.collect();
        let descriptors = self.descriptors.into_iter().map(|old| Descriptor {
            number: old.number,
            close_on_exec: old.close_on_exec,
            open: old.file,
            locks: Vec::new(),
            watches: Vec::new(),
        });
        let process = Process {
            kin: Kin {
                pid: self.image.pid,
                parent: None,
                group: None,
                session: None,
                exit_signal: libc::SIGCHLD as u8,
            },
            program: self.program,
            auxiliary: Vec::new(),
            directory: self.directory,
            umask: self.umask,
            personality: self.personality,
            no_new_privileges: self.no_new_privileges,
            limits: self.limits,
            timers: Timers {
                interval: self.timers,
                posix: Vec::new(),
            },
            children_spent: Spent::default(),
            names: self.names,
            descriptors: descriptors.collect(),
            image: Image {
                sums: Vec::new(),
                ..self.image
            },
            pages,
        };
        Checkpoint {
            features: self.features,
            kernel: self.kernel,
            monotonic_ns: self.taken_ns.cast_signed(),
            boottime_ns: self.taken_ns.cast_signed(),
            processes: vec![process],
            open,
            files,
            ..Checkpoint::default()
        }
    }
}
