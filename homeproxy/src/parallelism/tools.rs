//! The programs that choose a number of processes, and how each is told one. A number that the user has given wins, be it on
//! the command line, in a variable or in the tool's configuration.

use std::ffi::OsStr;
use std::io::{Read, Write};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

use image::process_state::mapped_files;
use sys::invocation::Invocation;
use tempfile::NamedTempFile;

/// Most bytes that are read of a tool's configuration.
const CONFIGURATION_BYTES_MAX: u64 = 256 << 10;

/// A program that is known by its name.
pub(crate) struct Tool {
    name: &'static str,
    pub(crate) role: Role,
    /// Returns `None` if it has left the invocation as it is.
    pub(super) tell: fn(&mut Invocation, &Offer<'_>) -> Option<()>,
}

/// What a tool does in a parallel job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    /// It starts the job's programs.
    Driver,
    /// The same, with a token of the jobserver for each.
    Client,
    /// It takes tokens for its threads.
    Compiler,
    /// It counts cores.
    Counter,
}

/// What a tool can be told.
#[derive(Default)]
pub(super) struct Offer<'a> {
    /// Of processes.
    pub(super) number: u32,
    /// The options that name the jobservers for processes and for threads, if the tool can use them.
    pub(super) jobservers: Option<[String; 2]>,
    /// The tool's working directory.
    pub(super) cwd: PathBuf,
    /// For the files that tools are given.
    pub(super) directory: Option<&'a Path>,
}

const fn tool(
    name: &'static str,
    role: Role,
    tell: fn(&mut Invocation, &Offer<'_>) -> Option<()>,
) -> Tool {
    Tool { name, role, tell }
}

static TOOLS: [Tool; 13] = [
    tool("make", Role::Client, make),
    tool("gmake", Role::Client, make),
    tool("cargo", Role::Client, cargo),
    tool("rustc", Role::Compiler, rustc),
    tool("ninja", Role::Driver, ninja),
    tool("ninja-build", Role::Driver, ninja),
    // It runs make or ninja.
    tool("cmake", Role::Driver, |_, _| None),
    tool("xargs", Role::Driver, |_, _| None),
    tool("ctest", Role::Driver, |call, offer| {
        offer.by(call, "CTEST_PARALLEL_LEVEL")
    }),
    tool("go", Role::Driver, go),
    tool("parallel", Role::Driver, parallel),
    tool("nproc", Role::Counter, |call, offer| {
        offer.by(call, "OMP_NUM_THREADS")
    }),
    tool("grep", Role::Counter, grep),
];
static PYTHON: Tool = tool("python3", Role::Counter, python);

/// Returns the tool that runs `executable` under this `name`, which is that of the script if it is one.
pub(super) fn find(name: &str, executable: &Path) -> Option<&'static Tool> {
    let file = executable.file_name()?.to_str()?;
    let is_python = [PYTHON.name, "pypy3"]
        .iter()
        .any(|start| file.starts_with(start))
        || file == "python";
    match is_python {
        true => Some(&PYTHON),
        false => TOOLS.iter().find(|tool| tool.name == name),
    }
}

impl Offer<'_> {
    /// Tells the number by a variable.
    fn by(&self, call: &mut Invocation, variable: &str) -> Option<()> {
        call.get(variable)
            .is_none()
            .then(|| call.set(variable, self.number.to_string()))
    }

    /// Returns the path of a file with this `content`. Other jobs may be reading it.
    fn file(&self, name: &str, content: &str) -> Option<PathBuf> {
        let path = self.directory?.join(name);
        if read(&path) != content {
            let mut new = NamedTempFile::new_in(self.directory?).ok()?;
            new.write_all(content.as_bytes()).ok()?;
            new.persist(&path).ok()?;
        }
        Some(path)
    }
}

