//! The figures by which processes are placed and moved, each with its reason. What the machinery costs is in [`distance`](crate::distance).
//!
//! Times without a type are seconds.

use std::time::Duration;

// What a process is like.

/// CPU time after which a process is past its start, so that its calls are typical.
pub(crate) const STARTED_SECONDS: f64 = 0.2;
/// CPU time that is assumed of a program which computes and has never ended. From this time on a program's runs are a pool.
pub const LONG_SECONDS: f64 = 1.0;
/// CPU time from which the short runs of a program may be no guide to its next, as those of a compiler on empty files.
/// Shorter programs are too many to wait for each other's samples.
pub(crate) const DOUBTED_SECONDS: f64 = 0.004;
/// CPU time of a process that has ended before its first sample: a fork, an execve and an exit.
pub(crate) const HELPER_SECONDS: f64 = 0.001;
/// Lifetimes have heavy tails: an unknown process is expected to need this multiple of what it has used.
pub(crate) const LIFETIME: f64 = 2.0;
/// A process that stays within this multiple of its program's CPU time and round trips is expected to end as usual.
pub(crate) const USUAL: f64 = 2.0;
/// CPU time after which a process at home is judged by itself alone. All scripts of an interpreter count as one program.
pub(crate) const TRUSTED_SECONDS: f64 = 10.0;
/// Runs that the mean of a program covers: enough for the spread of a build's compilers.
pub(crate) const RUNS: u32 = 16;
/// Weight of the former samples beside a new one, so that one burst decides nothing.
pub(crate) const KEPT: f64 = 0.8;
/// Share of the time from which a process needs a core. One that only answers requests or copies a log stays below it.
pub(crate) const NEEDS_CORE: f64 = 0.5;
/// Time without progress after which a process has given up its slot.
pub(crate) const IDLE_AFTER: Duration = Duration::from_secs(1);
/// CPU time between two estimates of the traffic of a process that has its slot at home. Each reads several files of `/proc`.
pub(crate) const ESTIMATE_EVERY_SECONDS: f64 = 0.5;
/// CPU time from which a process that was born at home follows its parent to the job's node. Most forks execute a program sooner.
pub(crate) const WORKS_SECONDS: f64 = 0.01;

// What a node is worth.

/// The default of [`Terms::leave_above`](crate::nodes::Terms::leave_above).
pub const LEAVE_ABOVE: f64 = 0.05;
/// Factor on the time where a process is. Loads and speeds are measured only roughly.
pub(crate) const STAYS: f64 = 0.8;
/// Factor for a host that lacks a program's files: copies cost home.
pub(crate) const COLD: f64 = 1.1;
/// Factor for a node on which a process takes its core from others. They lose what it gains, and a pool waits for its slowest worker.
pub(crate) const SHARED: f64 = 1.5;
/// Factor for a node without the memory for a process: it swaps.
pub const THRASHING: f64 = 10.0;
/// Weight of each of a node's own processes, in guests, when cores are shared. Guests have a higher nice value.
pub const OWN_PRIORITY: f64 = 4.0;
/// CPU seconds of home, and of the guests that it has served with them, with which a job's counts begin.
pub(crate) const SERVED_AT_FIRST: (f64, f64) = (0.5, 4.0);
/// CPU time of home between two offers from which a part of its load may be the job's own serving.
pub(crate) const SERVES_SECONDS: f64 = 0.05;
/// Most of a core of home that a guest may take for each core that it computes on. A dearer one is better off at home.
pub(crate) const SERVING_MAX: f64 = 0.5;
/// Share of its cores that serving must leave, for home to count as idle.
pub(crate) const IDLE_SHARE: f64 = 0.75;
/// Time that a command loses on a far host with cold caches, before that is noticed and undone.
pub(crate) const TRIAL_SECONDS: f64 = 1.0;
/// Probability that a process comes back whose traffic has only been estimated.
pub(crate) const WAY_BACK: f64 = 0.2;
/// Share of the time since home last had an idle core for which a new program may wait on a host at no cost. The job probably has as
/// much work left, and waits only for its last program.
pub(crate) const PATIENCE: f64 = 0.1;
/// Time between the end of a program and the start of the next in which a core does not count as idle.
pub(crate) const GAP: Duration = Duration::from_millis(100);
/// Least and most commands for each core of a host that fill the waits of its guests.
pub(crate) const SPARE_WORK: (f64, f64) = (0.25, 2.0);
/// Age from which a task gets its core for itself. The gap behind it is then small beside it, and the job may be
/// waiting for it.
pub(crate) const LONG_TASK: Duration = Duration::from_secs(2);
/// Share of a core that the waits of a host's tasks must leave, for a further task to start there. Filling a smaller
/// gap gains less than an early choice of the host risks.
pub(crate) const WORTH_FILLING: f64 = 0.05;
/// Longest wait for a core of a program that the job runs natively, too. It may have a timeout, or a partner.
pub(crate) const QUEUED_MAX: Duration = Duration::from_secs(2);
/// Age at which a build gets its first host, ahead of any task. One that has nothing to do is over before.
pub(crate) const FIRST_HOST_AFTER: Duration = Duration::from_millis(100);

