//! The parts of the runtime that all its threads share. Each keeps its own state; this file only puts them together.

use std::fs::File;
use std::sync::Arc;

use anyhow::Context;
use node::resources::cpu_quota;
use protocol::Receiver;
use protocol::messages::control::ToHome;
use protocol::messages::supervisor_setup::RuntimeSetup;
use sys::ready::Bell;

use crate::background::Helpers;
use crate::clock_sync::ClockSync;
use crate::coherence;
use crate::cpus::GuestCpus;
use crate::files::Files;
use crate::home::Home;
use crate::inbox::Inbox;
use crate::lanes::Lanes;
use crate::processor::Processor;
use crate::settings::Settings;
use crate::shared_memory::SharedMemory;
use crate::signals::SenderUid;
use crate::templates::Templates;
use crate::threads::Threads;

pub(crate) struct Supervisor {
    pub(crate) settings: Settings,
    pub(crate) home: Arc<Home>,
    pub(crate) lanes: Lanes,
    /// Of the tracer.
    pub(crate) inbox: Inbox,
    pub(crate) threads: Arc<Threads>,
    /// Wait for home on behalf of the tracer, which must not block.
    pub(crate) helpers: Helpers,
    /// Threads for the workers of all listeners.
    pub(crate) workers: Helpers,
    pub(crate) clocks: ClockSync,
    pub(crate) cpus: GuestCpus,
    pub(crate) processor: Processor,
    pub(crate) sender_uid: SenderUid,
    pub(crate) files: Files,
    pub(crate) shared_memory: SharedMemory,
    /// Memory that forked guests have in common.
    pub(crate) templates: Templates,
}

impl Supervisor {
    /// Connects to home and reports that this node is ready.
    pub(crate) fn connect(
        setup: &RuntimeSetup,
        bell: Bell,
        userfaults: Option<File>,
        cpus: GuestCpus,
        processor: Processor,
    ) -> anyhow::Result<(Supervisor, Receiver)> {
        let threads = Arc::new(Threads::default());
        let files = Files::new(setup, &threads);
        let settings = Settings::new(setup, userfaults, &files.local)?;
        let (home, receiver) = Home::connect(setup, &files.delegations)?;
        let home = Arc::new(home);
        home.send(&ready(setup, &settings, &cpus, &processor))
            .context("report to home that this node is ready")?;
        if setup.hosting.is_some() {
            home.start_heartbeat().context("start a thread")?;
        }
        let shared_memory = SharedMemory::new(&home, &threads, &files, setup.survive);
        let objects = &shared_memory.objects;
        let supervisor = Supervisor {
            lanes: Lanes::new(&home, objects, &files.delegations, setup.times_waits),
            settings,
            home,
            inbox: Inbox::new(bell),
            threads,
            helpers: Helpers::new("helper"),
            workers: Helpers::new("worker"),
            clocks: ClockSync::default(),
            cpus,
            processor,
            sender_uid: SenderUid::new(setup.uid),
            files,
            shared_memory,
            templates: Templates::default(),
        };
        Ok((supervisor, receiver))
    }
}

/// Describes this node to home.
fn ready(
    setup: &RuntimeSetup,
    settings: &Settings,
    cpus: &GuestCpus,
    processor: &Processor,
) -> ToHome {
    ToHome::Ready {
        node: setup.node,
        pid: std::process::id(),
        post_copy: settings.userfaults.is_some() && cpu_quota::allows_post_copy(),
        shares_pages: coherence::is_possible(),
        processor: processor.description.clone(),
        cpus: cpus.describe(),
    }
}