/// Returns the beginning of a file; nothing if it cannot be read.
fn read(path: &Path) -> String {
    let mut bytes = Vec::new();
    let _ = mapped_files::open(path)
        .and_then(|file| file.take(CONFIGURATION_BYTES_MAX).read_to_end(&mut bytes));
    String::from_utf8_lossy(&bytes).replace('\u{feff}', "")
}

fn text(call: &Invocation, variable: &str) -> String {
    String::from_utf8_lossy(call.get(variable).unwrap_or_default()).into_owned()
}

/// Returns the path in `variable`, or else the `usual` one below the home directory.
fn path_in(call: &Invocation, variable: &str, usual: &str) -> PathBuf {
    let path = |variable| {
        call.get(variable)
            .map(|path| PathBuf::from(OsStr::from_bytes(path)))
    };
    path(variable).unwrap_or_else(|| path("HOME").unwrap_or_default().join(usual))
}

/// Whether `words` have `--jobs` or `-j`, the latter perhaps behind some of the one-letter `flags`.
fn has_jobs(words: impl IntoIterator<Item = impl AsRef<[u8]>>, flags: &str) -> bool {
    let mut options = words.into_iter().take_while(|word| word.as_ref() != b"--");
    options.any(|word| match word.as_ref() {
        [b'-', b'-', name @ ..] => name.starts_with(b"jobs"),
        [b'-', letters @ ..] => {
            letters
                .iter()
                .find(|letter| !flags.as_bytes().contains(letter))
                == Some(&b'j')
        }
        _ => false,
    })
}

fn make(call: &mut Invocation, offer: &Offer<'_>) -> Option<()> {
    const FLAGS: &str = "bBdeiLkmnpqrRsStw";
    // The first word of these needs no hyphen.
    let is_in = |variable| {
        let words = text(call, variable);
        has_jobs(words.split(' '), FLAGS) || has_jobs([format!("-{words}")], FLAGS)
    };
    (!has_jobs(&call.arguments, FLAGS) && !is_in("MAKEFLAGS") && !is_in("GNUMAKEFLAGS"))
        .then_some(())?;
    let new = match &offer.jobservers {
        Some([processes, _]) => format!(" -j{} {processes}", offer.number.max(2)),
        None => format!(" -j{}", offer.number),
    };
    let old = call.get("MAKEFLAGS").unwrap_or_default();
    let (options, variables) =
        old.split_at(memchr::memmem::find(old, b" -- ").unwrap_or(old.len()));
    call.set("MAKEFLAGS", [options, new.as_bytes(), variables].concat());
    Some(())
}

fn cargo(call: &mut Invocation, offer: &Offer<'_>) -> Option<()> {
    let sets_jobs = |line: &str| {
        let line = line
            .split('#')
            .next()
            .unwrap_or_default()
            .replace([' ', '\t'], "");
        line.contains("jobs=")
    };
    let directories = offer
        .cwd
        .ancestors()
        .map(|above| above.join(".cargo"))
        .chain([path_in(call, "CARGO_HOME", ".cargo")]);
    let mut files = directories
        .flat_map(|directory| ["config.toml", "config"].map(|name| directory.join(name)));
    let is_given = has_jobs(&call.arguments, "qrv")
        || call
            .arguments
            .iter()
            .any(|word| sets_jobs(&String::from_utf8_lossy(word)))
        || ["CARGO_BUILD_JOBS", "CARGO_MAKEFLAGS"]
            .iter()
            .any(|variable| call.get(variable).is_some())
        || files.any(|file| read(&file).lines().any(sets_jobs));
    match &offer.jobservers {
        _ if is_given => return None,
        Some([processes, _]) if !text(call, "MAKEFLAGS").contains("--jobserver") => {
            call.set("CARGO_MAKEFLAGS", format!("-j {processes}"))
        }
        // cargo prefers the jobserver of a make, if that is open.
        _ => offer.by(call, "CARGO_BUILD_JOBS")?,
    }
    Some(())
}

