//! How a program is run.

use std::ffi::OsString;

use crate::mosexec;

/// Some programs forward only one call. The distances grow, so that a program with few calls moves as well as one with many.
const STEPS: &str = "--move-at=1,4,7,12,18,26,38,55,80,120,200,400,1000,4000";

/// How a program is run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Way {
    /// As it is.
    Native,
    /// Under `mosexec`, without ever leaving home.
    AtHome,
    /// Under `mosexec`, on the second node of a private cluster on this machine.
    Elsewhere,
    /// As [`Way::AmongThree`], and moved at fixed forwarded calls: to the other host, and every second time home and back.
    Stepped,
    /// As [`Way::Stepped`], with pre-copy, and with `--path-cache off`.
    SteppedAhead,
    /// As [`Way::Elsewhere`], and moved home and away again all the time.
    Shuffled,
    /// As [`Way::Shuffled`], with pre-copy in both directions, and with `--path-cache off`.
    Preceded,
    /// As [`Way::Elsewhere`], with pre-copy when it is moved by a command.
    Unhurried,
    /// As [`Way::Shuffled`], less often: for programs of many processes.
    Stirred,
    /// As [`Way::Shuffled`], once a second: for long jobs.
    EverySecond,
    /// As [`Way::Elsewhere`], without delegated paths and write-back.
    Plain,
    /// Under `mosexec`, on the second of three nodes.
    AmongThree,
    /// As [`Way::AmongThree`], and moved to one of the others all the time.
    Wandering,
    /// Under `--survive` among four nodes, and moved now and then. One host after another is killed while it has guests.
    Dying,
    /// Under `--survive`, on the second of 64 nodes. Each that is lost is replaced by the next.
    AmongMany,
    /// As [`Way::AmongMany`], and each host is killed soon after it has got guests.
    DyingOften,
    /// Under `--whole`, in a container on this machine that ends with it.
    Whole,
    /// Under `--tasks`, as a task: it is committed, or is dropped and runs again at home.
    Task,
}

/// What the name of a way promises, and the harness asserts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Claim {
    Nothing,
    /// Each program runs on a host.
    Leaves,
    /// A running process moves to a host.
    Moves,
    /// A host is killed while it has guests.
    LosesHost,
}

impl Way {
    pub(crate) fn claim(self) -> Claim {
        match self {
            // Such a job never runs in another way.
            Way::Native | Way::AtHome | Way::Whole | Way::Task => Claim::Nothing,
            Way::Elsewhere | Way::Unhurried | Way::Plain | Way::AmongThree | Way::AmongMany => {
                Claim::Leaves
            }
            Way::Stepped
            | Way::SteppedAhead
            | Way::Shuffled
            | Way::Preceded
            | Way::Stirred
            | Way::EverySecond
            | Way::Wandering => Claim::Moves,
            Way::Dying | Way::DyingOften => Claim::LosesHost,
        }
    }

