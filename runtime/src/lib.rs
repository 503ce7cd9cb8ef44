//! The runtime: the process on a host that supervises the guests of one job, under
//! `seccomp_unotify(2)` and `ptrace(2)`.
//!
//! Begin with `dispatch.rs`: it has the path of a system call, from its notification to its answer.
//!
//! The table lists the modules from the lowest layer to the highest. A module imports only those that are listed before it:
//! `tests/tests/layers.rs` reads the table and checks that.
//!
//! | layer | module | holds |
//! |---|---|---|
//! | basics | `background` | threads that are kept for further work |
//! | | `lock_order` | the order of the locks that nest |
//! | | `host_tid` | ids of threads on this node |
//! | | `round_trip` | the round-trip time to home |
//! | | `latency` | histograms of calls, and the stopwatch of a lane |
//! | | `own_calls` | rows of the internal calls |
//! | | `workers` | the pool of threads behind one seccomp listener |
//! | | `nobody` | giving up root |
//! | | `oom_kills` | guests that the kernel kills for lack of memory |
//! | connections | `delegations` | this host's rights over files, and their log |
//! | | `home` | the control lane, and the ways to the home proxy |
//! | | `shared_objects` | files and segments that guests here map shared |
//! | | `coherence` | memory that guests share with other hosts |
//! | | `lanes` | each thread's connection to its deputy |
//! | parts of a process | `guest_memory` | reading and writing a guest's memory |
//! | | `clone` | fork, vfork, clone and clone3, as a body makes them |
//! | | `signals` | dispositions, and the details of pending signals |
//! | process | `guest` | `Process` and `Thread`. The folder has their small parts |
//! | parts of the supervisor | `threads` | the threads of all guests |
//! | | `host_limits` | resource limits of this node that are lower than home's |
//! | | `settings` | the job's options and this kernel's features |
//! | | `cpus` | the CPUs on which guests run |
//! | | `files` | the content of files, and each guest's use of the delegations |
//! | | `processor` | the processor that guests see |
//! | | `shared_memory` | both kinds of shared memory behind one type |
//! | | `clock_sync` | how far home's clocks are ahead |
//! | | `templates` | memory that forked guests have in common |
//! | | `arrival` | a process that has no body yet |
//! | | `inbox` | orders to the tracer |
//! | supervisor | `supervisor` | `Supervisor`, which all threads share |
//! | operations | `call` | a call that is being served, its verdict and its trace |
//! | | `signalling` | sending signals into bodies |
//! | | `migration` | images and pages on the wire, in both directions |
//! | | `forwarding` | a call's way to home and back, and its rest after an interruption |
//! | | `answers` | calls that are answered from the cache |
//! | | `handlers` | calls with a handler of their own |
//! | loops | `closing` | the planned end: guests migrate home first |
//! | | `cpu_limit` | guests that near this node's limit of CPU time |
//! | | `delegation_threads` | updates, flushes and prefetches of delegated files |
//! | | `home_messages` | messages on the control lane |
//! | | `procfs` | home's questions for `/proc/PID` |
//! | | `dispatch` | the stages of a call |
//! | | `tracer` | the one thread that traces all bodies |
//! | another role | `container` | a runtime that serves whole jobs, and knows no guests |

mod answers;
mod arrival;
mod background;
mod call;
mod clock_sync;
mod clone;
mod closing;
mod coherence;
mod container;
mod cpu_limit;
mod cpus;
mod delegation_threads;
mod delegations;
mod dispatch;
mod files;
mod forwarding;
mod guest;
mod guest_memory;
mod handlers;
mod home;
mod home_messages;
mod host_limits;
mod host_tid;
mod inbox;
mod lanes;
mod latency;
mod lock_order;
mod migration;
mod nobody;
mod oom_kills;
mod own_calls;
mod processor;
mod procfs;
mod round_trip;
mod settings;
mod shared_memory;
mod shared_objects;
mod signalling;
mod signals;
mod supervisor;
mod templates;
mod threads;
mod tracer;
mod workers;

use std::io::BufRead;
use std::os::fd::AsFd;
use std::process::ExitCode;
use std::sync::Arc;

