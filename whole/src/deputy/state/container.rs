//! What the host has told of its container, and how near the end of the container is.

use std::time::{Duration, Instant};

use crate::shared::requests::Started;
use crate::shared::wire::{Process, Progress};

#[derive(Default)]
pub(crate) struct Container {
    /// What each job is told at its start. `None`: the container is not ready.
    pub(crate) ready: Option<Started>,
    /// The pid of the host's runtime.
    pub(crate) runtime: u32,
    /// See [`Handover::End`](crate::shared::wire::Handover::End).
    pub(crate) ends_at_logout: bool,
    /// See [`ToHome::Made`](crate::shared::wire::ToHome::Made). The first job names them.
    pub(crate) made: Vec<String>,
    /// Whether the disk of the host's cache has no room, and no job has said so.
    pub(crate) has_full_cache: bool,
    /// The device of the last job's `/dev/shm`.
    pub(crate) shared_memory: Option<u64>,
    pub(crate) progress: Progress,
    /// The host's last answer to [`ToHost::List`](crate::shared::wire::ToHost::List), and the number of its answers.
    pub(crate) processes: Vec<Process>,
    pub(crate) listings: u64,
    pub(crate) linger: Duration,
    pub(crate) idle_since: Option<Instant>,
    /// Connections that are being served.
    pub(crate) clients: usize,
    /// See [`ToHome::Closing`](crate::shared::wire::ToHome::Closing).
    pub(crate) is_closing: bool,
    pub(crate) is_ending: bool,
    /// Whether the host has ended the container with all changes at home.
    pub(crate) has_ended: bool,
}
