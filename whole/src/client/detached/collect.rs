//! `--attach` and `--cancel`: carries out the steps of a [`Collector`].

use std::fs::File;
use std::io::Write;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;

use anyhow::{Context, anyhow, bail};

use super::{collected, connect, connect_again, options_for, run};
use crate::client::signals::Signals;
use crate::client::{Options, report};
use crate::shared::detached::{FORGOTTEN, NOT_TAKEN, Record, STILL_SAVING, UNFETCHED};
use crate::shared::job::{Spec, Work};
use crate::shared::life::{Collector, Progress, Step};
use crate::shared::output;
use crate::shared::requests::Reply;
use crate::shared::untold::say;

struct Attachment<'a> {
    options: &'a Options,
    record: Record,
    cancels: bool,
    /// The bytes of the job's output that have been shown.
    offset: u64,
    /// Problems that the record lacks.
    problems: Vec<String>,
    copy: collected::Draft,
}

/// Has the host remove the job's output, and then removes its `record`. After a failure the next `--attach` does.
pub(super) fn forget(options: &Options, record: &Record) -> Option<()> {
    record.set_expendable(true);
    let deputy = connect(options).ok()?;
    let errors = Vec::from_iter(report::standard_error().map(Into::into));
    let (started, removed) = run(&deputy, Spec::of(Work::Forget), errors, |_| ())?;
    report::start(options, &started);
    removed
        .inspect_err(|why| say(std::slice::from_ref(why)))
        .ok()?;
    record.remove();
    Some(())
}

impl Attachment<'_> {
    /// Connects to the job's deputy. After an outage it tries again, if it `is_patient`.
    fn connect(&self, name: &str, is_patient: bool) -> anyhow::Result<UnixStream> {
        self.record
            .job()
            .context("another mosexec has collected the job")?;
        let error = match connect(self.options) {
            Ok(deputy) => return Ok(deputy),
            Err(error) => format!("{error:#}"),
        };
        if error.contains(FORGOTTEN) && self.record.is_expendable() {
            self.record.remove();
            bail!(
                "{name} has been collected before, or its start was interrupted: its name is free now"
            );
        } else if error.contains(NOT_TAKEN) && !self.cancels {
            bail!("{error}\nmosexec: mend that and attach again, or end the job with --cancel");
        } else if error.contains(NOT_TAKEN) || error.contains(STILL_SAVING) {
            say(&[
                error,
                "the job is ending, and mosexec waits for that".to_owned(),
            ]);
        } else if !is_patient {
            let record = Record::directory(name)?;
            bail!(
                "{error}\nmosexec: if the job is gone for good, remove {}",
                record.display()
            );
        }
        connect_again(self.options, &self.record)
    }

    /// Shows the job's output through its `deputy`. `None`: the deputy or its host is lost.
    fn follow(
        &mut self,
        deputy: &UnixStream,
        collector: Collector,
    ) -> anyhow::Result<Option<Progress>> {
        let outputs = outputs();
        let show = |descriptor, bytes: &[u8]| {
            (descriptor != output::NOTICE).then(|| self.copy.add(descriptor, bytes));
            show(&outputs, descriptor, bytes)
        };
        let (reader, writer) = std::io::pipe().context("make a pipe")?;
        let spec = Spec::of(Work::Attach {
            offset: self.offset,
            cancels: collector.cancels,
            leaves_saved: collector.leaves_saved,
        });
        let is_quiet = self.options.is_quiet;
        let hear = |news: &Reply| match news {
            Reply::Approval(line) => say(std::slice::from_ref(line)),
            Reply::Silent(..) if !is_quiet => {
                say(&["the host is silent: the job goes on there".to_owned()])
            }
            _ => {}
        };
        let (ended, shown) = std::thread::scope(|scope| {
            let waiting = scope.spawn(|| run(deputy, spec, vec![writer.into()], hear));
            // The deputy may have been killed, or is told so.
            let shown = output::replay(reader, &mut self.offset, show)
                .inspect_err(|_| _ = deputy.shutdown(std::net::Shutdown::Both));
            (waiting.join().ok().flatten(), shown)
        });
        shown.context("write the job's output")?;
        match ended {
            None => Ok(None),
            Some((_, Err(why))) if why == UNFETCHED => Ok(Some(Progress::Unfetched)),
            Some((_, Err(why))) => Err(anyhow!(why)),
            Some((started, Ok(outcome))) => {
                self.problems
                    .extend(started.problems.into_iter().chain(outcome.problems));
                Ok(Some(Progress::Ended(outcome.exit.status)))
            }
        }
    }
}

