//! Resources of the node and its processes: memory, cgroups, CPU time, calls, processors.

pub mod baseline;
pub mod cgroup;
pub mod copy_on_write;
pub mod cpu_quota;
pub mod cpus;
pub mod io_calls;
pub mod memory;