use anyhow::Context;
use image::restore::init::Init;
use protocol::messages::supervisor_setup::RuntimeSetup;
use sys::process::Ids;

/// Descriptors that a job with many libraries needs.
const DESCRIPTORS: u64 = 2048;

/// Runs the program. Whoever has started it passes an error on to the user.
pub fn main() -> ExitCode {
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            sys::say!("{error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Serves one job's guests on this node: reads the setup from standard input, and returns when home
/// is lost or ends the job.
///
/// # Errors
/// Before the first guest: what this node lacks, in words for the user.
fn run() -> anyhow::Result<()> {
    closing::hold_signals().context("block signals")?;
    if std::env::args_os().nth(1) == Some(node::supervisor_process::CHECK.into()) {
        return check();
    }
    let mut line = String::new();
    std::io::stdin()
        .lock()
        .read_line(&mut line)
        .context("read the setup; a home proxy starts this program")?;
    let mut setup: RuntimeSetup = serde_json::from_str(&line).context("the setup is malformed")?;
    protocol::log::start(setup.log.as_deref());
    if setup.whole.is_some() {
        return container::run(setup, is_root());
    }
    recorder::start(&format!("node{}", setup.node));
    sys::features::check(sys::features::Where::Host).map_err(anyhow::Error::msg)?;
    sys::processor::agrees(&setup.processor, &sys::processor::features())
        .map_err(anyhow::Error::msg)?;
    if let Some(tunnel) = setup.hosting.as_ref().and_then(|hosting| hosting.tunnel) {
        round_trip::TUNNEL.get_or_init(|| tunnel.round_trip);
    }
    let processor = processor::Processor::new(&setup);
    oom_kills::begin();
    let bell = sys::ready::Bell::new().context("prepare to wait for processes")?;
    let inside = Ids {
        uid: setup.uid,
        gid: setup.gid,
    };
    // Mostly only root may open it.
    let userfaults = sys::userfault::device().ok();
    // Private nodes serve root's own job.
    let is_root = is_root();
    let gives_up_root = is_root && setup.hosting.is_some();
    let changed = gives_up_root.then(|| nobody::change_user(&mut setup.storage));
    let _directories = changed.transpose().context("change from root to nobody")?;
    let init = start_init(inside, is_root)?;
    let cpus = cpus::GuestCpus::new(&setup);
    sys::files::reserve_descriptors(std::io::stdin().as_fd(), DESCRIPTORS);
    if gives_up_root {
        sys::privileges::drop_all().context("drop the capabilities of root")?;
    }
    let (supervisor, receiver) =
        supervisor::Supervisor::connect(&setup, bell, userfaults, cpus, processor)?;
    let supervisor = Arc::new(supervisor);
    home_messages::start(&supervisor, receiver)?;
    closing::watch(&supervisor)?;
    cpu_limit::watch(&supervisor)?;
    if setup.hosting.is_some() {
        signalling::interrupts::report(&supervisor.threads, &supervisor.home)?;
    }
    procfs::start(&supervisor)?;
    delegation_threads::start(&supervisor)?;
    let cache = supervisor.files.contents.cache.clone();
    tracer::Tracer::new(supervisor, init).run();
    cache.inspect(|cache| cache.finish());
    Ok(())
}

fn is_root() -> bool {
    sys::process::ids().uid == 0 && !sys::confinement::root_stands_for_user()
}

/// Starts the namespaces of guests that have these ids `inside`.
fn start_init(inside: Ids, is_root: bool) -> anyhow::Result<Init> {
    let outside = if is_root {
        nobody::IDS
    } else {
        sys::process::ids()
    };
    let refused = |error| {
        anyhow::anyhow!(
            "start the namespaces for guests: {error}{}",
            sys::features::namespace_hint(&error)
        )
    };
    Init::start(inside, outside).map_err(refused)
}

/// Makes those namespaces and a process in them, as for the first guest of another node.
fn check() -> anyhow::Result<()> {
    sys::features::check(sys::features::Where::Host).map_err(anyhow::Error::msg)?;
    let is_root = is_root();
    if is_root {
        nobody::change_user(&mut Default::default()).context("change from root to nobody")?;
    }
    Ok(start_init(nobody::IDS, is_root)?.try_and_end()?)
}
