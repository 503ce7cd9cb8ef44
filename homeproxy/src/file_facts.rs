//! What home's kernel knows of a file: its file system, and who writes or watches it.

pub(crate) mod file_systems;
pub(crate) mod mapping_source;
pub(crate) mod memfds;
pub(crate) mod privacy;
pub(crate) mod watchers;
pub(crate) mod writers;
