//! The runs of a task on hosts. A late task also starts on an idle core of another host, and the first to end wins.

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use nix::poll::PollFlags;
use node::api::task::{Dropped, Task};

use super::commit;
use crate::client::inherit::Inheritance;
use crate::client::signals::Signals;
use crate::shared::console::{Console, ToLeader};
use crate::shared::requests::{self, Outcome, Reply, Request};
use crate::shared::{local, threads};

/// How often the inputs of a task are checked, and a late one asks one more host.
const LOOK_EVERY: Duration = Duration::from_millis(250);
/// A task is late after this time, plus so many times its usual CPU time.
const LATE_MIN: Duration = Duration::from_secs(2);
const LATE_FACTOR: u32 = 3;

/// Dropping it kills the run.
struct Run {
    deputy: UnixStream,
    console: Console,
    /// It gets the result.
    stream: File,
}

impl Run {
    /// Gives the task to a `container`, unless that has more than `jobs_max` others.
    fn start(container: &str, jobs_max: u32, inheritance: &Inheritance) -> io::Result<Run> {
        let ((console, of_deputy), stream) = (UnixStream::pair()?, sys::memfd::create(c"task")?);
        let (deputy, spec) = (
            requests::connect(container)?,
            Box::new(inheritance.spec.clone()),
        );
        let request = Request::Run {
            spec,
            linger: None,
            jobs_max,
        };
        local::send(&deputy, &request, &[of_deputy.as_fd(), stream.as_fd()])?;
        Ok(Run {
            deputy,
            console: Console::new(console)?,
            stream,
        })
    }
}

/// Has a `task` run, and passes `signals` on, which it adds to those that are `sent`. Returns the end, and the stream
/// with the result. `None`: the host is lost or silent.
pub(super) fn follow(
    task: &Task,
    inheritance: &Inheritance,
    (signals, sent): (&mut Signals, &mut u64),
) -> Result<Option<(Box<Outcome>, File)>, Dropped> {
    let mut runs = [
        Run::start(&task.container, u32::MAX, inheritance).ok(),
        None,
    ];
    let (mut others, mut asked) = (task.others.iter().cycle(), Instant::now());
    let mut patience = LATE_MIN.saturating_add(task.usual.saturating_mul(LATE_FACTOR));
    while runs.iter().any(Option::is_some) {
        let [first, second] = runs
            .each_ref()
            .map(|run| run.as_ref().map(|it| it.deputy.as_fd()));
        let files = [first, second, Some(signals.as_fd())].map(|fd| Some((fd?, PollFlags::POLLIN)));
        let events = threads::poll(files, Some(LOOK_EVERY));
        while let Some((signal, is_for_group)) = signals.take() {
            *sent |= sys::signal_sets::of(signal);
            let order = ToLeader::Signal {
                signal,
                is_for_group,
            };
            runs.iter_mut()
                .flatten()
                .for_each(|run| run.console.send(&order));
        }
        for (run, _) in runs.iter_mut().zip(events).filter(|(_, it)| !it.is_empty()) {
            match run.as_ref().map(|it| local::receive(&it.deputy)) {
                Some(Ok((Reply::Ended(outcome), _))) => {
                    return Ok(run.take().map(|it| (outcome, it.stream)));
                }
                Some(Ok((Reply::Failed(why), _))) => return Err(Dropped::by_chance(why)),
                Some(Ok((Reply::Lost(_) | Reply::Silent(..), _)) | Err(_)) => *run = None,
                _ => {}
            }
        }
        commit::check_inputs(inheritance)?;
        // A second run would miss the signals.
        if let ([Some(_), second @ None], 0) = (&mut runs, *sent)
            && asked.elapsed() >= patience
            && let Some((container, cores)) = others.next()
        {
            *second = Run::start(container, cores.saturating_sub(1), inheritance).ok();
            (asked, patience) = (Instant::now(), LOOK_EVERY);
        }
    }
    Ok(None)
}
