//! The host's part of `--attach` and `--cancel`: jobs without a process, which show the output and remove it.

use std::fs::File;
use std::io::Write;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use nix::poll::PollFlags;
use sys::thread::lock;

use crate::host::detached::job::{DetachedJob, POLL_EVERY};
use crate::host::services::Services;
use crate::shared::detached::UNFETCHED;
use crate::shared::job::{Exit, Work};
use crate::shared::life::{Answer, Changes, Event, Life};
use crate::shared::wire::ToHome;
use crate::shared::{output, threads};

const LOST: &str =
    "the job has ended with its runtime: changes that had not come home by then are lost";
const OUTLIVED: &str = "the command has ended, and the job ends with its other processes: `mosps` lists them, and --cancel ends them";
const INPUT_IS_CUT: &str =
    "home has left before the job's input had ended: if the job reads on, it waits until --cancel";
const IN_TRANSIT: &str = "another fetch has the job's changes: mosexec waits for its end";

/// Does the `work` of a job that has no process, and has these `streams`.
pub(super) fn serve(
    (services, job): (&Services, &Arc<DetachedJob>),
    work: Work,
    streams: Vec<OwnedFd>,
) -> anyhow::Result<Exit> {
    let Work::Attach {
        mut offset,
        cancels,
        leaves_saved,
    } = work
    else {
        job.apply(Event::Collected)
            .context("remove the job's output")?;
        return Ok(Exit::default());
    };
    let [console, out] = <[_; 2]>::try_from(streams)
        .ok()
        .context("a stream is missing")?;
    let (console, mut out) = (UnixStream::from(console), File::from(out));
    let transcript = job
        .transcript()
        .context("the job has not begun: attach again")?;
    if cancels {
        let job = Arc::clone(job);
        threads::spawn("cancel", move || job.cancel())?;
    }
    let (mut answer, mut told) = (Answer::Show, Vec::new());
    loop {
        let life = job.await_output(offset);
        if !matches!(answer, Answer::End(_)) {
            answer = life.answer(leaves_saved, || changes(services));
        }
        let [hangup] = threads::poll(
            [Some((console.as_fd(), PollFlags::POLLIN))],
            Some(Duration::ZERO),
        );
        ensure!(hangup.is_empty(), "mosexec has gone");
        let notice = match answer {
            Answer::Fetch => bail!(UNFETCHED),
            Answer::Wait => {
                // The container of that fetch may be waiting for a home that has rebooted.
                services
                    .siblings
                    .iter()
                    .for_each(|all| _ = all.check(&console));
                std::thread::sleep(POLL_EVERY);
                // A notice must not split a record.
                Some(IN_TRANSIT).filter(|_| offset == 0)
            }
            _ if offset < transcript.len() => {
                let part = transcript
                    .read(offset, transcript.len())
                    .context("read the job's output")?;
                out.write_all(&part).context("pass the job's output on")?;
                offset += part.len() as u64;
                None
            }
            Answer::End(status) => {
                let mut problems = job.conflicts();
                problems.extend((life == Life::Lost).then(|| LOST.to_owned()));
                services.files.home.send(&ToHome::Problems(problems));
                services.saver.tell(None);
                return Ok(Exit {
                    status,
                    ..Exit::default()
                });
            }
            Answer::Show if cancels => None,
            Answer::Show if job.is_long_outlived() => Some(OUTLIVED),
            Answer::Show => job.has_lost_input().then_some(INPUT_IS_CUT),
        };
        if let Some(line) = notice.filter(|line| !told.contains(line)) {
            told.push(line);
            out.write_all(&output::record(
                output::NOTICE,
                format!("mosexec: {line}\n").as_bytes(),
            ))?;
        }
    }
}

/// Waits until home has applied the container's log, and returns where the job's changes are then.
fn changes(services: &Services) -> Changes {
    let after = services.conclude();
    services.files.await_home(|_| after);
    let state = lock(&services.files.state);
    let (is_away, has_failures) = (
        state.is_lost || state.replica.is_alone(),
        state.replica.has_failures(),
    );
    drop(state);
    // In the order in which failed changes move to the shelf.
    match () {
        () if is_away => Changes::InTransit,
        () if has_failures || !services.saver.has_saved_all() => Changes::Saved,
        () => services.saver.shelf.changes(),
    }
}
