//! A guest's system call, executed by its deputy.

pub(crate) mod child_mailboxes;
mod counted_moves;
pub(crate) mod end;
pub(crate) mod getppid;
pub(crate) mod high_descriptors;
mod image_receiver;
pub(crate) mod image_sender;
pub(crate) mod large_calls;
mod mappings;
mod program_mask;
mod recalling_calls;
pub(crate) mod request_ids;
pub(crate) mod server;
