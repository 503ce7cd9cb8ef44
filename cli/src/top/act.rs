//! Carries out what the user has asked for. All of it is answered in a line for the screen.

use std::fs;

use anyhow::{Context, ensure};
use daemon::processes::actions::{self, began, check_job};
use daemon::processes::sample::DAEMON_TIMEOUT;
use daemon::processes::sample::Id;
use nix::sched::{CpuSet, sched_getaffinity, sched_setaffinity};
use nix::sys::signal::Signal;
use nix::unistd::Pid;
use node::api::job::Client;

use super::pages::open_files;
use super::state::{Action, Answer, Details, Processor, Question};

/// Carries out an action, and says what has come of it.
pub(super) fn carry_out(action: &Action) -> String {
    match action {
        Action::Quit | Action::Redraw => String::new(),
        Action::Move { pids, to } => {
            let done = pids
                .iter()
                .map(|pid| actions::migrate(*pid, to).map(|()| *pid));
            summary(done.collect(), &format!("moved: {to}"))
        }
        Action::Signal { processes, signal } => {
            let send = |id: &Id| actions::signal(*id, *signal).map(|()| id.0);
            let done = processes.iter().map(send);
            let name = Signal::try_from(*signal).map_or("a signal", Signal::as_str);
            summary(done.collect(), &format!("got {name}"))
        }
        Action::Nice { values } => {
            let set = |(id, nice): &_| check_job(*id).and_then(|()| set_nice(*id, *nice));
            let done = values.iter().map(set);
            let nice = values.first().map_or(0, |(_, nice)| *nice);
            summary(done.collect(), &format!("the nice value {nice}"))
        }
        Action::Processors { processes, allowed } => {
            let set = |id: &Id| check_job(*id).and_then(|()| set_processors(*id, allowed));
            let numbers: Vec<String> = allowed.iter().map(usize::to_string).collect();
            let what = format!("at home CPU {}", numbers.join(", "));
            summary(processes.iter().map(set).collect(), &what)
        }
    }
}

/// Sums up an action in one line: its first failure, or else the number of processes and `what` they have now.
fn summary(done: Vec<anyhow::Result<i32>>, what: &str) -> String {
    let count = done.len();
    let mut pids = Vec::new();
    let mut failures = Vec::new();
    for one in done {
        match one {
            Ok(pid) => pids.push(pid),
            Err(error) => failures.push(format!("{error:#}")),
        }
    }
    match (failures.first(), pids.first()) {
        (Some(first), _) if failures.len() > 1 => {
            format!("{} of {count} failed; the first: {first}", failures.len())
        }
        (Some(first), _) => first.clone(),
        (None, Some(pid)) if count == 1 => format!("process {pid} has {what}"),
        (None, _) => format!("{count} processes have {what}"),
    }
}

/// Does something to all threads of a process: the kernel has priority and processors of each.
fn with_threads((pid, since): Id, set: impl Fn(i32) -> anyhow::Result<()>) -> anyhow::Result<i32> {
    ensure!(began(pid) == Some(since), "process {pid} has ended");
    for task in fs::read_dir(format!("/proc/{pid}/task"))? {
        let name = task?.file_name();
        if let Some(tid) = name.to_str().and_then(|name| name.parse().ok()) {
            set(tid)?;
        }
    }
    Ok(pid)
}

fn set_nice(id: Id, nice: i32) -> anyhow::Result<i32> {
    with_threads(id, |tid| Ok(sys::priority::set(tid, nice)?))
        .with_context(|| format!("give process {} the nice value {nice}", id.0))
}

fn set_processors(id: Id, allowed: &[usize]) -> anyhow::Result<i32> {
    let mut set = CpuSet::new();
    for number in allowed {
        set.set(*number)?;
    }
    with_threads(id, |tid| Ok(sched_setaffinity(Pid::from_raw(tid), &set)?))
        .with_context(|| format!("set the processors of process {}", id.0))
}