// Hosts.

/// Share of home's time for starting hosts. The job may be short.
pub(crate) const STARTING_SHARE: f64 = 0.5;
/// Multiple of the cores that home can feed from which no further host is prepared, except for a pool.
pub(crate) const FED_MAX: f64 = 3.0;
/// Time until a host that has failed is tried again.
pub(crate) const RETRY_HOST_AFTER: Duration = Duration::from_secs(10);
/// Longest time for which the workers of a pool wait for its slowest host, in order to leave together.
pub const SLOWEST_HOST: Duration = Duration::from_secs(1);
/// CPU time that a job computes before it logs in to hosts. A shorter one would be over before they have joined.
pub(crate) const LOGIN_SECONDS: f64 = 0.5;

// Moves.

/// Interval at which a job compares where its processes are with where they should be. New offers begin a round at once.
pub const ROUND: Duration = Duration::from_secs(1);
/// Time in which a further program is expected: after a placement, and after an end if one has followed the last end. New programs
/// even out the load more cheaply than moves.
pub(crate) const PLACING_FOR: Duration = Duration::from_millis(500);
/// Share of its age that a process of unknown length risks for a move which doubles its speed.
pub(crate) const RISK: f64 = 0.1;
/// Share of a process's memory that compression is taken to spare, until a sample has shown that.
pub(crate) const COMPRESSED_AWAY: f64 = 0.8;
/// The backoff: the pause after a process's first attempt to move, its factor for each further one, and its limit. The first pause
/// is also the time in which a guest fills its caches.
pub(crate) const PAUSE_MIN: Duration = Duration::from_secs(1);
pub(crate) const PAUSE_FACTOR: u32 = 3;
pub(crate) const PAUSE_MAX: Duration = Duration::from_secs(240);
/// Share of home's time for moves for speed, and the seconds that can be saved up. Without a limit a busy home makes guests
/// look slow, and moving them makes it busier.
pub const BUDGET_SHARE: f64 = 0.05;
/// See [`BUDGET_SHARE`].
pub const BUDGET_SECONDS: f64 = 2.0;
/// Most jobs of one home that move processes at once, and most evictions at once. All their memory passes through home.
pub const MOVING_MAX: usize = 16;
/// Time after which a job that has said nothing holds no cores. A job that computes speaks once a second.
pub(crate) const HELD_FOR: Duration = Duration::from_secs(3);
/// Time for which a reported load still shows a process that has gone: see [`Damped`](crate::load::Damped).
pub(crate) const LOAD_FADES: Duration = Duration::from_secs(1);
/// Greatest age of a load on which an eviction is based.
pub const LOAD_AGE_MAX: Duration = Duration::from_secs(10);

// Memory.

/// A node sends processes away if less than this share of its memory will be free.
pub(crate) const MEMORY_LOW: f64 = 0.04;
/// Share that guests must leave free, and that a node has free after that. It is higher, so that nothing moves to and fro.
pub(crate) const MEMORY_RESERVE: f64 = 0.08;
/// Share of the time in which processes wait for memory from which a node has none to give …
pub(crate) const PRESSURE_MAX: f32 = 0.1;
/// … unless this share of it is free. Reading files or compacting pages also causes such waits, and a cgroup of others may swap alone.
pub(crate) const MEMORY_AMPLE: f64 = 0.5;
/// Time for which memory must suffice on a node to which a process moves for speed. Otherwise it would soon be sent away again.
pub(crate) const MEMORY_LASTS_SECONDS: f64 = 10.0;
/// Time from a node's measurement of its memory until an eviction because of it takes effect.
pub(crate) const REACTION_SECONDS: f64 = 3.0;
/// Bytes a second at which memory follows a process, until that is measured, and at least. Both ends are busy when it matters.
pub(crate) const PACE_AT_FIRST: f64 = 10e6;
pub(crate) const PACE_MIN: f64 = 1e6;
/// The memory of a command of `-j`, until one that computes has ended.
pub(crate) const ASSUMED_BYTES: u64 = 512 << 20;
/// Time after which one of the waiting programs starts at home without room. Those that fill home may be spinning for its lock.
pub(crate) const STARVED_AFTER: Duration = Duration::from_secs(60);
