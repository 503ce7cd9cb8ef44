//! What programs have used the last time. It is granted in one go while a program starts again.
//!
//! A program is known by its executable and its first two arguments. Paths below its working directory are kept
//! relative, so they fit another copy of a project. With other arguments it gets the *start* of its executable: the first
//! paths of some earlier run, which are mostly libraries. A process that has moved is past its start, so it counts as another program.

use std::collections::HashSet;
use std::fs;
use std::os::unix::ffi::OsStringExt;
use std::path::Path;
use std::sync::{Arc, Mutex};

use node::history::Histories;
use protocol::messages::batch;
use sys::thread::{SMALL_STACK_BYTES, lock};
use vfs::messages::Want;
use vfs::path::{self, PATH_MAX};

use super::Delegations;
use crate::hosts::Host;

/// Most programs of a job, and most bytes of paths that it records.
const PROGRAMS_MAX: usize = 1024;
const BYTES_MAX: usize = 16 << 20;
/// Fewest paths that are worth a file.
const PATHS_MIN: usize = 8;
/// Paths that are granted under one lock, and in one frame of a file.
const AT_ONCE: usize = 128;
/// Paths of the start of an executable: enough for a hundred libraries. More would mostly be those of another script.
const START_PATHS: usize = 2 * AT_ONCE;
/// Time between two such parts. The lock is not fair: without it replies would wait for the whole history.
const PAUSE: std::time::Duration = std::time::Duration::from_micros(50);

pub(crate) struct History {
    store: Option<Histories>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    programs: Vec<Program>,
    bytes: usize,
}

struct Program {
    key: [u8; 32],
    /// The key of its executable's start; `None`: it has moved.
    start: Option<[u8; 32]>,
    cwd: Vec<u8>,
    /// Hosts that have been granted its history.
    hosts: Vec<u64>,
    used: Vec<Want>,
    /// How many of those have been saved.
    saved: usize,
}

/// Returns the program of process `pid`, which has used nothing yet.
fn identify(pid: i32, has_moved: bool) -> Option<Program> {
    let link = |name| {
        let target = fs::read_link(format!("/proc/{pid}/{name}")).ok()?;
        Some(target.into_os_string().into_vec())
    };
    let mut key = blake3::Hasher::new();
    let start = key.update(&link("exe")?).finalize().into();
    key.update(if has_moved { b"\0" } else { b"" });
    let arguments = sys::proc_text::bytes(format!("/proc/{pid}/cmdline")).ok()?;
    for argument in arguments.split_inclusive(|byte| *byte == 0).take(3) {
        key.update(argument);
    }
    Some(Program {
        key: key.finalize().into(),
        start: (!has_moved).then_some(start),
        cwd: link("cwd")?,
        hosts: Vec::new(),
        used: Vec::new(),
        saved: 0,
    })
}

/// Encodes at most so many of the first paths that a program has used.
fn encode(program: &Program, count: usize) -> Vec<u8> {
    let (mut bytes, mut seen) = (Vec::new(), HashSet::new());
    let relative = |want: &Want| {
        let below = want
            .path
            .strip_prefix(program.cwd.as_slice())
            .and_then(|rest| rest.strip_prefix(b"/"));
        Want {
            path: below
                .filter(|rest| !rest.starts_with(b"/"))
                .unwrap_or(&want.path)
                .to_vec(),
            ..*want
        }
    };
    let distinct = program.used.iter().filter(|want| seen.insert(*want));
    let all = Vec::from_iter(distinct.take(count).map(relative));
    for part in all.chunks(AT_ONCE) {
        // Paths can be encoded.
        let _ = batch::encode(&part, &mut bytes);
    }
    bytes
}

impl History {
    /// The history that is kept in `directory`.
    pub(crate) fn new(directory: Option<&Path>) -> History {
        History {
            store: directory.and_then(Histories::open),
            state: Mutex::default(),
        }
    }

    /// Begins to grant `host` what the program that process `pid` has just executed, or `has_moved` with, used the last time. Returns the
    /// number under which its use is to be recorded.
    pub(crate) fn begin(
        &self,
        delegations: &Arc<Delegations>,
        host: &Arc<Host>,
        pid: i32,
        has_moved: bool,
    ) -> Option<u32> {
        let store = self.store.as_ref()?;
        let program = identify(pid, has_moved)?;
        let (key, start, cwd) = (program.key, program.start, program.cwd.clone());
        let mut state = lock(&self.state);
        let all = &mut state.programs;
        let has_started =
            |known: &Program| known.start == start && known.hosts.contains(&host.number);
        let is_first = !all.iter().any(has_started);
        let number = all
            .iter()
            .position(|known| known.key == key && known.cwd == cwd)
            .unwrap_or(all.len());
        if number == all.len() && number < PROGRAMS_MAX {
            all.push(program);
        }
        let hosts = &mut all.get_mut(number)?.hosts;
        if !hosts.contains(&host.number) {
            hosts.push(host.number);
            drop(state);
            let of_start = || store.load(&start?).filter(|_| is_first);
            let parts = store
                .load(&key)
                .or_else(of_start)
                .and_then(|bytes| batch::decode(&bytes).ok());
            replay(delegations, host, cwd, parts.unwrap_or_default());
        }
        Some(number as u32)
    }

    /// Records paths that a program has used.
    pub(crate) fn record(&self, program: u32, paths: Vec<Want>) {
        let State { programs, bytes } = &mut *lock(&self.state);
        *bytes = paths.iter().fold(*bytes, |bytes, want| {
            bytes.saturating_add(want.path.len() + 32)
        });
        if *bytes <= BYTES_MAX
            && let Some(program) = programs.get_mut(program as usize)
        {
            program.used.extend(paths);
        }
    }

    /// Saves what has been recorded.
    pub(crate) fn save(&self) {
        let Some(store) = &self.store else { return };
        let mut started = HashSet::new();
        for program in &mut lock(&self.state).programs {
            let count = program.used.len();
            if count < PATHS_MIN || std::mem::replace(&mut program.saved, count) == count {
                continue;
            }
            store.replace(&program.key, &encode(program, count));
            if let Some(start) = program.start.filter(|start| started.insert(*start)) {
                store.replace(&start, &encode(program, START_PATHS));
            }
        }
    }
}

/// Grants the first of `parts` now, so that it precedes the image, and the others on a thread.
fn replay(delegations: &Arc<Delegations>, host: &Arc<Host>, cwd: Vec<u8>, parts: Vec<Vec<Want>>) {
    let (delegations, host, mut parts) =
        (Arc::clone(delegations), Arc::clone(host), parts.into_iter());
    let grant = move |part: Vec<Want>| {
        let absolute = |want: Want| match want.path.starts_with(b"/") {
            true => want,
            false => Want {
                path: path::join(&cwd, &want.path),
                ..want
            },
        };
        let mut all = part
            .into_iter()
            .filter(|want| want.path.len() <= 2 * PATH_MAX)
            .map(absolute);
        host.outbox.await_room()
            && delegations.grant(&host, |server| {
                all.all(|want| server.replay(host.number, &want))
            })
    };
    if parts.next().is_some_and(&grant) && parts.len() > 0 {
        // Without a thread the program asks for each path.
        let _ = sys::thread::spawn("history", SMALL_STACK_BYTES, move || {
            parts.all(|part| {
                std::thread::sleep(PAUSE);
                grant(part)
            })
        });
    }
}
