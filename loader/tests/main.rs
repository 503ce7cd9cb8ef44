//! Tests of `mosexec` and its output, in one binary: each further one would have to be linked.

mod inherited;
mod job;
mod log;
mod report;
mod stats;