/// It starts a thread for each token that it gets, so it is given the smaller jobserver.
fn rustc(call: &mut Invocation, offer: &Offer<'_>) -> Option<()> {
    let [processes, threads] = offer.jobservers.as_ref()?;
    let used = ["CARGO_MAKEFLAGS", "MAKEFLAGS"]
        .into_iter()
        .find(|variable| call.get(variable).is_some())?;
    text(call, used)
        .contains(processes)
        .then(|| call.set("CARGO_MAKEFLAGS", format!("-j {threads}")))
}

/// It has no variable.
fn ninja(call: &mut Invocation, offer: &Offer<'_>) -> Option<()> {
    // Otherwise this is the interpreter of a script.
    let is_program = Path::new(OsStr::from_bytes(call.arguments.first()?))
        .file_name()?
        .as_bytes()
        .starts_with(b"ninja");
    let is_given = has_jobs(&call.arguments, "nv")
        || text(call, "MAKEFLAGS").contains("--jobserver-auth=fifo:");
    (is_program && !is_given).then(|| {
        call.arguments
            .insert(1, format!("-j{}", offer.number).into())
    })
}

fn go(call: &mut Invocation, offer: &Offer<'_>) -> Option<()> {
    let mut flags = text(call, "GOFLAGS");
    if flags.is_empty() {
        // The variable hides what `go env -w` has stored.
        let stored = read(&match call.get("GOENV") {
            Some(_) => path_in(call, "GOENV", ""),
            None => path_in(call, "XDG_CONFIG_HOME", ".config").join("go/env"),
        });
        flags.extend(
            stored
                .lines()
                .find_map(|line| line.strip_prefix("GOFLAGS=")),
        );
    }
    // `go env` would show the variable, and scripts store what it shows.
    let is_left = flags.contains("-p=")
        || call.get("GOMAXPROCS").is_some()
        || call.arguments.get(1)? == b"env";
    (!is_left).then(|| call.set("GOFLAGS", format!("-p={} {flags}", offer.number)))
}

fn parallel(call: &mut Invocation, offer: &Offer<'_>) -> Option<()> {
    /// Options with which the number is the user's, is one by default, or is that of other machines.
    const OTHERS: [&str; 14] = [
        "-j",
        "--jobs",
        "-P",
        "--max-procs",
        "-J",
        "--profile",
        "--sem",
        "--id",
        "--fg",
        "--bg",
        "--tty",
        "-S",
        "--ssh",
        "--slf",
    ];
    let files = [
        "/etc/parallel/config".into(),
        path_in(call, "PARALLEL_HOME", ".parallel").join("config"),
        path_in(call, "XDG_CONFIG_HOME", ".config").join("parallel/config"),
        path_in(call, "HOME", "").join(".parallelrc"),
    ];
    let (own, stored) = (
        text(call, "PARALLEL"),
        files.map(|file| read(&file)).join("\n"),
    );
    let words = own
        .split_whitespace()
        .chain(stored.split_whitespace())
        .map(str::as_bytes);
    let mut words = words.chain(call.arguments.iter().map(Vec::as_slice));
    let is_given = words.any(|word| {
        OTHERS
            .iter()
            .any(|option| word.starts_with(option.as_bytes()))
    });
    (!is_given).then(|| call.set("PARALLEL", format!("-j{} {own}", offer.number)))
}

/// R's `detectCores` and many scripts count the lines of `grep ^processor /proc/cpuinfo`.
fn grep(call: &mut Invocation, offer: &Offer<'_>) -> Option<()> {
    let [_, options @ .., pattern, file] = &mut call.arguments[..] else {
        return None;
    };
    let counts = file == b"/proc/cpuinfo" && matches!(&pattern[..], b"^processor" | b"processor");
    (counts && options.iter().all(|option| option == b"-c")).then_some(())?;
    let lines = String::from_iter((0..offer.number).map(|core| format!("processor\t: {core}\n")));
    *file = offer
        .file(&format!("cpuinfo-{}", offer.number), &lines)?
        .into_os_string()
        .into_vec();
    Some(())
}

