//! A command and its expected outcome.

use std::ffi::OsString;
use std::fmt;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::ExitStatus;
use std::time::Duration;

/// For python3: makes a call that binds a process to its home, says `ready` and waits.
pub const BOUND_TO_HOME: &str = "import ctypes, time\n\
    entry = ctypes.create_string_buffer(16)\n\
    ctypes.CDLL(None).syscall(154, 0, entry, 16) # modify_ldt\n\
    print('ready', flush=True)\n\
    time.sleep(300)";

/// How a run ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// Exit with this code.
    Exited(i32),
    /// Death by this signal.
    Killed(i32),
}

impl Status {
    /// The number a shell shows: 128 and the signal for a death by signal.
    #[must_use]
    pub fn as_shell(self) -> i32 {
        match self {
            Status::Exited(code) => code,
            Status::Killed(signal) => 128 + signal,
        }
    }
}

impl From<ExitStatus> for Status {
    fn from(status: ExitStatus) -> Self {
        match (status.code(), status.signal()) {
            (Some(code), _) => Status::Exited(code),
            (None, Some(signal)) => Status::Killed(signal),
            (None, None) => unreachable!("a process that has ended exited or was killed"),
        }
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Status::Exited(code) => write!(f, "exited with {code}"),
            Status::Killed(signal) => write!(f, "killed by signal {signal}"),
        }
    }
}

/// Fills the working directory before a run.
type Prepare = Box<dyn Fn(&Path)>;

/// A command and its expected outcome natively.
pub struct Case {
    pub(crate) command: Vec<OsString>,
    pub(crate) stdin: Vec<u8>,
    pub(crate) environment: Vec<(OsString, OsString)>,
    pub(crate) prepare: Vec<Prepare>,
    pub(crate) around: Option<String>,
    pub(crate) options: Vec<OsString>,
    pub(crate) on_terminal: bool,
    pub(crate) at_home: AtHome,
    pub(crate) time_limit: Duration,
    pub(crate) ignored_files: Vec<&'static str>,
    pub(crate) status: Status,
    pub(crate) stdout: Vec<String>,
}

/// Which processes may be at home in a way that claims to run elsewhere.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum AtHome {
    ReturningChildren,
    /// Those that have been on a host.
    Returning,
    Some,
    All,
}

impl Case {
    /// A command and its arguments. By default: no input, an empty directory, [`crate::PATIENCE`], exit code 0.
    pub fn new<I: IntoIterator<Item = A>, A: Into<OsString>>(command: I) -> Self {
        Case {
            command: command.into_iter().map(Into::into).collect(),
            stdin: Vec::new(),
            environment: Vec::new(),
            prepare: Vec::new(),
            around: None,
            options: Vec::new(),
            on_terminal: false,
            at_home: AtHome::Returning,
            time_limit: crate::PATIENCE,
            ignored_files: Vec::new(),
            status: Status::Exited(0),
            stdout: Vec::new(),
        }
    }

    /// A script for this interpreter, given with `-c` (shells, python3) or `-e` (perl, node).
    #[must_use]
    pub fn script(interpreter: &str, script: &str) -> Self {
        let flag = if matches!(interpreter, "perl" | "node") {
            "-e"
        } else {
            "-c"
        };
        Case::new([interpreter, flag, script])
    }

    /// One more argument.
    #[must_use]
    pub fn argument(mut self, argument: impl Into<OsString>) -> Self {
        self.command.push(argument.into());
        self
    }

    /// Bytes on standard input; without it, standard input is at its end from the start.
    #[must_use]
    pub fn stdin(mut self, bytes: impl Into<Vec<u8>>) -> Self {
        self.stdin = bytes.into();
        self
    }

    /// A variable of the environment, beside `PATH`, `HOME`, `TMPDIR`, `LANG` and `XDG_RUNTIME_DIR`. Faults add up.
    #[must_use]
    pub fn env(mut self, name: &str, value: &str) -> Self {
        let mut known = self.environment.iter_mut();
        match known.find(|(own, _)| own == name && name == "HOMENODE_FAULT") {
            Some((_, faults)) => faults.push(format!(",{value}")),
            None => self.environment.push((name.into(), value.into())),
        }
        self
    }

