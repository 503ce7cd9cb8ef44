//! What mosexec starts a deputy with.

use std::path::PathBuf;

use node::api::job_setup::Confined;
use protocol::messages::supervisor_setup::Borrowed;
use serde::{Deserialize, Serialize};

use super::detached::DetachedJob;
use super::job::Spec;

/// The deputy's name, and its first argument.
pub const DEPUTY: &str = "homenode-whole";
/// The same for the process that gives a detached job a new deputy.
pub const RECONNECTOR: &str = "homenode-redial";

/// What a deputy gets first, so that it can work during the login.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Intent {
    pub(crate) programs: PathBuf,
    pub(crate) host: String,
    pub(crate) confined: Option<Confined>,
    pub(crate) borrowed: Borrowed,
    pub(crate) detached: Option<DetachedJob>,
    pub(crate) first_job: Box<Spec>,
}

/// What it gets when the host can be reached.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Access {
    pub(crate) way: Way,
    /// Name and key of this node, as tools know it.
    pub(crate) home: String,
    pub(crate) cluster: Option<String>,
    /// Seconds for which a silent host is waited for, if the user has set that.
    pub(crate) timeout_s: Option<u64>,
}

/// What it keeps of both.
pub(crate) struct Setup {
    pub(crate) host: String,
    pub(crate) confined: Option<Confined>,
    pub(crate) access: Access,
}

/// Who starts the host's runtime.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Way {
    /// The deputy itself, on this machine.
    Embedded,
    /// This node's daemon.
    Cluster,
    /// The daemon with this name, which has logged in.
    Ssh(String),
}

impl Setup {
    /// Returns the advice for the case that the host has saved changes. It must not lead the user to give that host
    /// more rights.
    pub(crate) fn how_to_fetch(&self) -> String {
        let (host, confine) = (
            &self.host,
            self.confined.as_ref().map_or("", |_| " --confine"),
        );
        let option = match self.access.way {
            Way::Embedded => "--embedded",
            Way::Cluster => "--on",
            Way::Ssh(_) => "--ssh",
        };
        format!(
            "`mosexec --whole {option} {host}{confine} --fetch` gets them, and --discard drops them"
        )
    }
}

impl Way {
    /// Returns the name of the login's daemon.
    pub(crate) fn daemon(&self) -> Option<&str> {
        match self {
            Way::Ssh(name) => Some(name),
            Way::Embedded | Way::Cluster => None,
        }
    }
}