fn python(call: &mut Invocation, offer: &Offer<'_>) -> Option<()> {
    offer.by(call, "PYTHON_CPU_COUNT");
    call.set_default(
        "PYTEST_XDIST_AUTO_NUM_WORKERS",
        text(call, "PYTHON_CPU_COUNT")
            .parse()
            .unwrap_or(offer.number)
            .to_string(),
    );
    let module = offer.file("sitecustomize.py", include_str!("sitecustomize.py"))?;
    let own = module.parent()?.as_os_str().as_bytes();
    let paths = [own]
        .into_iter()
        .chain(call.get("PYTHONPATH").filter(|others| !others.is_empty()));
    call.set("PYTHONPATH", Vec::from_iter(paths).join(&b':'));
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the variables and arguments that `command` is given in addition.
    fn added(variables: &[&str], command: &str) -> String {
        let old = Invocation {
            arguments: command.split(' ').map(Vec::from).collect(),
            environment: variables.iter().copied().map(Vec::from).collect(),
        };
        let offer = Offer {
            number: 9,
            jobservers: Some(["PROCESSES", "THREADS"].map(String::from)),
            ..Offer::default()
        };
        let (name, mut new) = (command.split(' ').next().unwrap_or_default(), old.clone());
        (find(name, name.as_ref()).expect("a tool").tell)(&mut new, &offer);
        let [old, mut new] = [old, new].map(|call| [call.environment, call.arguments].concat());
        new.retain(|word| !old.contains(word));
        String::from_utf8_lossy(&new.concat()).trim_end().to_owned()
    }

    #[test]
    fn each_tool_is_told_in_its_own_way() {
        for (variable, command, expected) in [
            (
                "MAKEFLAGS=k -- A=1",
                "make -Cproject",
                "MAKEFLAGS=k -j9 PROCESSES -- A=1",
            ),
            ("", "cargo run -- -j2", "CARGO_MAKEFLAGS=-j PROCESSES"),
            (
                "CARGO_MAKEFLAGS=-j PROCESSES",
                "rustc",
                "CARGO_MAKEFLAGS=-j THREADS",
            ),
            ("", "ninja all", "-j9"),
            ("", "ctest", "CTEST_PARALLEL_LEVEL=9"),
            ("GOFLAGS=-v", "go build", "GOFLAGS=-p=9 -v"),
            ("PARALLEL=-k", "parallel xz", "PARALLEL=-j9 -k"),
        ] {
            assert_eq!(added(&[variable], command), expected);
        }
    }

    #[test]
    fn the_number_of_the_user_wins() -> std::io::Result<()> {
        let home = tempfile::TempDir::new()?;
        for (name, content) in [
            (".cargo/config.toml", "[build]\r\njobs = 2"),
            (".config/go/env", "GOFLAGS=-p=2"),
            (".parallel/config", "-j 2"),
        ] {
            std::fs::create_dir_all(home.path().join(name).with_file_name(""))?;
            std::fs::write(home.path().join(name), content)?;
        }
        let home = format!("HOME={}", home.path().display());
        for (variable, command) in [
            ("", "make -sj2"),
            ("MAKEFLAGS=j2", "make"),
            ("MAKEFLAGS=s -j1", "make"),
            ("", "cargo build --jobs=2"),
            ("CARGO_BUILD_JOBS=2", "cargo build"),
            ("CARGO_MAKEFLAGS=-j OTHER", "rustc"),
            ("", "ninja -j 2"),
            ("OMP_NUM_THREADS=2", "nproc"),
            ("", "parallel --semaphore xz"),
            (&home, "cargo build"),
            (&home, "go build"),
            (&home, "parallel xz"),
        ] {
            assert_eq!(added(&[variable], command), "", "{variable} {command}");
        }
        Ok(())
    }
}
