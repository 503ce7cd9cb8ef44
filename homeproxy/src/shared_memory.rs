//! Memory that processes share: on one host as copies, across hosts as paged objects.

pub(crate) mod attachers;
pub(crate) mod coherence;
pub(crate) mod gathering;
pub(crate) mod groups;
pub(crate) mod mapping_source;
pub(crate) mod shared_files;
pub(crate) mod spawned_pools;
pub(crate) mod splitting;
pub(crate) mod trial;
