//! Post-copy: a process resumes before all of its memory has arrived.
//!
//! Pages that it needs at once, and those that cannot be filled in later, travel with its image
//! ([`working_set`]). The rest follows from the stopped original ([`source`]) in batches
//! ([`page_batch`]) by address; a page that the process misses is sent first ([`fault_handler`]).
//! [`missing`] records which pages have not arrived, even after the process has moved or unmapped
//! parts of its memory.

pub mod fault_handler;
pub mod huge_pages;
pub mod missing;
pub mod page_batch;
pub mod source;
pub mod working_set;
