//! The flight recorder: the last events of a home proxy or a runtime, for whoever has to understand a hang or a race.
//!
//! It is always on, and holds no data of the program. Its memory is that of a file if [`DIRECTORY`] says so; then it outlives
//! the process, also after SIGKILL.
//!
//! | file | concept |
//! |---|---|
//! | `ring.rs` | records of a fixed size, of which the newest replaces the oldest |
//! | `records.rs` | events and calls as such records |
//! | `recording.rs` | what one process has recorded, and that of several in one order |
//! | `threads.rs` | what threads wait for |
//! | `schedule.rs` | each event as a point at which a test holds or delays its thread |

mod recording;
mod records;
mod ring;
pub mod schedule;
pub mod threads;

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use std::sync::OnceLock;
use std::time::{SystemTime, UNIX_EPOCH};
use std::{env, fmt};

pub use recording::{Recording, merge};
pub use records::Call;
use records::{Records, Text};
use schedule::Schedule;
use sys::limits;

/// Variable that names a directory in which each process keeps its recording.
pub const DIRECTORY: &str = "HOMENODE_RECORD";

static OWN: OnceLock<Recorder> = OnceLock::new();

struct Recorder {
    name: String,
    records: Records<'static>,
    schedule: Option<Schedule>,
}

/// Starts to record for this process, which is that of `node`. Until then events are dropped.
pub fn start(node: &str) {
    let usual = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        panic
            .location()
            .inspect(|at| record_event(format_args!("panic at {at}")));
        usual(panic);
        // As in a release build. The end of one thread would leave its guest waiting for ever.
        std::process::abort();
    }));
    let name = format!("{node}:{}", std::process::id());
    let file = env::var_os(DIRECTORY).and_then(|directory| {
        create(directory.as_ref(), &name)
            .inspect_err(|error| tracing::warn!("no recording in {directory:?}: {error}"))
            .ok()
    });
    match sys::atomic_words::map(file.as_ref(), records::WORDS) {
        Ok(words) => drop(OWN.set(Recorder {
            name,
            records: Records::new(words),
            schedule: Schedule::of_environment(),
        })),
        Err(error) => tracing::warn!("no memory for the flight recorder: {error}"),
    }
}

fn create(directory: &Path, name: &str) -> io::Result<File> {
    let zeros = vec![0; records::WORDS * size_of::<u64>()];
    // Beyond that limit a write is fatal (SIGXFSZ).
    if limits::get(0, limits::RLIMIT_FSIZE)?.soft < zeros.len() as u64 {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    let mut file = File::create_new(directory.join(recording::file_name(name, now_ns())))?;
    // No holes: on a full disk a store into one is fatal (SIGBUS).
    file.write_all(&zeros)?;
    Ok(file)
}

/// Records an event of the life cycle, such as `event!("stop {tid} {change:?}")`.
///
/// The text ends before its first quote or square bracket. That is where `Debug` shows strings and bytes, which may be the program's.
#[macro_export]
macro_rules! event {
    ($($text:tt)*) => { $crate::record_event(format_args!($($text)*)) };
}

/// See [`event!`].
pub fn record_event(text: fmt::Arguments<'_>) {
    let Some(own) = OWN.get() else { return };
    let text = Text::of(text);
    own.records.add_event(now_ns(), &text);
    if let Some(schedule) = &own.schedule {
        schedule.pass(&own.name, text.as_str());
    }
}

/// Records a step of system call `nr` of the thread with id `tid` at home. It is cheap enough for every call.
pub fn call(tid: i32, nr: u32, step: Call) {
    let Some(own) = OWN.get() else { return };
    own.records.add_call(now_ns(), tid, nr, step);
    if let Some(schedule) = &own.schedule {
        schedule.pass(&own.name, &records::call_text(tid, nr, step));
    }
}

/// Returns what this process has recorded, and what its threads and tracees wait for now.
pub fn recording() -> Recording {
    let recorded = OWN.get().map(|own| Recording::of(&own.name, &own.records));
    Recording {
        threads: threads::of_tracer(),
        now_ns: now_ns(),
        ..recorded.unwrap_or_default()
    }
}

/// The time of records. It is the wall clock's, because no other clock is the same in all namespaces and on all nodes.
pub fn now_ns() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.map_or(0, |since| since.as_nanos() as u64)
}
