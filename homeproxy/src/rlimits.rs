//! Resource limits of the home proxy. They are inherited from the user's shell and meant for the
//! command. The proxy raises its own as far as it may; where that is not enough the job runs at
//! home, natively, within unchanged limits.

use reasons::Reason;
use sys::limits::{self, Resource, UNLIMITED};

/// Requirement of the home proxy for one limit.
struct Need {
    resource: Resource,
    name: &'static str,
    /// Value to which the limit is raised.
    wanted: u64,
    /// With less, the job stays at home.
    least: u64,
}

const GIB: u64 = 1 << 30;

const NEEDS: &[Need] = &[
    // A lane, a window and a process for each guest thread; mapped files.
    need(limits::RLIMIT_NOFILE, "open files", 1 << 20, 256),
    // Threads count as processes of the user: about four for each of a guest's.
    need(limits::RLIMIT_NPROC, "processes", UNLIMITED, 512),
    // 42 MiB of address space for each deputy's window.
    need(limits::RLIMIT_AS, "address space", UNLIMITED, 4 * GIB),
    need(limits::RLIMIT_DATA, "data", UNLIMITED, GIB),
    // Copies of mapped files, see `image::process_state::mapped_files`.
    need(limits::RLIMIT_FSIZE, "file size", UNLIMITED, GIB),
    need(limits::RLIMIT_STACK, "stack", 8 << 20, 256 << 10),
    // Bodies and runtime may need more than the command by itself.
    need(limits::RLIMIT_CPU, "CPU seconds", UNLIMITED, 600),
];

const fn need(resource: Resource, name: &'static str, wanted: u64, least: u64) -> Need {
    Need {
        resource,
        name,
        wanted,
        least,
    }
}

/// Raises our limits. The runtime inherits them.
///
/// # Errors
/// Why no guest can be served.
pub(crate) fn raise() -> Result<(), Reason> {
    for need in NEEDS {
        // Fails only for limits that this kernel does not know.
        let _ = limits::raise(0, need.resource, need.wanted);
        let soft = limits::get(0, need.resource).map_or(UNLIMITED, |limit| limit.soft);
        if soft < need.least {
            return Err(Reason::ProxyLimit(need.name.to_owned(), soft, need.least));
        }
    }
    Ok(())
}
