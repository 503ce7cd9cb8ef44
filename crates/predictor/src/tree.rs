//! What the predictor needs to know of home's files.

/// A file or a directory. The entries of a directory have their ids in the order of its listing, mostly.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Id(pub u64);

/// The name of an entry.
pub type Name = Box<[u8]>;

/// A regular file whose content comes from home.
#[derive(Debug, Clone, Copy)]
pub struct File {
    /// Length in bytes.
    pub size: u64,
    /// Whether anybody may execute it.
    pub is_executable: bool,
    /// Stands for its content.
    pub version: u64,
    /// Whether it may be fetched before the job has begun to read it. Home decides that.
    pub may_be_guessed: bool,
}

/// A name in a directory.
#[derive(Debug, Clone)]
pub struct Place {
    /// That directory.
    pub dir: Id,
    /// That name.
    pub name: Name,
    /// Whether it leads to another mount, which may be slow.
    pub is_mount_point: bool,
}

/// An entry of a directory.
#[derive(Debug, Clone)]
pub struct Entry {
    /// Its name.
    pub name: Name,
    /// What that leads to.
    pub id: Id,
    /// `None`: it is a directory.
    pub file: Option<File>,
    /// Whether it is private, denied to the job, or of another mount.
    pub is_shunned: bool,
}

/// Home's files, as far as they are known without waiting.
pub trait Tree {
    /// Returns a number that changes when the known entries of a directory do.
    fn stamp(&self, dir: Id) -> Option<u64>;
    /// Returns the subdirectories of a directory, and its [files](Self::file), as it lists them. `None`: its listing
    /// is missing.
    fn entries(&self, dir: Id) -> Option<Vec<Entry>>;
    /// Asks home for a listing, if it is missing. Returns whether that is still to come, and
    /// [`note_listed`](crate::Predictor::note_listed) will follow.
    fn ask(&mut self, dir: Id) -> bool;
    /// Returns the file with this name.
    fn find(&self, dir: Id, name: &[u8]) -> Option<Id>;
    /// Describes a file.
    fn file(&self, id: Id) -> Option<File>;
    /// `None`: it is the root, or has no name.
    fn place(&self, id: Id) -> Option<Place>;
}

/// Returns the place of a file, and those of the directories above it.
pub(crate) fn places_upwards(tree: &dyn Tree, id: Id) -> impl Iterator<Item = Place> {
    std::iter::successors(tree.place(id), |place| tree.place(place.dir))
}

/// Returns the type of a file, if files of that type tend to be read together. Programs and libraries are not, but
/// plug-ins are.
pub(crate) fn type_of(name: &[u8], is_executable: bool) -> Option<&[u8]> {
    let parts = || name.split(|byte| *byte == b'.').skip(1);
    let is_library = name.starts_with(b"lib") && parts().any(|part| part == b"so" || part == b"a");
    let extension = parts().last().unwrap_or_default();
    let is_program = is_executable && extension.iter().all(u8::is_ascii_digit);
    (!is_library && !is_program).then_some(extension)
}
