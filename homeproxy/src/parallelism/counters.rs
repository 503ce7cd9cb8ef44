//! Shows a number of cores to the programs that have no option or variable for it.

use std::io::Write;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

use sys::invocation::Invocation;
use sys::limits::{self, Limit};
use tempfile::{NamedTempFile, TempDir};

use super::command_line::CommandLine;
use super::probe;
use super::wish::read;
use crate::program_name::is_named;

/// Runs the module as code without a file, which tools for coverage leave out.
const SITECUSTOMIZE: &str = concat!(
    "exec(compile(  # pragma: no cover\nr'''",
    include_str!("sitecustomize.py"),
    "''', '<frozen sitecustomize>', 'exec'), {'__name__': __name__, '_path': __file__})\n"
);

/// The files that those programs are given.
pub(super) struct Counters {
    directory: Option<PathBuf>,
    /// Stands for the cache of a user who has none.
    _temporary: Option<TempDir>,
}

impl Counters {
    pub(super) fn new(cache: Option<&Path>) -> Counters {
        let temporary = cache
            .is_none()
            .then(|| TempDir::with_prefix("homenode-").ok())
            .flatten();
        let above = cache.or(temporary.as_ref().map(TempDir::path));
        Counters {
            directory: above.and_then(|above| node::cache::private_directory(above.join("jobs"))),
            _temporary: temporary,
        }
    }

    /// Returns the path of a file with this `content` that process `pid` can read. Other jobs may be reading it.
    fn file(&self, pid: i32, name: &str, content: &str) -> Option<PathBuf> {
        let directory = self.directory.as_ref()?;
        let path = directory.join(name);
        if read(&path) != content {
            std::fs::create_dir_all(path.parent()?).ok()?;
            let mut new = NamedTempFile::new_in(directory).ok()?;
            new.write_all(content.as_bytes()).ok()?;
            new.persist(&path).ok()?;
        }
        probe::can_open(pid, &path).then_some(path)
    }

    /// R's `detectCores` and many scripts count the lines of `grep ^processor /proc/cpuinfo`.
    pub(super) fn grep(
        &self,
        pid: i32,
        call: &mut Invocation,
        line: &CommandLine,
        cores: u32,
    ) -> Option<()> {
        let [_, file] = &line.operands[..] else {
            return None;
        };
        line.options
            .iter()
            .all(|(name, _)| name == "-c")
            .then_some(())?;
        let lines = String::from_iter((0..cores).map(|core| format!("processor\t: {core}\n")));
        call.arguments[file.index] = self
            .file(pid, &format!("cpuinfo-{cores}"), &lines)?
            .into_os_string()
            .into_vec();
        Some(())
    }

    pub(super) fn add_python_module(
        &self,
        pid: i32,
        call: &mut Invocation,
        line: &CommandLine,
    ) -> Option<()> {
        // It would not take itself off the path.
        if skips_module(line) {
            return None;
        }
        let module = self.file(pid, "sitecustomize.py", SITECUSTOMIZE)?;
        let own =
            Some(module.parent()?.as_os_str().as_bytes()).filter(|path| !path.contains(&b':'))?;
        // An empty entry would be the working directory. The module reads a second entry of its own as an empty variable.
        let others = call
            .get("PYTHONPATH")
            .map(|others| if others.is_empty() { own } else { others });
        let entries = Vec::from_iter([own].into_iter().chain(others));
        call.set("PYTHONPATH", entries.join(&b':'));
        Some(())
    }

    pub(super) fn node(&self, pid: i32, call: &mut Invocation, cores: u32) -> Option<()> {
        let source = format!("let cores = {cores};\n{}", include_str!("count_cores.cjs"));
        // Reports of coverage leave out a directory of this name.
        let module = self.file(pid, &format!("node_modules/cores-{cores}.cjs"), &source)?;
        let path = module.to_str().filter(|path| !path.contains(['"', '\\']))?;
        let own = format!("--require=\"{path}\"");
        let options = Vec::from_iter([own.as_bytes()].into_iter().chain(call.get("NODE_OPTIONS")));
        call.set("NODE_OPTIONS", options.join(&b' '));
        Some(())
    }
}

fn skips_module(python: &CommandLine) -> bool {
    python.has_option(&["-E", "-I", "-S"])
}

pub(super) fn tell_python(call: &mut Invocation, cores: u32) {
    call.set_default("PYTHON_CPU_COUNT", cores.to_string());
    let workers = call.text("PYTHON_CPU_COUNT").parse().unwrap_or(cores);
    call.set_default("PYTEST_XDIST_AUTO_NUM_WORKERS", workers.to_string());
}

/// Whether Python can do without those variables. pytest reads its own.
pub(super) fn python_can_ask(call: &Invocation, line: &CommandLine) -> bool {
    let is_pytest = |word: &String| is_named(word, "pytest") || is_named(word, "py.test");
    !skips_module(line)
        && call.get("PYTHON_CPU_COUNT").is_none()
        && !call.words().iter().any(is_pytest)
}

/// Has the module of Python or Node ask through these [`pipes`](super::questions), and keep the answer between `least` and `most`.
pub(super) fn let_ask(call: &mut Invocation, least: u32, most: u32, pipes: &[String; 2]) {
    let lines = format!("{least}\n{most}\n{}", pipes.join("\n"));
    call.set("HOMENODE_CORES", lines);
}

/// No variable changes what getconf counts. So it is asked for its limit of processes, which is set to `cores`: it starts none.
pub(super) fn getconf(pid: i32, call: &mut Invocation, cores: u32) -> Option<()> {
    let [_, name] = &mut call.arguments[..] else {
        return None;
    };
    let limit = Limit {
        soft: cores.into(),
        ..limits::get(pid, limits::RLIMIT_NPROC).ok()?
    };
    limits::set(pid, limits::RLIMIT_NPROC, limit).ok()?;
    *name = b"CHILD_MAX".into();
    Some(())
}

/// Gives taskset one of the `real` cores if it names only others, which are among so many `shown` ones.
pub(super) fn taskset(
    call: &mut Invocation,
    line: &CommandLine,
    shown: u32,
    real: &[usize],
) -> Option<()> {
    let set = line.operands.first()?;
    let is_list = line.has_option(&["-c", "--cpu-list"]);
    // Otherwise that word is a pid.
    call.arguments.get(set.index + 1)?;
    let first: usize = match is_list {
        true => set
            .text
            .split(',')
            .filter_map(|range| range.split('-').next()?.parse().ok())
            .min()?,
        false => {
            let digits = set.text.replace(',', "");
            let (place, digit) = digits
                .chars()
                .rev()
                .enumerate()
                .find(|(_, digit)| *digit != '0')?;
            4 * place + digit.to_digit(16)?.trailing_zeros() as usize
        }
    };
    (first > *real.last()? && first < shown as usize).then_some(())?;
    let core = real[first % real.len()];
    let mask = || format!("{}{}", 1 << (core % 4), "0".repeat(core / 4));
    call.arguments[set.index] = if is_list { core.to_string() } else { mask() }.into();
    Some(())
}
