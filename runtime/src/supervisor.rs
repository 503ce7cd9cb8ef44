//! State that all threads of the runtime share.

use std::fs::File;
use std::sync::atomic::AtomicBool;
use std::sync::mpsc;
use std::sync::{Arc, Mutex, OnceLock};

use anyhow::Context;
use image::process_state::clocks::Clocks;
use image::process_state::mapped_files::{Digests, FileIdentity, LocalFiles};
use image::process_state::vdso::HomeVdso;
use node::cache::{self, Store};
use node::resources::cpu_quota;
use protocol::messages::control::{HIGH_DESCRIPTORS, RUNS_APART, ToHome};
use protocol::messages::supervisor_setup::RuntimeSetup;
use protocol::{LaneError, Receiver};
use reasons::{HomeCall, Reason};
use sys::process::Ids;
use sys::processor;
use sys::ready::Bell;
use sys::thread::lock;

use crate::background::Helpers;
use crate::coherence::{self, Coherence};
use crate::cpus::GuestCpus;
use crate::files::cache_writer::CacheWriter;
use crate::files::contents::Contents;
use crate::files::delegations::Delegations;
use crate::files::eviction::Evictor;
use crate::files::large::LargeFiles;
use crate::files::peers::Peers;
use crate::files::shared_objects::SharedObjects;
use crate::forwarding::client::CallLane;
use crate::forwarding::fences::Fences;
use crate::forwarding::trace;
use crate::guest::{Process, Thread, Threads};
use crate::home::Home;
use crate::migration::home_clocks::HomeClocks;
use crate::migration::templates::Templates;
use crate::pipes::Shortcuts;
use crate::tracer::inbox::{Arrival, Decision, Inbox, Order};

/// Unbound lanes kept ready for the next births.
const SPARE_LINKS: usize = 4;

/// Which kernels have guard pages, madvise(2) MADV_GUARD_INSTALL.
#[derive(Clone, Copy)]
pub(crate) struct GuardPages {
    pub(crate) at_home: bool,
    pub(crate) here: bool,
}

/// The shared part of the runtime.
pub(crate) struct Supervisor {
    pub(crate) home: Home,
    /// Of the tracer.
    pub(crate) inbox: Inbox,
    pub(crate) threads: Arc<Threads>,
    /// Wait for home on behalf of the tracer, which must not block.
    pub(crate) helpers: Helpers,
    /// Threads for the workers of all listeners.
    pub(crate) workers: Helpers,
    pub(crate) clocks: Mutex<HomeClocks>,
    pub(crate) cpus: GuestCpus,
    /// User id that guests see.
    pub(crate) uid: u32,
    /// A guest has changed its user ids: from then on home is asked for those of the sender of a
    /// signal.
    pub(crate) ids_changed: AtomicBool,
    /// Whether statistics are kept.
    pub(crate) stats: bool,
    /// Whether lanes report how long their threads have waited.
    pub(crate) times_waits: bool,
    /// Whether single calls are timed, for statistics or the log.
    pub(crate) observed: bool,
    /// Home's vDSO, if it differs from this node's.
    pub(crate) vdso: Option<HomeVdso>,
    pub(crate) guard_pages: GuardPages,
    /// See [`sys::features::loses_answers`].
    pub(crate) loses_answers: bool,
    /// See [`sys::seccomp::traced`].
    pub(crate) traces_calls: bool,
    /// Serves page faults of bodies whose pages come later, if this node can.
    pub(crate) userfaults: Option<Arc<File>>,
    pub(crate) files: Arc<LocalFiles>,
    large_files: LargeFiles,
    /// What this host has of the content of files.
    pub(crate) contents: Contents,
    /// Rights over files, by which calls are answered here.
    pub(crate) delegations: Arc<Delegations>,
    /// Whether writes may return before home has made them.
    pub(crate) writes_behind: bool,
    /// Whether home keeps snapshots of the guests.
    pub(crate) survive: bool,
    /// Memory that forked guests have in common.
    pub(crate) templates: Templates,
    /// Of all pipes between guests.
    pub(crate) shortcuts: Shortcuts,
    /// Files that guests share.
    pub(crate) objects: Arc<SharedObjects>,
    /// Memory that guests share with other hosts, once there is some; or why there can be none.
    coherence: OnceLock<Result<Arc<Coherence>, String>>,
    spare: Mutex<Vec<CallLane>>,
}

/// Features of this node's processors, of which faults may take or add one.
fn own_processor() -> Vec<String> {
    let mut own = processor::features();
    if protocol::fault_injection::point("processor").is_err() {
        own.truncate(1);
    }
    if protocol::fault_injection::point("same-processor").is_err() {
        own.push("another".to_owned());
    }
    own
}

