//! The bench: what a program pays for running under Homenode.
//!
//! Two binaries share this library. `homenode-bench` is the harness: it runs the measuring guest
//! natively, at home under `mosexec` and forwarded to an embedded second node, in turn, and beside
//! each its yardstick: the raw TCP figure of the same core placement, or for a call that the host
//! executes the same under a filter that allows everything. `homenode-bench-guest` is that guest: one
//! operation in a loop, one JSON line. `homenode-bench-moves` measures moves of one process, `homenode-bench-cable` small
//! jobs on two nodes that are apart, and `homenode-bench-real` real software. Their clusters are those of [`testbed`].
//!
//! | file | concept |
//! |---|---|
//! | `rows` | what is measured: the one list both binaries read |
//! | `meter` | how one operation is timed, inside the guest |
//! | `calls`, `files`, `processes`, `work` | the operations |
//! | `raw` | raw TCP, the yardstick of forwarded calls |
//! | `raw_calls` | the only unsafe code: fork, exec, bare system calls, file mapping, a filter |
//! | `scratch`, `tiny` | the files the operations work on |
//! | `placement` | which core runs what |
//! | `product` | where `mosexec` and the guest are, and the command line of each mode |
//! | `child` | running a command with a time limit, leaving nothing behind |
//! | `footprint` | memory of runtime and home proxy |
//! | `cable_latency` | a forwarded call over links with latency |
//! | `distcc` | the yardstick of builds |
//! | `schedule` | the interleaved repetitions |
//! | `spread`, `report`, `targets` | ratios, tables, JSON, limits that must hold |

pub mod cable_latency;
mod calls;
pub mod child;
pub mod distcc;
mod files;
pub mod footprint;
pub mod meter;
pub mod placement;
mod processes;
pub mod product;
pub mod raw;
mod raw_calls;
pub mod report;
pub mod rows;
pub mod schedule;
pub mod scratch;
pub mod spread;
pub mod targets;
mod tiny;
mod work;
