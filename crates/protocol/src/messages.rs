//! Payloads of frames between home and host, one file for each feature.

pub mod coherence;
pub mod control;
pub mod deferred;
pub mod file_parts;
pub mod hello;
pub mod map_query;
pub mod pages;
pub mod path_cache;
pub mod pipes;
pub mod prefetch;
pub mod procfs;
pub mod readahead;
pub mod shared_objects;
pub mod small_files;
pub mod supervisor_setup;
pub mod waited;
pub mod with_data;