/// Returns this machine's processors, with those that a process may use.
fn processors((pid, _): Id) -> anyhow::Result<Vec<Processor>> {
    let online = "/sys/devices/system/cpu/online";
    let text = fs::read_to_string(online).with_context(|| format!("read {online}"))?;
    let allowed = sched_getaffinity(Pid::from_raw(pid))
        .with_context(|| format!("find the processors of process {pid}"))?;
    let processor = |number| Processor {
        number,
        is_allowed: allowed.is_set(number).unwrap_or(false),
    };
    Ok(numbers(&text)
        .take(CpuSet::count())
        .map(processor)
        .collect())
}

/// Numbers in a list of ranges, cpuset(7): `0-2,7`.
fn numbers(list: &str) -> impl Iterator<Item = usize> {
    list.trim().split(',').flat_map(|range| {
        let (from, to) = range.split_once('-').unwrap_or((range, range));
        match (from.parse::<usize>(), to.parse::<usize>()) {
            (Ok(from), Ok(to)) => from..to.saturating_add(1),
            _ => 0..0,
        }
    })
}

/// Finds the answer to a question about a process.
///
/// # Errors
/// The process is another user's, or has ended.
pub(super) fn answer(id: Id, question: Question) -> anyhow::Result<Answer> {
    Ok(match question {
        Question::Details => Answer::Details(describe(id.0)),
        Question::Page(page) => Answer::Page(page.lines(id.0)?),
        Question::Processors => Answer::Processors(processors(id)?),
    })
}

/// Asks what a process has done, what it has open, and what the cluster's policy makes of it now.
fn describe(pid: i32) -> Details {
    let client = Client::of_process(pid).map(|client| client.within(DAEMON_TIMEOUT));
    let description = client.and_then(|client| client.describe(pid));
    Details {
        // Both fail if the process has just ended: the next sample shows that.
        description: description.unwrap_or_default(),
        files: open_files(pid).unwrap_or_default(),
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn what_was_done_is_said_in_one_line() {
        let failed = || Err(anyhow::anyhow!("process 8 stays"));
        assert_eq!(summary(vec![Ok(7)], "moved: n2"), "process 7 has moved: n2");
        assert_eq!(
            summary(vec![Ok(7), Ok(8)], "moved: n2"),
            "2 processes have moved: n2"
        );
        assert_eq!(
            summary(vec![Ok(7), failed()], "moved: n2"),
            "process 8 stays"
        );
        let said = summary(vec![failed(), Ok(7), failed()], "moved: n2");
        assert_eq!(said, "2 of 3 failed; the first: process 8 stays");
    }

    #[test]
    fn processors_are_those_of_the_process() {
        assert_eq!(numbers("0-2,7\n").collect::<Vec<_>>(), [0, 1, 2, 7]);
        assert_eq!(numbers("").count(), 0);
        let mut child = Command::new("sleep").arg("60").spawn().unwrap();
        let pid = child.id().cast_signed();
        let id = (pid, began(pid).unwrap());
        let last = processors(id).unwrap().last().unwrap().number;
        set_processors(id, &[last]).unwrap();
        let all = processors(id).unwrap();
        child.kill().unwrap();
        child.wait().unwrap();
        assert!(
            all.iter().all(|one| one.is_allowed == (one.number == last)),
            "{all:?}"
        );
        assert!(set_processors(id, &[last]).is_err(), "it has ended");
    }

    #[test]
    fn only_the_process_that_was_shown_gets_a_signal_or_nice_value() {
        let mut child = Command::new("sleep").arg("60").spawn().unwrap();
        let pid = child.id().cast_signed();
        let since = began(pid).unwrap();
        assert!(set_nice((pid, since + 1), 3).is_err());
        let refused = [
            Action::Nice {
                values: vec![((pid, since), 3)],
            },
            Action::Signal {
                processes: vec![(pid, since)],
                signal: 9,
            },
            Action::Processors {
                processes: vec![(pid, since)],
                allowed: vec![0],
            },
        ];
        for action in &refused {
            let said = carry_out(action);
            assert_eq!(said, format!("process {pid} was not started by mosexec"));
        }
        assert_eq!(set_nice((pid, since), 3).unwrap(), pid);
        assert_eq!(child.try_wait().unwrap(), None);
        child.kill().unwrap();
        child.wait().unwrap();
    }
}
