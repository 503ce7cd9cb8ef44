//! What the mirror knows of files and mounts, and how it finds them at home.

mod access;
mod locate;
pub(super) mod mounts;
pub(super) mod ssh;
pub(super) mod status;
