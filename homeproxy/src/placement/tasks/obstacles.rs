//! Why a program could not work as a task. mosexec checks its descriptors.

use std::ffi::OsStr;
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use sys::invocation::Invocation;
use sys::limits;
use sys::proc_text::{self, fdinfo::FdInfo};

use crate::hosts::processor::{is_native_option, mentions_native};
use crate::process::new_program::NewProgram;

/// What a process can change for its children, and a container does not repeat: links in `/proc/PID`, and lines of its
/// status. Each has its name for the user.
const LINKS: [(&str, &str); 5] = [
    ("root", "root directory"),
    ("ns/mnt", "mount namespace"),
    ("ns/net", "network namespace"),
    ("ns/ipc", "IPC namespace"),
    ("ns/uts", "UTS namespace"),
];
const FIELDS: [(&str, &str); 6] = [
    ("Uid:", "user"),
    ("Gid:", "group"),
    ("Groups:", "set of groups"),
    ("CapEff:", "set of capabilities"),
    ("NoNewPrivs:", "sandbox"),
    ("Cpus_allowed:", "set of CPUs"),
];
/// Most bytes of a file of arguments that are searched.
const ARGUMENT_BYTES_MAX: u64 = 4 << 20;
/// The descriptors that mosexec needs beside those of a task.
const DESCRIPTORS_MIN: u64 = 64;
const NATIVE: &str = "it may compile for home's processor (=native)";

/// What a job has begun with.
pub(super) struct Surroundings {
    settings: Vec<(&'static str, String)>,
}

fn settings(pid: i32) -> Vec<(&'static str, String)> {
    let link = |name| std::fs::read_link(format!("/proc/{pid}/{name}")).unwrap_or_default();
    let links = LINKS.map(|(name, words)| (words, link(name).display().to_string()));
    let status = proc_text::status(pid);
    let field = |name| {
        proc_text::status_field(&status, name)
            .unwrap_or_default()
            .to_owned()
    };
    let personality = proc_text::read(format!("/proc/{pid}/personality")).unwrap_or_default();
    let fields = FIELDS.map(|(name, words)| (words, field(name)));
    links
        .into_iter()
        .chain(fields)
        .chain([("personality", personality)])
        .collect()
}

/// Whether the `call` of process `pid` asks a compiler for the native processor, also by a variable or a file.
fn asks_for_native(pid: i32, call: &Invocation) -> bool {
    let file_asks = |name: &[u8]| {
        let path = Path::new(&format!("/proc/{pid}/cwd")).join(OsStr::from_bytes(name));
        let file = path
            .is_file()
            .then(|| std::fs::File::open(path).ok())
            .flatten();
        let mut text = Vec::new();
        file.map(|file| file.take(ARGUMENT_BYTES_MAX).read_to_end(&mut text));
        mentions_native(&text)
    };
    let words = call
        .arguments
        .iter()
        .flat_map(|it| it.split(u8::is_ascii_whitespace));
    (call.arguments.iter().chain(&call.environment)).any(|text| mentions_native(text))
        || words
            .filter_map(|word| word.strip_prefix(b"@"))
            .any(file_asks)
}

impl Surroundings {
    /// Those of the job's `command`, before it starts.
    pub(super) fn of(command: i32) -> Surroundings {
        Surroundings {
            settings: settings(command),
        }
    }

    /// Checks process `pid`, which is stopped at the execve of this `call`.
    ///
    /// # Errors
    /// Why it has to run at home.
    pub(super) fn check(&self, pid: i32, call: &Invocation) -> Result<(), String> {
        image::capture::may_leave(pid, false).map_err(|error| error.reason().to_string())?;
        if let Some((name, _)) = settings(pid).iter().find(|it| !self.settings.contains(it)) {
            return Err(format!("it has another {name} than the job"));
        }
        let obstacles = [
            (asks_for_native(pid, call), NATIVE),
            (
                proc_text::children(pid).is_ok_and(|all| !all.is_empty()),
                "it has children already",
            ),
            (
                FdInfo::all(pid).is_ok_and(|mut all| all.any(|it| it.has_record_lock())),
                "it holds a record lock",
            ),
            (
                limits::get(pid, limits::RLIMIT_NOFILE).is_ok_and(|it| it.hard < DESCRIPTORS_MIN),
                "it may open only a few files",
            ),
            (
                limits::get(pid, limits::RLIMIT_AS).is_ok_and(|it| it.soft != limits::UNLIMITED),
                "its memory is limited",
            ),
        ];
        let found = obstacles.into_iter().find(|(holds, _)| *holds);
        found.map_or(Ok(()), |(_, why)| Err(why.to_owned()))
    }
}

/// Returns why neither a `new` program nor any that starts it can be a task.
pub(super) fn of_kind(new: &NewProgram) -> Option<&'static str> {
    let is_native = |word: &Vec<u8>| str::from_utf8(word).is_ok_and(is_native_option);
    let gains_privileges =
        |file: &std::fs::Metadata| file.mode() & (libc::S_ISUID | libc::S_ISGID) != 0;
    match new.file.as_ref().is_none_or(gains_privileges) {
        true => Some("it runs with privileges gained from its file (setuid)"),
        false => new.arguments.iter().any(is_native).then_some(NATIVE),
    }
}