fn outputs() -> [Option<File>; 2] {
    [std::io::stdout().as_fd(), std::io::stderr().as_fd()]
        .map(|fd| fd.try_clone_to_owned().ok().map(File::from))
}

fn show(outputs: &[Option<File>; 2], descriptor: u8, bytes: &[u8]) -> std::io::Result<()> {
    (outputs[usize::from(descriptor != 1)].iter()).try_for_each(|mut file| file.write_all(bytes))
}

/// Returns the exit code of a wait `status`, or dies of its signal.
fn end_as(status: i32) -> anyhow::Result<i32> {
    if libc::WIFSIGNALED(status) {
        Signals::catch(0)?.die_of(libc::WTERMSIG(status));
    }
    Ok(libc::WEXITSTATUS(status))
}

/// Fetches the job's saved changes through its `deputy`. `None`: the deputy or its host is lost.
fn fetch(deputy: &UnixStream) -> anyhow::Result<Option<Progress>> {
    let errors = Vec::from_iter(report::standard_error().map(Into::into));
    let ended = run(deputy, Spec::of(Work::Fetch), errors, |_| ());
    let outcome = ended.map(|(_, outcome)| outcome.map_err(anyhow::Error::msg));
    Ok((outcome.transpose()?).map(|outcome| Progress::Fetched(outcome.exit.status)))
}

/// Shows the output of the detached job with this `name` until its end, which `cancels` brings about. Returns its exit
/// code when its files are at home, or dies of its signal. A signal for this process leaves the job alone.
///
/// # Errors
/// Why the job cannot be reached, and what to do.
pub fn attach(options: &Options, name: &str, cancels: bool) -> anyhow::Result<i32> {
    sys::process::default_action(libc::SIGPIPE);
    let record = Record::open(name);
    if let Some((file, status)) = (record.is_err() && !cancels)
        .then(|| collected::open(name))
        .flatten()
    {
        if !options.is_quiet {
            say(&[format!(
                "{name} has been collected before: this is its output again"
            )]);
        }
        let outputs = outputs();
        output::replay(file, &mut 0, |descriptor, bytes| {
            show(&outputs, descriptor, bytes)
        })
        .context("write the job's output")?;
        return end_as(status);
    }
    let record = record?;
    // A new deputy tells the host that.
    let work = Work::Attach {
        offset: 0,
        cancels,
        leaves_saved: false,
    };
    let options = &Options {
        work,
        ..options.clone()
    };
    let (options, recorded) = (&options_for(&record.job()?, options)?, record.problems());
    let mut own = Attachment {
        options,
        record,
        cancels,
        offset: 0,
        problems: Vec::new(),
        copy: collected::Draft::new(),
    };
    let (mut collector, mut has_connected) = (Collector::new(cancels), false);
    let status = loop {
        let mut connect = || own.connect(name, std::mem::replace(&mut has_connected, true));
        let progress = match collector.step {
            Step::Follow => connect().and_then(|deputy| own.follow(&deputy, collector))?,
            Step::Fetch => fetch(&connect()?)?,
            Step::Report(_) => {
                own.problems.extend(recorded.read());
                say(&own.problems);
                Some(Progress::Reported(!own.problems.is_empty()))
            }
            Step::Collect(status) => {
                // The host has the only other copy. EINVAL: it is no file.
                outputs()
                    .iter()
                    .flatten()
                    .for_each(|file| _ = file.sync_data());
                own.copy.keep(name, status);
                forget(options, &own.record);
                break status;
            }
            Step::Leave(status) => {
                say(&[format!(
                    "{name} is not collected, since some of its changes are missing here: mend the cause and attach \
                     again, or collect it without them by `mosexec --whole --cancel {name}`"
                )]);
                recorded.clear();
                break status;
            }
        };
        match progress {
            Some(progress) => collector.advance(progress),
            None if options.is_quiet => {}
            None => say(&[
                "the connection with the job is lost: it goes on, and mosexec connects again"
                    .to_owned(),
            ]),
        }
    };
    end_as(status)
}
