//! The *keeper* of each host: a whole job that lasts as long as this one. It holds the container open for tasks, and
//! fetches their code ahead of them.

use std::collections::{HashMap, HashSet};
use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock, mpsc};

use anyhow::{Context, bail};
use cluster::program::Executable;
use confine::broker::{self, Wanted};
use node::api::job_setup::{self, Setup};
use node::api::json_line;
use node::api::task::{self, Code, Keeper};
use sys::thread::{SMALL_STACK_BYTES, lock};

use crate::accounting::narrator::Narrator;
use crate::accounting::obstacles::{Obstacle, Obstacles};
use crate::confined::Confined;
use crate::hosts::Hosts;
use crate::inbox::{Inbox, Request};
use crate::job::Job;

pub(super) struct Keepers {
    services: Arc<Services>,
    options: job_setup::Tasks,
    /// The job's working directory.
    directory: PathBuf,
    all: HashMap<u32, KeeperHandle>,
}

struct Services {
    setup: Arc<Setup>,
    hosts: Arc<Hosts>,
    inbox: Arc<Inbox>,
    narrator: Arc<Narrator>,
    obstacles: Arc<Obstacles>,
    confined: Option<Arc<Confined>>,
}

struct KeeperHandle {
    requests: mpsc::Sender<(Executable, Code)>,
    /// Its name, once it takes jobs.
    container: Arc<OnceLock<String>>,
    /// The files that it has been asked for.
    fetched: HashSet<String>,
}

impl Keepers {
    pub(super) fn new(job: &Arc<Job>, options: job_setup::Tasks, directory: PathBuf) -> Keepers {
        let services = Services {
            setup: Arc::clone(&job.setup),
            hosts: Arc::clone(&job.hosts),
            inbox: Arc::clone(&job.inbox),
            narrator: Arc::clone(&job.narrator),
            obstacles: Arc::clone(&job.obstacles),
            confined: job.confined.clone(),
        };
        Keepers {
            services: Arc::new(services),
            options,
            directory,
            all: HashMap::new(),
        }
    }

    /// Returns the name of the container on `node`, if that takes jobs.
    pub(super) fn container(&self, node: u32) -> Option<String> {
        self.all.get(&node)?.container.get().cloned()
    }

    /// Has `node` fetch the `code` of an executable. [`Request::Prepared`] or [`Request::KeeperEnded`] follows.
    pub(super) fn prepare(&mut self, node: u32, executable: Executable, mut code: Code) {
        match self.all.remove(&node).map_or_else(|| self.start(node), Ok) {
            Ok(mut keeper) => {
                code.retain(|(path, _)| keeper.fetched.insert(path.clone()));
                // It fails if the keeper has ended.
                let _ = keeper.requests.send((executable, code));
                self.all.insert(node, keeper);
            }
            Err(error) => self
                .services
                .give_up(node, format!("start mosexec: {error}")),
        }
    }

    /// The keeper of `node` has ended.
    pub(super) fn forget(&mut self, node: u32) {
        self.all.remove(&node);
    }

    fn start(&self, node: u32) -> io::Result<KeeperHandle> {
        let Services { setup, hosts, .. } = &*self.services;
        let keeper = Keeper {
            host: hosts.nodes.name(node),
            cluster: setup.cluster.clone(),
            command: setup.command.first().cloned().unwrap_or_default(),
            linger: self.options.linger,
            timeout_s: setup.host_timeout_s,
            directory: self.directory.clone().into(),
            confined: None,
        };
        let ((requests, asked), container) = (mpsc::channel(), Arc::default());
        let (services, named) = (Arc::clone(&self.services), Arc::clone(&container));
        sys::thread::spawn("keeper", SMALL_STACK_BYTES, move || {
            let streams = services.spawn(keeper);
            if let Err(error) = streams.and_then(|all| services.serve(node, all, &named, &asked)) {
                services.give_up(node, format!("{error:#}"));
            }
        })?;
        Ok(KeeperHandle {
            requests,
            container,
            fetched: HashSet::new(),
        })
    }
}

impl Services {
    /// Returns the standard streams of a new keeper. The tracer or the broker reaps it.
    fn spawn(&self, keeper: Keeper) -> anyhow::Result<[File; 3]> {
        let streams = match &self.confined {
            Some(job) => broker::start(&lock(&job.broker), &Wanted::Keeper(keeper.into()))?.1,
            None => keeper.start(self.setup.programs.as_ref())?.1,
        };
        let streams = <[_; 3]>::try_from(streams).ok();
        Ok(streams.context("a stream is missing")?.map(File::from))
    }

    /// Passes on what a keeper is `asked` for. Returns an error if it has not got a `container`.
    fn serve(
        self: &Arc<Self>,
        node: u32,
        [input, output, errors]: [File; 3],
        container: &OnceLock<String>,
        asked: &mpsc::Receiver<(Executable, Code)>,
    ) -> anyhow::Result<()> {
        let mut answers = BufReader::new(output).lines().map_while(Result::ok);
        let messages = BufReader::new(errors).lines().map_while(Result::ok);
        let messages = messages.map(|line| line.trim_start_matches("mosexec: ").to_owned());
        let Some(name) = answers.next() else {
            bail!(Vec::from_iter(messages).join("; "));
        };
        if let Some(job) = &self.confined {
            job.supervisor
                .admit_to_socket(format!("{}{name}", task::CONTAINER));
        }
        container.get_or_init(|| name);
        let own = Arc::clone(self);
        sys::thread::spawn("keeper-says", SMALL_STACK_BYTES, move || {
            messages.for_each(|line| own.narrator.warn(&line));
            own.inbox.request(Request::KeeperEnded { node });
        })?;
        for (executable, code) in asked {
            if code.is_empty()
                || json_line::write(&input, &code).is_ok() && answers.next().is_some()
            {
                self.inbox.request(Request::Prepared { node, executable });
            }
        }
        Ok(())
    }

    fn give_up(&self, node: u32, why: String) {
        self.obstacles
            .add(Obstacle::Refused(self.hosts.nodes.name(node), why));
        self.inbox.request(Request::KeeperEnded { node });
    }
}
