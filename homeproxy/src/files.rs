//! Files that guests have mapped.

pub(crate) mod copies;
pub(crate) mod lease_breaks;
pub(crate) mod mapped_files;
pub(crate) mod mapped_paths;
mod overwrites;
pub(crate) mod parts;
pub(crate) mod transfer;
