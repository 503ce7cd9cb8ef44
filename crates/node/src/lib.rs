//! Shared by the programs of one node: requests between them, and measurements of the node's
//! resources.
//!
//! | file | concept |
//! |---|---|
//! | `api/daemon.rs` | requests of tools and jobs to the node daemon |
//! | `api/job.rs` | requests of tools and the daemon to a job |
//! | `api/lanes.rs` | lanes by the port of the node daemon |
//! | `api/slurm.rs` | the daemon of a Slurm job |
//! | `api/ssh_login.rs` | the logins of a job, which later jobs may share |
//! | `api/server.rs` | a thread for each connection, within bounds |
//! | `api/paths.rs` | directories and sockets |
//! | `config_file.rs` | reading the configuration, and its allowances for confined jobs |
//! | `defaults.rs` | the defaults of options, by variables, the project and the user |
//! | `there.rs` | what the option `--there` means |
//! | `lasting.rs` | the directories that a host keeps for projects |
//! | `ssh_hosts.rs` | the user's list of ssh hosts |
//! | `lacks.rs` | what a node can lack, with the remedy |
//! | `compilers.rs` | which file a compiler works on |
//! | `listen.rs` | listening to other nodes |
//! | `privacy.rs` | which files a host may get ahead of a job, and which it may keep |
//! | `probes.rs` | what the daemons know of a silent host |
//! | `history.rs` | what programs have used the last time |
//! | `watches.rs` | watching home's files, within the user's limits |
//! | `release.rs` | what to upgrade where releases of Homenode differ |
//! | `supervisor_process.rs` | starting a runtime |
//! | `resources/memory.rs`, `resources/cgroup.rs` | the node's memory: its limit, the free part, its growth |
//! | `resources/cpu_quota.rs` | the CPU time that a cgroup allows |
//! | `resources/baseline.rs` | what programs may use of processors |
//! | `resources/io_calls.rs` | calls that a process at home would forward if it were elsewhere |
#![forbid(unsafe_code)]
#![cfg_attr(not(test), deny(clippy::print_stdout, clippy::print_stderr))]

pub mod api;
pub mod at_once;
pub mod bring;
pub mod cache;
pub mod compilers;
pub mod config_file;
pub mod defaults;
pub mod history;
pub mod host_timeout;
pub mod lacks;
pub mod lasting;
pub mod linger;
pub mod listen;
pub mod privacy;
pub mod probes;
pub mod progress;
pub mod release;
pub mod resources;
pub mod ssh_hosts;
pub mod supervisor_process;
pub mod there;
pub mod token_pipes;
pub mod tools;
pub mod watches;
