//! Jobs and their processes as tools show them.
//!
//! | file | concept |
//! |---|---|
//! | `processes.rs` | processes of jobs: listed, put in rows and columns, explained |
//! | `why_word.rs` | the word in the column `WHY` |
//! | `guests.rs` | processes of other nodes that run here |
//! | `table.rs` | aligned columns |
//! | `top.rs` | `mostop`: nodes and processes on a terminal |
#![forbid(unsafe_code)]

pub mod guests;
pub mod processes;
pub mod table;
pub mod top;
mod why_word;
