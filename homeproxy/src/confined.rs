//! The home proxy's part in a [confined](confine) job.

use std::fs::File;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex};

use anyhow::Context;
use confine::supervisor::Supervisor;
use node::api::job_setup::Setup;
use sys::pidfd;
use sys::thread::lock;

use crate::user_message;

pub(crate) struct Confined {
    pub(crate) supervisor: Arc<Supervisor>,
    /// Starts runtimes on this machine, one at a time.
    pub(crate) broker: Mutex<UnixStream>,
    /// Standard error as the command has got it, and only as long as that lives: its reader waits for the end.
    errors: Mutex<Option<File>>,
}

impl Confined {
    /// Begins to answer the calls that the job's filter notifies. `None`: the job is not confined.
    pub(crate) fn start(setup: &Setup) -> anyhow::Result<Option<Arc<Confined>>> {
        let Some(job) = &setup.confinement else {
            return Ok(None);
        };
        let (target, pidfd) = (setup.target, pidfd::open(setup.target)?);
        let take = |fd| pidfd::getfd(pidfd.as_fd(), fd).context("take a descriptor of mosexec");
        let supervisor = Arc::new(Supervisor::new(job, take(job.listener)?));
        sys::confinement::add_filter_of_job();
        let serving = Arc::clone(&supervisor);
        sys::thread::spawn("confine", sys::thread::STACK_BYTES, move || serving.run())?;
        if setup.tasks.is_some() {
            supervisor.admit_to_socket(node::api::job::socket_name(
                std::process::id().cast_signed(),
            ));
        }
        Ok(Some(Arc::new(Confined {
            supervisor,
            broker: Mutex::new(take(job.broker)?.into()),
            errors: Mutex::new(user_message::standard_error(target).ok()),
        })))
    }

    /// Tells the user what was denied, once, if it `matters`: programs try much that they can do without.
    pub(crate) fn command_ends(&self, matters: bool) {
        if let Some(errors) = lock(&self.errors).take().filter(|_| matters) {
            for line in self.supervisor.hints() {
                // A reader that is gone wants no message.
                let _ = user_message::write_to(&errors, &line);
            }
        }
    }
}

/// Tells a new program of the job's `directory` for temporary files. Otherwise it would turn to `/tmp`, where the job cannot write.
pub(crate) fn name_temporary_directory(call: &mut sys::invocation::Invocation, directory: &[u8]) {
    call.set_default("TMPDIR", directory);
    let name = call
        .arguments
        .first()
        .and_then(|path| path.rsplit(|byte| *byte == b'/').next());
    if name == Some(b"java") {
        // Java ignores the variable. A later option of the user's overrides this one.
        call.arguments
            .insert(1, [b"-Djava.io.tmpdir=", directory].concat());
    }
}