impl Supervisor {
    /// Connects to home and reports that this node is ready. `bodies`: the ids that bodies have here.
    pub(crate) fn connect(
        setup: &RuntimeSetup,
        bodies: Ids,
        bell: Bell,
        userfaults: Option<std::fs::File>,
        cpus: GuestCpus,
    ) -> anyhow::Result<(Supervisor, Receiver)> {
        let userfaults = userfaults.filter(|_| setup.post_copy).map(Arc::new);
        let storage = &setup.storage;
        let directory = storage.directory.clone().and_then(cache::private_directory);
        let files = Arc::new(LocalFiles::new(
            Digests::kept_in(directory.as_deref()),
            storage.only_public,
        ));
        let store = directory.and_then(|directory| Store::open(directory, storage.bytes_max));
        let delegations = Arc::new(Delegations::new(vfs::client::Options {
            is_on: setup.read_ahead,
            resolves_paths: setup.resolves_paths,
            writes_back: setup.write_behind,
            may_expose: !setup.survive,
        }));
        let is_other = protocol::fault_injection::point("same-vdso").is_err();
        let vdso = HomeVdso::new(&setup.vdso, &files, is_other).context("copy home's vDSO")?;
        let (home, receiver) = Home::connect(setup, &delegations)?;
        let ready = ToHome::Ready {
            node: setup.node,
            pid: std::process::id(),
            post_copy: userfaults.is_some() && cpu_quota::allows_post_copy(),
            has_better_processor: processor::is_better(&processor::features(), &setup.processor)
                || protocol::fault_injection::point("same-processor").is_err(),
            shares_pages: coherence::is_possible(),
            processor: own_processor(),
            cpus: cpus.describe(),
        };
        home.send(&ready)
            .context("report to home that this node is ready")?;
        let threads = Arc::new(Threads::default());
        let (cache, peers) = (store.map(CacheWriter::new), Peers::of(setup));
        let evictor = Evictor {
            files: Arc::clone(&files),
            cache: cache.clone(),
            peers: peers.clone(),
            threads: Arc::clone(&threads),
            has_thread: Mutex::default(),
        };
        let supervisor = Supervisor {
            home,
            inbox: Inbox::new(bell),
            objects: Arc::new(SharedObjects::new({
                let threads = Arc::clone(&threads);
                move || threads.leaders()
            })),
            threads: Arc::clone(&threads),
            helpers: Helpers::new("helper"),
            workers: Helpers::new("worker"),
            clocks: Mutex::default(),
            cpus,
            uid: setup.uid,
            ids_changed: false.into(),
            stats: setup.stats,
            times_waits: setup.times_waits,
            observed: setup.stats || trace::is_logged(),
            vdso,
            guard_pages: GuardPages {
                at_home: setup.guard_pages,
                here: sys::guard_pages::are_supported()
                    && protocol::fault_injection::point("guard-pages").is_ok(),
            },
            traces_calls: !sys::features::has_wait_killable()
                || protocol::fault_injection::point("killable").is_err(),
            loses_answers: sys::features::loses_answers()
                || protocol::fault_injection::point("answers").is_err(),
            userfaults,
            contents: Contents {
                delegations: Arc::clone(&delegations),
                peers,
                evictor: Arc::new(evictor),
                locks: Mutex::default(),
                files: Arc::clone(&files),
                cache,
            },
            files,
            large_files: LargeFiles::new(setup, bodies),
            delegations,
            writes_behind: setup.write_behind && setup.read_ahead && !setup.survive,
            survive: setup.survive,
            templates: Templates::default(),
            shortcuts: Shortcuts::default(),
            coherence: OnceLock::new(),
            spare: Mutex::default(),
        };
        Ok((supervisor, receiver))
    }

    /// Receives the image that home sends on `link`, and finds or fetches its files.
    pub(crate) fn arrival(&self, mut link: CallLane) -> Result<Arrival, LaneError> {
        let ([signals, program, template], mut image, mut pages) = link.receive_image()?;
        let template = (template != 0).then_some(template);
        if let Some(number) = template {
            self.templates.complete(number, &mut image, &mut pages)?;
        }
        let granted = link.granted.take().unwrap_or_default();
        let files = image
            .files
            .iter()
            .map(|wanted| self.file(&mut link, wanted))
            .collect::<Result<_, _>>()?;
        let mut links = vec![link];
        for thread in &image.threads[1..] {
            links.push(self.link(thread.tid)?);
        }
        let is_apart = signals & RUNS_APART != 0 || image.paged_objects().next().is_some();
        if is_apart {
            self.start_coherence()?.prepare(image.paged_objects());
        }
        Ok(Arrival {
            granted,
            template,
            program: u32::try_from(program).ok(),
            is_apart,
            signals: signals & !(HIGH_DESCRIPTORS | RUNS_APART),
            has_high: signals & HIGH_DESCRIPTORS != 0,
            image,
            pages,
            files,
            links,
            seen: Clocks::default(),
        })
    }

    fn start_coherence(&self) -> Result<&Arc<Coherence>, LaneError> {
        let started = self.coherence.get_or_init(|| {
            let lane = self.home.lane().map_err(|error| error.to_string())?;
            Coherence::start(lane, &self.files, &self.delegations, self.survive)
                .map_err(|error| error.to_string())
        });
        started.as_ref().map_err(|why| LaneError::Io {
            doing: "share memory with other nodes",
            source: std::io::Error::other(why.clone()),
        })
    }

