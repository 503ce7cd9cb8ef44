//! One file of the replica.

use crate::attr::{Attr, Kind, Time, Version};
use crate::content::Content;
use crate::directory::Directory;
use crate::lock::Lock;
use crate::messages::{Author, Seq};
use crate::name::Place;

#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) attr: Attr,
    pub(crate) epoch: u32,
    /// The name that it has got last. `None`: it is the root, or has never had one.
    pub(crate) place: Option<Place>,
    /// Entries of directories that name it.
    pub(crate) names: u32,
    /// References of the kernel, which FORGET returns.
    pub(crate) lookups: u64,
    /// Whether home has been told that jobs use it.
    pub(crate) is_used: bool,
    /// Whether a job has created it, and its id stands in for home's inode number.
    pub(crate) has_own_ino: bool,
    /// The last entry of the log that changes it.
    pub(crate) changed: Seq,
    pub(crate) directory: Option<Box<Directory>>,
    pub(crate) edits: Option<Box<Edits>>,
}

/// How home comes to have a file.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Creation {
    #[default]
    ByHome,
    /// By this entry of the log.
    Logged(Seq),
    /// Not at all: it has never had a name, or its entries have been dropped.
    Unlogged,
}

/// The state of a file that jobs have changed.
#[derive(Debug, Default)]
pub(crate) struct Edits {
    pub(crate) creation: Creation,
    /// Whether its creation has told the job that nobody else has got its name.
    pub(crate) is_exclusive: bool,
    /// The jobs that have made its latest changes, each with the entry of its last one.
    pub(crate) authors: Vec<(Author, Seq)>,
    /// The locks that home takes when it creates the file.
    pub(crate) locks: Vec<Lock>,
    /// Whether a lock waits until home has created the file.
    pub(crate) is_lock_file: bool,
    /// Whether home has given it a name that may be a lock.
    pub(crate) has_lock_name: bool,
    pub(crate) content: Content,
    /// Writes into the spool file that have begun and not ended.
    pub(crate) writes: u32,
    /// Whether home has it open for writing by the time that it applies the log's last entry.
    pub(crate) is_being_written: bool,
    /// The log's head when its content was changed last.
    pub(crate) written: Seq,
    /// The entries of the log that stand for its unsent content and times.
    pub(crate) data_entry: Option<Seq>,
    pub(crate) times_entry: Option<Seq>,
    pub(crate) has_new_atime: bool,
    /// All entries about a new file, as long as they can be dropped without a trace at home.
    pub(crate) droppable: Option<Vec<Seq>>,
    /// Entries of the log that have named a place in this directory, and were not dropped.
    pub(crate) references: u32,
    /// Whether it has replaced another file, or changed places with one.
    pub(crate) has_replaced: bool,
    /// Whether home holds it open for us.
    pub(crate) is_kept: bool,
    /// Home's version, while that has the same content.
    pub(crate) settled: Option<Version>,
    /// Whether home has called that version private.
    pub(crate) is_private: bool,
    /// Its inode number at home, and the last mtime that home has confirmed.
    pub(crate) ino_at_home: Option<u64>,
    pub(crate) mtime_at_home: Option<Time>,
    /// The mtimes with which a fetch may have put it there, or a power cut may have left it.
    pub(crate) mtimes_saved: Vec<Time>,
    /// What jobs see in place of its content.
    pub(crate) pid_file: Option<Box<crate::pid_file::PidFile>>,
}

impl Node {
    pub(crate) fn new(attr: Attr, epoch: u32) -> Node {
        Node {
            directory: (attr.kind == Kind::Directory).then(Box::default),
            attr,
            epoch,
            place: None,
            names: 0,
            lookups: 0,
            is_used: false,
            has_own_ino: false,
            changed: 0,
            edits: None,
        }
    }

    /// Call this before the attributes change: until then they name the content's version.
    pub(crate) fn edit(&mut self) -> &mut Edits {
        self.edits.get_or_insert_with(|| {
            Box::new(Edits {
                content: Content::of(self.attr.version()),
                ..Edits::default()
            })
        })
    }

    /// Whether the job has changed it since the entry that home has `applied`.
    pub(crate) fn is_pending(&self, applied: Seq) -> bool {
        self.changed > applied || self.edits.as_ref().is_some_and(|edits| edits.writes > 0)
    }

    /// Returns its inode number at home, if home has confirmed one.
    pub(crate) fn ino_at_home(&self) -> Option<u64> {
        let of_home = (!self.has_own_ino).then_some(self.attr.ino);
        (self.edits.as_ref().and_then(|edits| edits.ino_at_home)).or(of_home)
    }

    /// Whether a read may need home.
    pub(crate) fn needs_home(&self) -> bool {
        let edited = self.edits.as_ref().map(|edits| edits.content.needs_home());
        self.attr.kind == Kind::File && edited.unwrap_or(self.attr.size > 0)
    }
}
