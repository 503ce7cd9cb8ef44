//! Reads that are answered from what home has sent.

pub(crate) mod absent;
pub(crate) mod debt;
pub(crate) mod large;
pub(crate) mod path_cache;
pub(crate) mod readahead;
pub(crate) mod shared_objects;
pub(crate) mod small_files;
pub(crate) mod transfer;
pub(crate) mod turn;
pub(crate) mod unmapped;
