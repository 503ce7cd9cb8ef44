//! An image becomes a process: a body on a host, or the process at home again.

pub mod at_home;
pub mod body;
pub mod descriptors;
pub mod init;
pub mod pages;
pub mod precopy_target;
pub mod remove_window;
pub(crate) mod state;
pub mod template;
