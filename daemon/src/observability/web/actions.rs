//! Moves and signals that the web page asks for. Each has a thread, and an event for its outcome.

use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use hyper::{Response, StatusCode};
use nix::sys::signal::Signal;
use node::api::job;
use sys::thread::lock;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::timeout;

use super::guard::Refusal;
use super::state::{Kind, Process, State};
use crate::Daemon;
use crate::observability::http::says;
use crate::processes::actions;

/// Actions that are under way at once.
const AT_ONCE: usize = 8;
/// Longest time that an answer waits for the outcome, less than a connection lasts.
const OUTCOME_WAIT: Duration = Duration::from_secs(2);

type Answer = Result<Response<String>, Refusal>;

pub(super) struct Actions {
    daemon: Arc<Daemon>,
    places: Arc<Semaphore>,
}

fn refuse<T>(status: StatusCode, text: String) -> Result<T, Refusal> {
    Err(Refusal::new(status, text))
}

/// Finds the process of this machine's jobs that a request names by its pid and start time.
pub(super) fn find<'a>(state: &'a State, pid: &str, began: &str) -> Result<&'a Process, Refusal> {
    let id = pid.parse().ok().zip(began.parse().ok());
    match state
        .processes
        .iter()
        .find(|it| Some((it.pid, it.began)) == id)
    {
        None => refuse(
            StatusCode::NOT_FOUND,
            format!("Process {pid} has ended, or belongs to no job."),
        ),
        Some(guest) if guest.kind == Kind::Guest => refuse(
            StatusCode::CONFLICT,
            format!(
                "Process {pid} is a guest: use the page of its home, node {}.",
                guest.home
            ),
        ),
        Some(process) => Ok(process),
    }
}

impl Actions {
    pub(super) fn new(daemon: &Arc<Daemon>) -> Actions {
        Actions {
            daemon: Arc::clone(daemon),
            places: Arc::new(Semaphore::new(AT_ONCE)),
        }
    }

    pub(super) async fn migrate(&self, state: &State, process: &Process, to: &str) -> Answer {
        let (pid, began, is_home) = (process.pid, process.began, to == process.home);
        let stays =
            |why: &str| refuse(StatusCode::CONFLICT, format!("Process {pid} stays: {why}."));
        match state.nodes.iter().find(|node| node.name == to) {
            _ if process.kind == Kind::Whole => {
                return stays("a whole job or a task does not move");
            }
            _ if is_home => {}
            None => return refuse(StatusCode::NOT_FOUND, format!("There is no node {to}.")),
            Some(node) if node.state == "drains" => {
                return stays(&format!("node {to} drains, and takes no guests"));
            }
            Some(node) if node.state != "up" => {
                return stays(&format!("node {to} does not answer"));
            }
            Some(_) => {}
        }
        let (to, done) = (to.to_owned(), format!("moved to node {to}"));
        let migrate = move |daemon: &Daemon| {
            ensure!(actions::began(pid) == Some(began), "it has ended");
            let order = |to| lock(&daemon.other_moves).set_ordered(pid, to);
            order(daemon.id_of(&to));
            actions::migrate(pid, &to).inspect_err(|_| order(None))
        };
        self.carry_out(process, done, migrate).await
    }

    /// `name` is such as `SIGTERM`.
    pub(super) async fn signal(&self, process: &Process, name: &str) -> Answer {
        let Ok(signal) = name.parse::<Signal>() else {
            return refuse(StatusCode::NOT_FOUND, format!("There is no signal {name}."));
        };
        let id = (process.pid, process.began);
        let send = move |_: &Daemon| actions::signal(id, signal as i32);
        let done = match &process.host {
            host if process.is_silent => {
                format!("been sent {signal}, which waits until node {host} answers")
            }
            _ if process.is_away => format!("been sent {signal}"),
            _ => format!("got {signal}"),
        };
        self.carry_out(process, done, send).await
    }

    /// Runs `act`, after which a process has `done` something, and waits a moment for that.
    async fn carry_out(
        &self,
        process: &Process,
        done: String,
        act: impl FnOnce(&Daemon) -> anyhow::Result<()> + Send + 'static,
    ) -> Answer {
        let Ok(place) = Arc::clone(&self.places).try_acquire_owned() else {
            let text = format!("{AT_ONCE} moves or signals are under way: try again.");
            return refuse(StatusCode::TOO_MANY_REQUESTS, text);
        };
        let (who, user) = (format!("{}[{}]", process.name, process.pid), process.uid);
        let pending = format!("{who} has not {done} yet: the events will tell");
        let (tell, outcome) = oneshot::channel();
        let started = self.daemon.spawn("web-action", move |daemon| {
            let (status, text) = match act(daemon) {
                Ok(()) => (
                    StatusCode::OK,
                    format!("{who} has {done}: by hand, on the web page"),
                ),
                Err(error) => (
                    StatusCode::CONFLICT,
                    format!("{who} has not {done}: {error:#}"),
                ),
            };
            daemon.event_of(Some(user), &job::shown(&text));
            drop(place);
            // Fails if the answer has been sent.
            let _ = tell.send(says(status, text));
        });
        started.or_else(|error| refuse(StatusCode::SERVICE_UNAVAILABLE, format!("{error:#}")))?;
        let outcome = timeout(OUTCOME_WAIT, outcome)
            .await
            .ok()
            .and_then(Result::ok);
        Ok(outcome.unwrap_or_else(|| says(StatusCode::ACCEPTED, pending)))
    }
}