    /// The paged objects, if there have been any.
    pub(crate) fn coherence(&self) -> Option<&Arc<Coherence>> {
        self.coherence.get()?.as_ref().ok()
    }

    /// Returns the file here of a shared or a paged object, to be mapped as its number in an image says.
    pub(crate) fn object_file(&self, number: u64) -> Option<Arc<File>> {
        self.objects
            .file(number)
            .or_else(|| self.coherence()?.file(number))
    }

    /// Returns the shared or paged object whose file here has this inode.
    pub(crate) fn object_of(&self, inode: u64) -> Option<u64> {
        self.objects
            .number_of(inode)
            .or_else(|| self.coherence()?.number_of(inode))
    }

    /// Sends home what guests have written into files, before a call that could tell of it. Returns what
    /// [`SharedObjects::tell_changes`] does.
    pub(crate) fn tell_changes(&self) -> u64 {
        if let Some(coherence) = self.coherence() {
            coherence.write_back();
        }
        self.objects.tell_changes(&self.home)
    }

    /// Returns a local file with the content of `wanted`: one that exists on this node, else one that
    /// is fetched from home.
    ///
    /// # Errors
    /// [`LaneError::Io`] where this node cannot have the file; otherwise the lane has failed.
    pub(crate) fn file(
        &self,
        link: &mut CallLane,
        wanted: &FileIdentity,
    ) -> Result<Arc<File>, LaneError> {
        if !wanted.is_large() {
            return self.contents.find_or_fetch(wanted, link);
        }
        if let Some(file) = self.contents.find(wanted) {
            return Ok(file);
        }
        let opened = self.large_files.open(wanted).and_then(|file| {
            self.files.stands_for(&file, wanted.clone())?;
            Ok(Arc::new(file))
        });
        let doing = "map a file over 1 GiB";
        opened.map_err(|source| LaneError::Io { doing, source })
    }

    /// A lane bound to thread `tid`.
    pub(crate) fn link(&self, tid: i32) -> Result<CallLane, LaneError> {
        let mut link = self.unbound_link()?;
        link.bind(tid)?;
        Ok(link)
    }

    /// A lane that is to be bound to a thread.
    pub(crate) fn unbound_link(&self) -> Result<CallLane, LaneError> {
        let spare = lock(&self.spare).pop();
        let mut link = match spare {
            Some(link) => link,
            None => CallLane::over(
                self.home.lane()?,
                Fences::new(&self.objects, &self.delegations),
            )?,
        };
        link.stopwatch.is_on = self.times_waits;
        Ok(link)
    }

    /// Takes back the lane of a thread that has ended.
    pub(crate) fn recycle(&self, link: CallLane) {
        let mut spare = lock(&self.spare);
        if spare.len() < SPARE_LINKS {
            spare.push(link);
        }
    }

    /// Tells home which shared files no guest here has mapped any more. Returns whether there are any.
    pub(crate) fn tell_unused_objects(&self) -> bool {
        // List the bodies as late as possible: one may arrive meanwhile.
        let bodies = std::iter::once_with(|| self.threads.leaders()).flatten();
        self.objects.tell_unused(&self.home, bodies)
    }

    /// Has the tracer stop `thread` behind the call that it is in, where it runs the thread's tasks.
    /// Returns `false` if the tracer is gone.
    pub(crate) fn stop_behind_call(&self, thread: &Thread) -> bool {
        let (done, is_done) = mpsc::channel();
        let outer = thread.outer;
        self.inbox.send(Order::Interrupt { outer, done });
        is_done.recv().is_ok()
    }

    /// Asks for the migration home of a process whose call works only there. Returns the decision.
    pub(crate) fn migrate_home(&self, process: &Process, call: HomeCall) -> Decision {
        let (decided, decision) = mpsc::channel();
        self.inbox.send(Order::GoHome {
            body: process.body,
            reason: Reason::Called(call),
            decided,
        });
        // The sender is dropped if the process ends meanwhile.
        decision.recv().unwrap_or(Decision::Remains(Reason::Ended))
    }

    /// Tells the guest's user, once, of a call that works only at home, where the process cannot
    /// go.
    pub(crate) fn say_remains(&self, process: &Process, what: &HomeCall, why: &Reason) {
        let outcome =
            format!("which works only at home, and cannot go there since {why}: answered ENOSYS");
        self.say_once(process, what, &outcome);
    }

    /// Tells the guest's user, once, the `outcome` of a call that would have succeeded at home.
    pub(crate) fn say_once(&self, process: &Process, what: &HomeCall, outcome: &str) {
        if lock(&process.said).insert(what.to_string()) {
            let pid = process.pid;
            let text = format!("process {pid} calls {what}, {outcome} (run it with --home)");
            self.home.tell(&ToHome::Say { pid, text });
        }
    }
}