    /// Arguments before `--` and the command; nothing for [`Way::Native`].
    fn options(self) -> Option<&'static [&'static str]> {
        match self {
            Way::Native => None,
            Way::AtHome => Some(&["--home"]),
            Way::Whole => Some(&["--whole", "--embedded=2", "--linger=0"]),
            Way::Task => Some(&["--tasks", "--spare-home", "--embedded=2", "--linger=0"]),
            Way::Elsewhere => Some(&["--embedded", "2", "--on", "2"]),
            Way::Stepped if is_post_copy_possible() => {
                Some(&["--embedded=3", "--on=2", STEPS, "--later-min=1"])
            }
            // Not by pre-copy instead: the process would run during its move, and make it depend on the machine's speed.
            Way::Stepped => Some(&["--embedded=3", "--on=2", STEPS, "--later-min=999999999999"]),
            Way::SteppedAhead => Some(&[
                "--embedded=3",
                "--on=2",
                STEPS,
                "--later-min=1",
                "--pre-copy",
                "--path-cache=off",
            ]),
            Way::Shuffled => Some(&[
                "--embedded",
                "2",
                "--on",
                "2",
                "--shuffle",
                "30",
                "--later-min",
                "1",
            ]),
            Way::Preceded => Some(&[
                "--path-cache=off",
                "--embedded",
                "2",
                "--on",
                "2",
                "--shuffle",
                "30",
                "--pre-copy",
                "--later-min",
                "1",
            ]),
            Way::Unhurried => Some(&["--embedded", "2", "--on", "2", "--pre-copy"]),
            Way::Stirred => Some(&["--embedded", "2", "--on", "2", "--shuffle", "250"]),
            Way::EverySecond => Some(&["--embedded", "2", "--on", "2", "--shuffle", "1000"]),
            Way::Plain => Some(&[
                "--path-cache=off",
                "--no-write-behind",
                "--embedded",
                "2",
                "--on",
                "2",
            ]),
            Way::Dying => Some(&[
                "--survive",
                "--embedded",
                "4",
                "--on",
                "2",
                "--shuffle",
                "150",
            ]),
            Way::AmongMany | Way::DyingOften => {
                Some(&["--survive", "--embedded", "64", "--on", "2"])
            }
            Way::AmongThree => Some(&["--embedded", "3", "--on", "2"]),
            Way::Wandering => Some(&[
                "--embedded",
                "3",
                "--on",
                "2",
                "--shuffle",
                "30",
                "--later-min",
                "1",
            ]),
        }
    }

    /// The way that moves at fixed calls where this one moves by a timer.
    #[must_use]
    pub fn stepped(self) -> Way {
        match self {
            Way::Shuffled | Way::Stirred | Way::Wandering => Way::Stepped,
            Way::Preceded => Way::SteppedAhead,
            other => other,
        }
    }

    /// The command line that runs `command` in this way. `$SHUFFLE_MS` replaces the time between moves.
    ///
    /// # Panics
    /// If it needs `mosexec` and there is none.
    #[must_use]
    pub fn wrap(self, command: &[OsString]) -> Vec<OsString> {
        let Some(options) = self.options() else {
            return command.to_vec();
        };
        let mut line: Vec<OsString> = vec![mosexec().into()];
        line.extend(options.iter().map(Into::into));
        if let Some(interval) = std::env::var_os("SHUFFLE_MS")
            && let Some(at) = line.iter().position(|word| word == "--shuffle")
        {
            line[at + 1] = interval;
        }
        line.push("--".into());
        line.extend((self == Way::Task).then(|| mosexec().with_file_name("as-task").into()));
        line.extend_from_slice(command);
        line
    }
}

/// Turns the way of a test into that of its suite.
pub type InSuite = fn(Way) -> Way;

/// Makes two tests of each function that takes an [`InSuite`]: `stepped::NAME` for the gate, and `shuffled::NAME` for the soak.
#[macro_export]
macro_rules! in_both_suites {
    ($($name:ident)*) => {
        mod stepped { $(#[test] fn $name() { super::$name($crate::Way::stepped) })* }
        mod shuffled { $(#[test] fn $name() { super::$name(|way| way) })* }
    };
}

/// Whether the kernel has what `--confine` needs. If not, the test is reported as not run.
///
/// # Panics
/// If `mosexec` cannot be started.
#[must_use]
pub fn can_confine() -> bool {
    let tried = std::process::Command::new(mosexec())
        .args(["--confine", "--home", "true"])
        .output()
        .expect("mosexec");
    let lacks = String::from_utf8_lossy(&tried.stderr).contains("cannot enforce it");
    if lacks {
        eprintln!("NOT RUN: --confine needs the Landlock of Linux 6.12");
    }
    !lacks
}

fn is_post_copy_possible() -> bool {
    let device = std::fs::File::options()
        .write(true)
        .open("/dev/userfaultfd");
    device.is_ok() && node::resources::cpu_quota::allows_post_copy()
}

/// Whether pages may follow a process that moves. If not, the test is reported as not run.
#[must_use]
pub fn has_post_copy() -> bool {
    let is_possible = is_post_copy_possible();
    if !is_possible {
        eprintln!(
            "NOT RUN: there is no post-copy: /dev/userfaultfd is closed, or the cgroup has a CPU quota"
        );
    }
    is_possible
}
