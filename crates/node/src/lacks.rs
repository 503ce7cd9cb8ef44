//! What a node can lack although it runs jobs, with the remedy: `mosctl doctor` and a job's closing line use the same words.

/// Why a member refuses a whole job by its own choice.
pub const WHOLE_JOBS: &str =
    "it takes no whole jobs, until its mosd.toml has `whole = true` under [guests]";
/// Follows the name of a node whose guests cannot share memory with those of other nodes.
pub const SHARED_PAGES: &str = "cannot share memory with other nodes, which a Python pool needs: that takes Linux 5.19, \
    userfaultfd (in a container: --security-opt seccomp=unconfined), and `never` in \
    /sys/kernel/mm/transparent_hugepage/shmem_enabled";

/// Of a command that is the first process of its pid namespace.
pub const PROCESS_ONE: &str =
    "process 1 cannot leave home, nor can a pool that it starts: start the container with --init";
