//! Files of guests on this host: delegations, mapped files and shared objects.

pub(crate) mod cache_writer;
pub(crate) mod contents;
pub(crate) mod delegations;
mod download;
pub(crate) mod eviction;
pub(crate) mod large;
pub(crate) mod peers;
pub(crate) mod shared_objects;
pub(crate) mod threads;
pub(crate) mod transfer;
pub(crate) mod unmapped;