    /// Runs its program under the name of a linker. Such a guest may write mapped files that have a public name.
    #[must_use]
    pub fn as_linker(mut self) -> Self {
        self.command[0] = crate::linker(&self.command[0]).into();
        self
    }

    /// Fills the working directory before each run.
    #[must_use]
    pub fn prepare(mut self, fill: impl Fn(&Path) + 'static) -> Self {
        self.prepare.push(Box::new(fill));
        self
    }

    /// A file in the working directory, executable if its text starts with `#!`.
    #[must_use]
    pub fn file(self, name: &'static str, text: &'static str) -> Self {
        self.prepare(move |dir| {
            use std::os::unix::fs::PermissionsExt;
            let path = dir.join(name);
            std::fs::write(&path, text).expect("a file of the test's own directory");
            if text.starts_with("#!") {
                std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755))
                    .expect("permissions of one's own file");
            }
        })
    }

    /// A bash script that is run natively in each way; `"$@"` in it is the command, in that way.
    #[must_use]
    pub fn around(mut self, script: &str) -> Self {
        self.around = Some(script.into());
        self
    }

    /// One more option of `mosexec`; the native run has none.
    #[must_use]
    pub fn option(mut self, option: &str) -> Self {
        self.options.push(option.into());
        self
    }

    /// Standard input, output and error are a terminal, which the command controls; all it writes is
    /// standard output. `stdin` is not typed: see `Running::type_text`.
    #[must_use]
    pub fn on_terminal(mut self) -> Self {
        self.on_terminal = true;
        self
    }

    /// Its processes need neither leave home nor move, for this reason.
    #[must_use]
    pub fn may_stay(mut self, _reason: &str) -> Self {
        self.at_home = AtHome::All;
        self
    }

    /// Some of its processes may run at home, for this reason.
    #[must_use]
    pub fn needs_home(mut self, _reason: &str) -> Self {
        self.at_home = self.at_home.max(AtHome::Some);
        self
    }

    /// The command must not come home, unless the case has a reason: its remaining checks would prove nothing.
    #[must_use]
    pub fn stays_away(mut self) -> Self {
        if self.at_home == AtHome::Returning {
            self.at_home = AtHome::ReturningChildren;
        }
        self
    }

    /// A longer timeout, for a run that takes minutes.
    #[must_use]
    pub fn time_limit(mut self, seconds: u64) -> Self {
        self.time_limit = Duration::from_secs(seconds);
        self
    }

    /// Files whose size and contents may differ between two native runs too (a path's end).
    #[must_use]
    pub fn ignore(mut self, file: &'static str) -> Self {
        self.ignored_files.push(file);
        self
    }

    /// How it ends natively.
    #[must_use]
    pub fn ends(mut self, status: Status) -> Self {
        self.status = status;
        self
    }

    /// A text that standard output has in it natively.
    #[must_use]
    pub fn says(mut self, text: &str) -> Self {
        self.stdout.push(text.into());
        self
    }

    /// The whole command line in this way, with one `more` option of mosexec.
    pub(crate) fn command_line(&self, way: crate::Way, more: Option<OsString>) -> Vec<OsString> {
        let mut line = way.wrap(&self.command);
        if way != crate::Way::Native {
            line.splice(1..1, self.options.iter().cloned().chain(more));
        }
        if line
            .iter()
            .any(|word| word.as_encoded_bytes().starts_with(b"--shuffle"))
        {
            line.insert(1, format!("--seed={}", crate::random::next_seed()).into());
        }
        if let Some(script) = &self.around {
            let mut outer: Vec<OsString> = ["bash", "-c", script, "bash"]
                .iter()
                .map(Into::into)
                .collect();
            outer.append(&mut line);
            line = outer;
        }
        if self.on_terminal {
            line.splice(0..0, ["setsid".into(), "--ctty".into(), "--wait".into()]);
        }
        line
    }
}
