//! Payloads of frames between home and host, one file for each feature.

pub mod batch;
pub mod calls;
pub mod coherence;
pub mod control;
pub mod cpus;
pub mod file_parts;
pub mod fixed;
pub mod hello;
pub mod map_query;
pub mod pages;
pub mod processor;
pub mod procfs;
pub mod shared_objects;
pub mod supervisor_setup;
pub mod waited;
pub mod with_data;
