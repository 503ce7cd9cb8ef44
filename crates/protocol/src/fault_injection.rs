//! Faults on demand: at named points of a migration a step fails as if the kernel had refused it,
//! so that tests can see the consequences.
//!
//! `HOMENODE_FAULT` names the points, separated by commas. Without it the only cost is reading a
//! flag. With `CRASH:N` a runtime is killed when it passes that one of [`CRASHES`] for the Nth time.

use std::collections::HashSet;
use std::io;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use nix::sys::signal::{Signal, raise};

/// The points, in the order of a movement, and what a failure there means.
pub const POINTS: &[&str] = &[
    // Capture of a running process, at home or at its host: the process continues where it is.
    "capture",
    //
    // Capture of a program that a guest has executed: it starts at home.
    "executed",
    //
    // Room at home for memory that is sent before a process: the memory travels with its image.
    "room",
    //
    // Memory is sent before its process: it travels with the image.
    "before",
    //
    // Room at a host for what forked processes have in common: each takes all of its memory along.
    "template",
    //
    // Sending the image of a process that leaves home: it continues at home.
    "ship",
    //
    // Asking home for the time of its clocks, at a host: the process continues where it was.
    "clocks",
    //
    // Creation of a body at the host: the process continues at home.
    "rebuild",
    //
    // The scheduler of a job never comes to rest: the job runs on, and can be ended.
    "restless",
    //
    // The kernel of a host lacks something: the node takes no guests.
    "kernel",
    //
    // The kernel of a host may lose answers to notifications: callers are held first.
    "answers", //
    // The kernel of a host lets signals interrupt notified calls: calls are traced instead.
    "killable", //
    // The processors of a host can do more than home's: it answers the CPUID of its guests.
    "same-processor",
    //
    // Home stays awake: the monotonic clock of its guests is ahead, as after a sleep of an hour.
    "awake",
    //
    // A host makes CPUID fault: it patches code instead.
    "cpuid-faulting",
    //
    // Home has the registers of AVX and later ones: guests see none of them, and one that has data there cannot return.
    "home-registers",
    //
    // The processors of a host lack what home's have: a process that needs it comes home.
    "processor",
    //
    // Guard pages at a host: its kernel has none.
    "guard-pages",
    //
    // Paged objects at a host: processes that share memory go there only together.
    "share-pages",
    //
    // Locking memory at a host: nothing is locked there.
    "lock",
    //
    // A deputy becomes its process again: the body continues at the host.
    "restore",
    //
    // Placing pages that follow their image, at a host: the process ends, with a message.
    "pages",
    //
    // Placing pages that follow their image, at home: the process ends, with a message.
    "pages-home",
    //
    // Use of a local file with the same content as one at home: the file is copied from home.
    "local-file",
    //
    // The host has the vDSO of home: a copy of home's stands in its place.
    "same-vdso",
    //
    // Writing a snapshot at home: the process is exposed.
    "store",
    //
    // Use of the lanes of other guests, to have their deputies catch up: other threads hold them, and home's barrier does it.
    "busy-lanes",
    //
    // A barrier looks at a deputy that is about to catch up: by pauses, the deputy begins in the middle of that look.
    "slow-replay",
    //
    // A host queues a file for its cache: it pauses first, for longer than a guest needs to read the file and end.
    "slow-cache",
    //
    // A container answers the lookup of a file: it pauses first, for longer than a change at home takes to arrive.
    "slow-entry",
    //
    // A request of the tracer at a fork, at home or at a host: the process ends, with a message.
    "trace-home",
    "trace",
    //
    // A write that has returned already: a later call fails, or the process.
    "write-back",
    // The same for all such writes but the first.
    "later-write-back",
    //
    // The Landlock that `--confine` needs: it is refused. That of Unix sockets with a path: a job gets only pairs.
    "landlock",
    "landlock-unix",
];

/// Moments at which a host can be lost.
pub const CRASHES: [&str; 9] = [
    // It has received an image, but made no body.
    "fetched",
    // A body is about to run.
    "running",
    // Home has made a call, whose thread has not got the result.
    "result",
    // A process has stopped for a snapshot or a move.
    "stopped",
    // A part of its image is sent.
    "amid-image",
    // All of it is.
    "sent",
    // Home has answered that.
    "answered",
    // It has reported that no guest maps a shared file any more.
    "unused",
    // It has reported the end of a process.
    "exited",
];

static WANTED: LazyLock<HashSet<String>> = LazyLock::new(|| {
    let names = std::env::var("HOMENODE_FAULT").unwrap_or_default();
    names.split(',').map(str::to_owned).collect()
});

/// Fails if the fault at this point is wanted.
///
/// # Errors
/// The fault.
pub fn point(name: &'static str) -> io::Result<()> {
    debug_assert!(POINTS.contains(&name));
    if WANTED.contains(name) {
        return Err(io::Error::other(format!("the fault \"{name}\" was wanted")));
    }
    Ok(())
}

/// As [`point`], but the first pass succeeds. A process has only one such point.
///
/// # Errors
/// As [`point`].
pub fn point_after_first(name: &'static str) -> io::Result<()> {
    static IS_PASSED: AtomicBool = AtomicBool::new(false);
    point(name).or_else(|error| match IS_PASSED.swap(true, Relaxed) {
        true => Err(error),
        false => Ok(()),
    })
}

/// Sleeps if the fault at this point is wanted, as a thread does that has lost its processor.
pub fn pause_point(name: &'static str, millis: u64) {
    if point(name).is_err() {
        std::thread::sleep(Duration::from_millis(millis));
    }
}

/// Kills this process if that is wanted here and now.
pub fn crash_point(name: &'static str) {
    static CRASH: LazyLock<Option<(&str, AtomicU32)>> = LazyLock::new(|| {
        let (name, count) = WANTED.iter().find_map(|wanted| wanted.split_once(':'))?;
        Some((name, AtomicU32::new(count.parse().ok()?)))
    });
    debug_assert!(CRASHES.contains(&name));
    if CRASH
        .as_ref()
        .is_some_and(|(wanted, left)| *wanted == name && left.fetch_sub(1, Relaxed) == 1)
    {
        // It cannot fail.
        let _ = raise(Signal::SIGKILL);
    }
}
