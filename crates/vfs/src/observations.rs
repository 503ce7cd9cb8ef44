//! What guests have found at paths. Home needs that to decide whether a program may start again after the loss of its host.
//!
//! The programs of a job mostly find the same. So a host sends each [`Observation`] once, and both ends number it.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::messages::{Inode, Kind};

/// Most observations of one program. One that makes more cannot start again after its next effect.
pub const PROGRAM_MAX: usize = 32 << 10;
/// Most bytes of the path of an observation, likewise.
pub const PATH_BYTES_MAX: usize = 1024;
/// Most observations of one host that get a number.
pub(crate) const NUMBERED_MAX: usize = 64 << 10;

/// The outcome of one lookup.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Observation {
    /// Absolute, but not canonical.
    #[serde(with = "serde_bytes")]
    pub path: Vec<u8>,
    /// Whether a symbolic link at its end was followed.
    pub follows: bool,
    /// What was there.
    pub found: Found,
}

/// What a path has named.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Found {
    /// Nothing.
    Nothing,
    /// Something whose attributes the program has not seen.
    Something,
    /// A device, or a directory whose entries the program has not listed: the inode number.
    Inode(u64),
    /// A file, a symbolic link, or a directory that the program has opened.
    Content {
        /// The inode number.
        inode: u64,
        /// The ctime: seconds since 1970, and nanoseconds.
        changed: (i64, u32),
    },
}

impl Found {
    /// Describes a delegated file that a program examines, or `opens`.
    pub(crate) fn of(file: &Inode, opens: bool) -> Found {
        let Some(attrs) = file.attrs else {
            return Found::Something;
        };
        let ([.., inode], changed) = (attrs.identity(), attrs.changed());
        match file.kind {
            Kind::Directory(_) if !opens => Found::Inode(inode),
            _ => Found::Content { inode, changed },
        }
    }
}

/// The observations of one program since its last report.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// Numbers of those that the host has sent before.
    pub known: Vec<u32>,
    /// The others, which get the next numbers.
    pub new: Vec<Observation>,
    /// Whether some are left out.
    pub is_incomplete: bool,
}

/// Home's copy of the numbered observations of one host.
#[derive(Default)]
pub struct Numbered(Vec<Arc<Observation>>);

impl Numbered {
    /// Returns the observations of a `report`. `None`: it is incomplete or malformed.
    pub fn resolve(&mut self, report: Report) -> Option<Vec<Arc<Observation>>> {
        let is_short = |one: &Observation| one.path.len() <= PATH_BYTES_MAX;
        if !report.new.iter().all(is_short) {
            return None;
        }
        let mut all = Vec::from_iter(report.new.into_iter().map(Arc::new));
        let room = NUMBERED_MAX - self.0.len();
        self.0.extend(all.iter().take(room).cloned());
        for number in report.known {
            all.push(Arc::clone(self.0.get(number as usize)?));
        }
        (!report.is_incomplete).then_some(all)
    }
}
