//! Why a program could not work as a task. mosexec checks its descriptors.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirEntryExt, MetadataExt};
use std::path::Path;

use image::capture::maps::{self, Line};
use sys::invocation::Invocation;
use sys::proc_text;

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
/// Most bytes of a file of arguments that are searched, and most processes above a task that are examined.
const ARGUMENT_BYTES_MAX: u64 = 4 << 20;
const ABOVE_MAX: usize = 256;
const NATIVE: &str = "it may compile for home's processor (=native)";

/// What a job has begun with.
pub(super) struct Surroundings {
    settings: Vec<(&'static str, String)>,
    system_v: BTreeSet<(&'static str, String)>,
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

/// Returns the kind and the id of each System V object that this user has made.
fn system_v() -> BTreeSet<(&'static str, String)> {
    let (user, mut all) = (sys::process::ids().uid.to_string(), BTreeSet::new());
    for kind in ["shm", "sem", "msg"] {
        let table = proc_text::read(format!("/proc/sysvipc/{kind}")).unwrap_or_default();
        let mut rows = table
            .lines()
            .map(|row| Vec::from_iter(row.split_whitespace()));
        let creator = rows
            .next()
            .and_then(|names| names.iter().position(|name| *name == "cuid"));
        let own = rows.filter(|row| creator.and_then(|at| row.get(at)) == Some(&user.as_str()));
        all.extend(own.map(|row| (kind, row[1].to_owned())));
    }
    all
}

/// Returns the mappings by which process `pid` writes to what another program could open.
fn shared_mappings(pid: i32) -> impl Iterator<Item = Line> {
    let has_name = |line: &Line| match line.name.strip_suffix(" (deleted)") {
        None => line.name.starts_with('/'),
        Some(name) if name.starts_with("/SYSV") => true,
        // A semaphore is mapped before it gets its name.
        Some(name) => {
            let mut files = std::fs::read_dir("/dev/shm")
                .into_iter()
                .flatten()
                .flatten();
            name.starts_with("/dev/shm/") && files.any(|file| file.ino() == line.inode)
        }
    };
    let all = maps::read(pid).unwrap_or_default().into_iter();
    all.filter(move |line| line.shared && line.prot & libc::PROT_WRITE != 0 && has_name(line))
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
            system_v: system_v(),
        }
    }

    /// Checks process `pid`, which is stopped at the execve of this `call`, and the processes `above` it.
    ///
    /// # Errors
    /// Why it has to run at home.
    pub(super) fn check(
        &self,
        pid: i32,
        above: impl Iterator<Item = i32>,
        call: &Invocation,
    ) -> Result<(), String> {
        image::capture::may_leave(pid, false).map_err(|error| error.reason().to_string())?;
        if let Some((name, _)) = settings(pid).iter().find(|it| !self.settings.contains(it)) {
            return Err(format!("it has another {name} than the job"));
        }
        for other in above.take(ABOVE_MAX) {
            // A JVM keeps its counters there, for tools.
            if let Some(line) = shared_mappings(other).find(|it| !it.name.contains("/hsperfdata_"))
            {
                return Err(format!(
                    "it may share memory with a process above it: {}",
                    line.name
                ));
            } else if call.arguments.contains(&other.to_string().into_bytes()) {
                return Err("it is given the pid of a process at home".to_owned());
            }
        }
        let obstacles = [
            (asks_for_native(pid, call), NATIVE),
            (
                proc_text::children(pid).is_ok_and(|all| !all.is_empty()),
                "it has children already",
            ),
            (
                call.get("LD_PRELOAD").is_some_and(|it| !it.is_empty()),
                "a library is preloaded, which may need processes at home (LD_PRELOAD)",
            ),
            (
                !system_v().is_subset(&self.system_v),
                "it may use a System V object that was made during the job",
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

/// The same for process `pid`, which runs. Files are left out: linkers and databases map them for themselves.
pub(super) fn of_running(pid: i32) -> Option<String> {
    let mut names = shared_mappings(pid).map(|line| line.name);
    let name = names.find(|name| name.starts_with("/dev/") || name.starts_with("/SYSV"))?;
    Some(format!("it has mapped shared memory or a device: {name}"))
}
