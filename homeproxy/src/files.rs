//! Content, leases and copies of files.

pub(crate) mod changes;
pub(crate) mod file_systems;
mod inotify_seats;
pub(crate) mod lease_breaks;
pub(crate) mod leases;
pub(crate) mod mapped_files;
pub(crate) mod mapping_source;
pub(crate) mod message_count;
pub(crate) mod parts;
pub(crate) mod path_cache;
pub(crate) mod pipes;
pub(crate) mod private_descriptors;
pub(crate) mod readahead;
pub(crate) mod shared_files;
pub(crate) mod small_files;
pub(crate) mod transfer;
pub(crate) mod writers;
