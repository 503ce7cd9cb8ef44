//! The job's end of [`node::api::job`]: access checks, requests and answers.

use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::Context;
use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};
use node::api::job::{LINE_BYTES_MAX, REQUEST_BYTES_MAX, Reply, Request, TOOL_TIMEOUT, TOOLS};
use node::api::server::serve_each;
use sys::confinement::NOBODY;
use sys::thread::SMALL_STACK_BYTES;

use crate::api::dump::dump;
use crate::api::migrate::migrate;
use crate::checkpoint::Saver;
use crate::inbox::{self, Movers};
use crate::job::Job;
use crate::process_list;

/// Longest time that a job which has ended waits for answers under way.
const LAST_ANSWERS_TIMEOUT: Duration = Duration::from_secs(1);

/// Answers that tools are waiting for.
pub(crate) struct Answers {
    /// Each answer under way has a copy; `None` once the job has ended.
    open: Open,
    all_given: Receiver<()>,
}

type Open = Arc<Mutex<Option<Sender<()>>>>;

impl Answers {
    /// Gives those under way: who has moved a process hears so, also if the job ended right after that.
    pub(crate) fn finish(self) {
        drop(sys::thread::lock(&self.open).take());
        // Nothing is ever sent: this ends with the last copy, or after the time.
        let _ = self.all_given.recv_timeout(LAST_ANSWERS_TIMEOUT);
    }
}

/// Starts to listen for tools. If that fails the job continues without.
pub(crate) fn start(job: &Arc<Job>, saver: &Arc<Saver>) -> Answers {
    let (sender, all_given) = mpsc::channel();
    let open = Arc::new(Mutex::new(Some(sender)));
    let answers = Answers {
        open: Arc::clone(&open),
        all_given,
    };
    let (job, saver) = (Arc::clone(job), Arc::clone(saver));
    let listener = match job.setup.keeps_ids {
        true => node::api::job::listen_in_namespace(),
        false => node::api::job::listen(std::process::id() as i32),
    };
    let started = listener.and_then(|listener| {
        let listen = move || listen(job, saver, &listener, open);
        sys::thread::spawn("api", SMALL_STACK_BYTES, listen)
    });
    if let Err(error) = started {
        tracing::warn!("tools cannot reach this job: {error}");
    }
    answers
}

fn listen(job: Arc<Job>, saver: Arc<Saver>, listener: &UnixListener, open: Open) {
    serve_each(
        listener.incoming(),
        TOOLS,
        || true,
        move |stream, _place| {
            let Some(_answer) = sys::thread::lock(&open).clone() else {
                return;
            };
            if let Err(error) = serve(&job, &saver, stream) {
                tracing::debug!("a tool: {error:#}");
            }
        },
    );
}

fn serve(job: &Arc<Job>, saver: &Saver, mut stream: UnixStream) -> anyhow::Result<()> {
    let peer = getsockopt(&stream, PeerCredentials).context("see who asks")?;
    let own = sys::process::ids().uid;
    stream.set_read_timeout(Some(TOOL_TIMEOUT))?;
    stream.set_write_timeout(Some(TOOL_TIMEOUT))?;
    let mut line = String::new();
    BufReader::new(Read::take(&stream, REQUEST_BYTES_MAX)).read_line(&mut line)?;
    // Seen from a user namespace all users outside of it are nobody, user_namespaces(7).
    let is_unknown = job.setup.keeps_ids && peer.pid() == 0 && peer.uid() == NOBODY;
    let is_stranger = peer.uid() != own && peer.uid() != 0 || is_unknown;
    let mut held = None;
    let is_by_door = peer.pid().cast_unsigned() == std::process::id();
    let answer: Result<Reply, String> = match serde_json::from_str(&line) {
        Ok(request) if is_by_door && !matches!(request, Request::Task(..)) => {
            Err("a confined job cannot use tools on itself: run them outside".to_owned())
        }
        Ok(Request::List | Request::Describe { .. } | Request::Dump { .. }) if is_stranger => Err(format!(
            "user {} may not see processes of user {own}",
            peer.uid()
        )),
        _ if is_stranger => Err(format!(
            "user {} may not move processes of user {own}",
            peer.uid()
        )),
        Ok(Request::Migrate {
            pid,
            job: all,
            to,
            why,
            sharers,
        }) => migrate(job, Movers { all, sharers, ..Movers::with(pid) }, &to, why.as_deref()).map(Reply::Migrated),
        Ok(Request::Checkpoint { .. }) if job.confined.is_some() => Err("a confined job has no checkpoints: a restart would run unconfined what its hosts have written".to_owned()),
        Ok(Request::Checkpoint { pid, file, kill }) => match saver.save( pid, file.as_ref(), kill) {
            Ok(saved) => {
                held = saved;
                Ok(Reply::Saved)
            }
            Err(why) => Err(format!("no checkpoint of process {pid}: {why}")),
        },
        Ok(Request::Revoke { home, nodes }) => {
            if job.setup.cluster.as_ref().is_some_and(|of| of.key == home) {
                let hosts = job.hosts.others_started();
                let revoked = hosts.iter().filter(|host| nodes.contains(&host.name));
                revoked.for_each(|host| host.revoke());
            }
            Ok(Reply::Revoked)
        }
        Ok(Request::Examine { pid }) => {
            process_list::examine(job, pid);
            Ok(Reply::Examined)
        }
        Ok(Request::Signal { .. }) => Err("its processes take signals at home".to_owned()),
        Ok(Request::Task(pid, end)) => {
            let (done, noted) = mpsc::channel();
            job.inbox.request(inbox::Request::TaskEnded { pid, end, done });
            // Nothing is ever sent.
            let _ = noted.recv();
            Ok(Reply::Noted)
        }
        Ok(Request::List) => process_list::of(job).map(Reply::Listed),
        Ok(Request::Describe { pid }) => process_list::describe_one(job, pid).map(Reply::Described),
        Ok(Request::Dump { last }) => Ok(Reply::Dumped(dump(job, last))),
        Err(error) => Err(format!("the request is not understood: {error}")),
    };
    let mut line = serde_json::to_vec(&answer)?;
    line.push(b'\n');
    debug_assert!(line.len() as u64 <= LINE_BYTES_MAX, "a listing is bounded");
    let answered = stream.write_all(&line);
    // The answer before the kill: that of a restarted job passes mosexec, which ends with the command.
    if let Some(held) = held {
        held.kill();
    }
    Ok(answered?)
}
