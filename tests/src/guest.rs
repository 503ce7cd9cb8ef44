//! The C programs of `guests/`, built on demand.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::Case;

/// Guests that make a part of their checks at home, with the reason.
const NEED_HOME: &[(&str, &str)] = &[
    ("debugger leak_check tracing", "they trace"),
    ("fork_refused", "its host refuses to fork it"),
    (
        "memory_lock_limits memory_locked",
        "mlockall exceeds the host's limit",
    ),
    (
        "mmap_changes mmap_file mmap_large",
        "they write files that they have mapped",
    ),
    (
        "namespaces personalities sealed signal_refused",
        "they are about calls that work only there",
    ),
    (
        "rows_other_memory",
        "it names a process that its host does not have",
    ),
    (
        "shared_come_and_go",
        "processes at home join its shared memory",
    ),
];

/// Programs that write memory which processes outside the job could find. Their cases run
/// [as linkers](Case::as_linker).
pub const FINDABLE: &str = "apart_causality apart_killed_moving apart_latecomer apart_mappings locks_mapped \
    paths_change segments shared_come_and_go shared_duplicate shared_files shared_group shared_memory shared_news \
    shared_turns survive_chain vfork_waits";

/// The case of the guest program `guests/NAME.c`: it prints `OK NAME` and exits with 0.
///
/// # Panics
/// If it cannot be built; with the compiler's message.
#[must_use]
pub fn guest(name: &str) -> Case {
    let mut case = Case::new([guest_program(name)]).says(&format!("OK {name}\n"));
    if FINDABLE.split(' ').any(|own| own == name) {
        case = case.as_linker();
    }
    match NEED_HOME
        .iter()
        .find(|(names, _)| names.split(' ').any(|own| own == name))
    {
        Some((_, reason)) => case.needs_home(reason),
        None => case,
    }
}

/// The guest program `guests/NAME.c`, for who runs it in a way of its own.
///
/// # Panics
/// If it cannot be built; with the compiler's message.
#[must_use]
pub fn guest_program(name: &str) -> PathBuf {
    build(&sources(), name)
}

/// Returns a copy of a `program`, or of the tool with this name, that is named as a linker is.
///
/// # Panics
/// If it cannot be copied.
#[must_use]
pub fn linker(program: impl AsRef<Path>) -> PathBuf {
    let mut places = crate::PATH
        .split(':')
        .map(|it| Path::new(it).join(&program));
    let program = places.find(|it| it.exists()).expect("a program");
    let top = testbed::programs::target_profile_dir().join("guests/linkers");
    let dir = top.join(program.file_name().expect("a name"));
    fs::create_dir_all(&dir).expect("a directory for the copy");
    let lock = File::create(dir.join("lock")).expect("a lock file");
    lock.lock()
        .expect("waiting for another process that copies");
    let (copy, draft) = (dir.join("mold"), dir.join("draft"));
    if !is_newer(&copy, &[&program]) {
        // By another process: a child that a thread of this one forks would keep the copy open for writing.
        testbed::programs::output(Command::new("cp").args([&program, &draft])).expect("cp");
        fs::rename(&draft, &copy).expect("a copy just made");
    }
    copy.canonicalize().expect("a copy")
}

/// The names of all guest programs there are.
///
/// # Panics
/// If the sources are not where they were when this was built.
#[must_use]
pub fn guest_names() -> Vec<String> {
    let mut names: Vec<String> = fs::read_dir(sources())
        .expect("the sources of the guest programs")
        .flatten()
        .filter_map(|entry| Some(entry.file_name().to_str()?.strip_suffix(".c")?.to_owned()))
        .collect();
    names.sort();
    names
}

/// The program that executes sequences of calls for [`crate::fuzz`].
pub(crate) fn interpreter() -> PathBuf {
    build(
        &Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz"),
        "interpreter",
    )
}

fn sources() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("guests")
}

/// Compiles a guest program if it is older than its sources. Test processes that want the same one
/// wait for each other. A line ` * gcc: FLAGS` in the source adds flags.
fn build(sources: &Path, name: &str) -> PathBuf {
    let dir = testbed::programs::target_profile_dir().join("guests");
    fs::create_dir_all(&dir).expect("a directory for the guest programs");
    let dir = dir.canonicalize().expect("a directory just made");
    let (program, source) = (dir.join(name), sources.join(format!("{name}.c")));
    let lock = File::create(dir.join(format!(".{name}.lock"))).expect("a lock file for building");
    lock.lock()
        .expect("waiting for another process that builds");
    let headers = ["guest.h", "ahead.h", "shown.h"].map(|name| sources.join(name));
    let mut all: Vec<&Path> = vec![&source];
    all.extend(
        headers
            .iter()
            .map(|header| header.as_path())
            .filter(|h| h.exists()),
    );
    if is_newer(&program, &all) {
        return program;
    }
    let text =
        fs::read_to_string(&source).unwrap_or_else(|error| panic!("{}: {error}", source.display()));
    let flags = text
        .lines()
        .find_map(|line| line.strip_prefix(" * gcc: "))
        .unwrap_or("");
    let unfinished = dir.join(format!(".{name}.new"));
    let _turn = crate::run::turn();
    let output = Command::new("gcc")
        .args([
            "-std=gnu17",
            "-O1",
            "-g",
            "-Wall",
            "-Wextra",
            "-Werror",
            "-pthread",
        ])
        // Calls are given wrong arguments on purpose.
        .args(["-Wno-nonnull", "-Wno-stringop-overflow"])
        .arg("-o")
        .args([&unfinished, &source])
        .args(flags.split_whitespace())
        .output()
        .unwrap_or_else(|error| panic!("gcc cannot be run ({error}): install gcc and libc6-dev"));
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    fs::rename(&unfinished, &program).expect("a program just built");
    program
}

fn is_newer(program: &Path, sources: &[&Path]) -> bool {
    let changed = |path: &Path| fs::metadata(path).and_then(|meta| meta.modified()).ok();
    let Some(built) = changed(program) else {
        return false;
    };
    sources
        .iter()
        .all(|source| changed(source).is_some_and(|time| time <= built))
}
