//! The jobservers of a job: one for its makes, one for each cargo, and one for the threads of rustc on each node.
//! Each is made at its first use.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};
use std::path::PathBuf;
use std::sync::Arc;

use super::jobserver::Jobserver;
use crate::inbox::{Inbox, Request};

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Purpose {
    Processes,
    /// The cargo with this pid. From a shared jobserver others could take the tokens that it has natively.
    Cargo(i32),
    ThreadsOn(u32),
}

/// How a tool reaches a jobserver.
#[derive(Clone, Copy)]
pub(super) enum Style {
    NamedPipe,
    Descriptors,
}

pub(super) struct Tokens {
    directory: PathBuf,
    inbox: Arc<Inbox>,
    servers: HashMap<Purpose, Jobserver>,
    /// The values of `--jobserver-auth` that tools have been given.
    names: HashSet<String>,
}

impl Tokens {
    pub(super) fn new(directory: PathBuf, inbox: &Arc<Inbox>) -> Tokens {
        Tokens {
            directory,
            inbox: Arc::clone(inbox),
            servers: HashMap::new(),
            names: HashSet::new(),
        }
    }

    /// Returns the name by which process `pid` reaches a jobserver, if it can.
    pub(super) fn connect(&mut self, pid: i32, purpose: Purpose, style: Style) -> Option<String> {
        let inbox = Arc::clone(&self.inbox);
        let server = match self.servers.entry(purpose) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => new.insert(
                Jobserver::new(&self.directory, move || inbox.request(Request::Tokens)).ok()?,
            ),
        };
        let name = match style {
            Style::NamedPipe => {
                let path = server.path_for(pid)?;
                (!path.contains([' ', '$', '\\'])).then(|| format!("fifo:{path}"))?
            }
            Style::Descriptors => server
                .open_in(pid)
                .map(|[read, write]| format!("{read},{write}"))?,
        };
        self.names.insert(name.clone());
        Some(name)
    }

    pub(super) fn is_ours(&self, name: &str) -> bool {
        self.names.contains(name)
    }

    /// Sets the number of tokens that a jobserver is to have. Returns how many it has.
    pub(super) fn resize(&self, purpose: Purpose, wanted: usize) -> usize {
        self.servers
            .get(&purpose)
            .map_or(0, |server| server.resize(wanted))
    }

    /// Replaces the tokens of dead processes. So many are `held` by living ones.
    pub(super) fn recount(&self, purpose: Purpose, held: usize) {
        if let Some(server) = self.servers.get(&purpose) {
            server.recount(held);
        }
    }

    pub(super) fn close(&mut self, purpose: Purpose) {
        self.servers.remove(&purpose);
    }

    /// Whether the paths of the pipes have no letter that a makefile could take for a flag of make.
    pub(super) fn has_neutral_paths(&self) -> bool {
        self.directory.as_os_str() == node::token_pipes::DIRECTORY
    }
}
