//! Writes processes, all of which are stopped, into the file of a checkpoint.
//!
//! Their memory goes there piece by piece: the home proxy holds no copy of it.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs::File;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use image::Image;
use image::capture::maps::{self, Line};
use image::capture::{self, Behind, StoppedThread, Surroundings, Unidentified};
use image::checkpoint::credentials::Credentials;
use image::checkpoint::file::Writer;
use image::checkpoint::read::kernel;
use image::checkpoint::schema::{Checkpoint, Process, Timers, Zombie};
use image::process_state::clocks::Clocks;
use image::process_state::memory_policy::{self, Place};
use image::process_state::protection_keys::Keys;
use image::process_state::shared_memory::{self, Group};
use image::process_state::vdso::Vdso;
use image::schema::{FIRST_AT_HOME, READ_ONLY, segment_number, segment_of};
use paging::shared_objects::Contents;
use reasons::Reason;
use sys::segments::Attached;

use super::descriptors::OpenFiles;
use super::descriptors::regular_files::Use;
use super::ending::would_end;
use super::guests::{Guest, Numbers};
use super::home_state::{self, Outer, Stat};

use super::spool::Spool;
use super::{Sources, link_to, owners, sandbox, segments, temporary};
use crate::file_facts::mapping_source::{self, Source};
use crate::signals::is_from_outside;

/// The processes of a checkpoint.
pub(crate) struct Members {
    /// The process that was asked for.
    pub(crate) first: i32,
    /// All of them, by pid.
    pub(crate) stopped: BTreeMap<i32, Stopped>,
    /// Further processes of the job.
    pub(crate) others: Vec<i32>,
    /// The most by which the CLOCK_MONOTONIC of one at home is ahead of home's.
    pub(crate) clock_lead: Option<Duration>,
}

/// A process of a checkpoint.
pub(crate) enum Stopped {
    /// Its threads, the leader first.
    AtHome(Vec<StoppedThread>),
    Guest(Box<Guest>),
}

/// What is collected from all processes.
struct Taking<'a> {
    sources: &'a Sources,
    members: &'a Members,
    outer: Outer,
    open: OpenFiles,
    zombies: Vec<Zombie>,
    credentials: Vec<(i32, Credentials)>,
    /// Shared memory that is in an image already.
    shared: Group,
    /// Devices of that memory, by its inodes, which images use as its numbers.
    devices: HashMap<u64, (u32, u32)>,
    numbers: Numbers,
    /// Segments that guests have attached, by id.
    attached: HashMap<i32, Arc<Attached>>,
}

/// Writes a checkpoint of `members` into the file of `spool`, which has the pages of guests. Returns the files that they write.
///
/// # Errors
/// Why there is none. An [`image::ImageError`] in it may be the end of a thread, which is not reported again.
pub(super) fn take(
    sources: &Sources,
    members: &Members,
    spool: &Spool,
) -> anyhow::Result<Vec<File>> {
    let lead = members
        .stopped
        .values()
        .filter_map(|stopped| match stopped {
            Stopped::Guest(guest) => Some(guest.threads.first()?.deputy.clock.pause()),
            Stopped::AtHome(_) => members.clock_lead,
        });
    let lead_ns = lead.max().unwrap_or_default().as_nanos() as i64;
    let (clocks, origin) = (
        Clocks::now()
            + Clocks {
                monotonic_ns: lead_ns,
                boottime_ns: 0,
            },
        &sources.origin,
    );
    let order = in_order(members)?;
    let mut taking = Taking {
        sources,
        members,
        outer: Outer::of(origin, members.first, &order[0].1),
        open: OpenFiles::default(),
        zombies: Vec::new(),
        credentials: Vec::new(),
        shared: Group::default(),
        devices: HashMap::new(),
        numbers: Numbers::default(),
        attached: HashMap::new(),
    };
    let mut processes = Vec::new();
    for (pid, stat) in &order {
        let mut process = taking.process(*pid, stat);
        if let (Ok(process), Some(Stopped::AtHome(_))) = (&mut process, members.stopped.get(pid)) {
            process.image.shift_waits(lead_ns);
        }
        processes.push(match *pid == members.first {
            true => process?,
            false => process.with_context(|| format!("process {pid}"))?,
        });
    }
    let Taking {
        open,
        zombies,
        credentials,
        mut attached,
        ..
    } = taking;
    for (pid, name) in &open.referred {
        ensure!(
            members.stopped.contains_key(pid) || zombies.iter().any(|of| of.kin.pid == *pid),
            "{name} refers to process {pid}, which is not saved"
        );
    }
    let controlling = Vec::from_iter(order.iter().filter_map(|(_, stat)| stat.terminal));
    let terminals = open.terminals.save(&controlling)?;
    let (mut writer, mut outputs) = (Writer::after(&spool.file, spool.close())?, Vec::new());
    let pipes = open.pipes.save(&mut writer)?;
    let sockets = open.pairs.save(&mut writer)?;
    let connections = open.connections.save(&mut writer)?;
    let (files, seals) = open.files.save(&mut writer, &mut outputs)?;
    let shared = processes.iter().flat_map(|process| &process.image.shared);
    let ids = BTreeSet::from_iter(shared.copied().filter_map(segment_of));
    let segments = ids
        .into_iter()
        .map(|id| segments::save(id, attached.remove(&id), &mut writer));
    let segments = segments.collect::<anyhow::Result<_>>()?;
    for process in &mut processes {
        process.pages = match &members.stopped[&process.kin.pid] {
            Stopped::Guest(guest) => guest.pages,
            Stopped::AtHome(_) => writer
                .append_pages(&mut process.image)
                .context("write its memory")?,
        };
    }
    let mut checkpoint = Checkpoint {
        features: sources.needs.clone(),
        kernel: kernel()?,
        vdso: Vdso::own().map(|own| own.code).unwrap_or_default(),
        monotonic_ns: clocks.monotonic_ns,
        boottime_ns: clocks.boottime_ns,
        processes,
        zombies,
        open: open.open,
        files,
        pipes,
        sockets,
        connections,
        segments,
        terminals,
        credentials,
        owners: Vec::new(),
        signal_driven: open.signal_driven,
        temporary: Vec::new(),
        socket_options: open.socket_options,
        seals,
    };
    checkpoint.temporary = temporary::save(&checkpoint, origin, &spool.file, &mut writer)?;
    checkpoint.owners = owners::of(&checkpoint);
    writer.finish(&checkpoint)?;
    Ok(outputs)
}

/// Returns the members with the first at the front, and parents before their children.
fn in_order(members: &Members) -> anyhow::Result<Vec<(i32, Stat)>> {
    let stat = |pid: &i32| Ok((*pid, Stat::of(*pid)?));
    let mut rest: Vec<(i32, Stat)> = members
        .stopped
        .keys()
        .map(stat)
        .collect::<anyhow::Result<_>>()?;
    let mut order: Vec<_> = rest
        .extract_if(.., |(pid, _)| *pid == members.first)
        .collect();
    order.extend(rest.extract_if(.., |(_, stat)| !members.stopped.contains_key(&stat.parent)));
    let mut next = 0;
    while let Some((parent, _)) = order.get(next).copied() {
        order.extend(rest.extract_if(.., |(_, stat)| stat.parent == parent));
        next += 1;
    }
    Ok(order)
}

impl Taking<'_> {
    fn process(&mut self, pid: i32, stat: &Stat) -> anyhow::Result<Process> {
        let Members { first, stopped, .. } = self.members;
        let has_parent = pid != *first && stopped.contains_key(&stat.parent);
        let changed = home_state::changed_credentials(pid)?;
        self.credentials
            .extend(changed.map(|changed| (pid, changed)));
        home_state::check_threads(pid)?;
        sandbox::check(pid, &stopped[&pid])?;
        self.add_zombies(pid)?;
        let descriptors = self.open.add(pid, &self.sources.origin)?;
        let (mut image, timers) = self.image(pid)?;
        let is_guest = matches!(stopped[&pid], Stopped::Guest(_));
        let elsewhere = self.sources.accounts.saved(&mut image, is_guest);
        let kin = self.outer.kin(pid, stat, has_parent);
        let process = home_state::of(image, timers, kin, stat, &self.sources.accounts)?;
        Ok(Process {
            descriptors,
            children_spent: process.children_spent.plus(elsewhere),
            ..process
        })
    }

    fn add_zombies(&mut self, parent: i32) -> anyhow::Result<()> {
        for child in sys::proc_text::children(parent)? {
            if self.members.stopped.contains_key(&child)
                || self.sources.origin.children.contains(&child)
            {
                continue;
            }
            let stat = Stat::of(child)?;
            ensure!(
                stat.is_zombie,
                "its child {child} has left the job, as a debugger does"
            );
            self.zombies.push(Zombie {
                kin: self.outer.kin(child, &stat, true),
                status: stat.status,
            });
        }
        Ok(())
    }

    fn image(&mut self, pid: i32) -> anyhow::Result<(Image, Timers)> {
        let in_words = |error| match error {
            image::ImageError::Stays { reason, .. } => anyhow::Error::msg(reason),
            other => other.into(),
        };
        capture::may_be_captured(pid, self.sources.accounts.counts(pid)).map_err(in_words)?;
        ensure!(
            !self.sources.write_errors.is_untold(pid),
            "one of its writes has failed, and it has not learned that yet"
        );
        let stopped = &self.members.stopped;
        let (mut image, timers) = match &stopped[&pid] {
            Stopped::Guest(guest) => {
                let is_saved = |pid| stopped.contains_key(&pid);
                let (mut image, timers) = guest.complete(is_saved, &mut self.numbers)?;
                self.add_objects(guest, &mut image)?;
                (image, timers)
            }
            Stopped::AtHome(threads) => {
                // Timers before signals: otherwise one that expires in between would be in neither.
                let timers = Timers::of(pid).map_err(in_words)?;
                (self.capture(pid, threads).map_err(in_words)?, timers)
            }
        };
        // The file has a digest.
        image.sums.clear();

        // These are meant for the job as it runs now, not for its restart.
        let mut pending = std::mem::take(&mut image.pending);
        pending.retain(|signal| {
            let ends = Some(signal.number()) == self.sources.trigger || would_end(&image, signal);
            !(ends && is_from_outside(&signal.info, |pid| stopped.contains_key(&pid)))
        });
        image.pending = pending;
        image.group = vec![pid];
        Ok((image, timers))
    }

    /// Adds the files and segments that `guest` shares, and gives them their numbers in its `image`. Its host has brought
    /// them up to date.
    fn add_objects(&mut self, guest: &Guest, image: &mut Image) -> anyhow::Result<()> {
        let host = &guest.threads[0].deputy.host;
        for number in image.shared.iter_mut().filter(|of| **of >= FIRST_AT_HOME) {
            let contents = self.sources.shared.contents(host, *number);
            let saved = match contents.context("its host names shared memory that home lacks")? {
                Contents::File(file) => {
                    FIRST_AT_HOME | u64::from(self.open.files.add_shared(file)?)
                }
                Contents::Segment(segment) => {
                    let id = segment.id();
                    self.attached.insert(id, segment);
                    segment_number(id, 0)
                }
            };
            *number = saved | *number & READ_ONLY;
        }
        Ok(())
    }

    fn capture(&mut self, pid: i32, threads: &[StoppedThread]) -> Result<Image, image::ImageError> {
        let Taking {
            sources, members, ..
        } = *self;
        let pids: Vec<i32> = members.stopped.keys().copied().collect();
        let mut behind = |line: &Line| {
            let source = match shared_memory::is_anonymous(line) {
                true => Source::Memory,
                false => mapping_source::find(pid, &pids, line)?,
            };
            match source {
                Source::Memory
                    if *self.devices.entry(line.inode).or_insert(line.device) == line.device =>
                {
                    Ok(Behind::Memory)
                }
                Source::Memory => Err(Reason::failed(
                    "other shared memory has the same inode number",
                )),
                Source::Segment(id) => Ok(Behind::Home(segment_number(id, 0))),
                Source::File(file) => match self.open.files.add(&link_to(&file), Use::Map) {
                    Ok(index) => Ok(Behind::Home(FIRST_AT_HOME | u64::from(index))),
                    Err(error) => Err(Reason::failed(error)),
                },
            }
        };
        let mut surroundings = Surroundings {
            // The pages of a file that is deleted or replaced are saved.
            identify: &mut |line| match capture::at_home(line, &sources.digests) {
                Ok((identity, _)) => Ok(identity),
                Err(_) => Err(Unidentified::Shipped),
            },
            behind: &mut |line| behind(line).unwrap_or_else(Behind::Stays),
            sharer: &|line| {
                members
                    .others
                    .iter()
                    .copied()
                    .find(|other| maps::shares(*other, line))
            },
            group: Some(&mut self.shared),
            watched: &[],
        };
        let mut image = capture::running(threads, &mut surroundings)?;
        capture::leave_sequences(&image)
            .map_err(image::ImageError::step("release a thread", pid))?;
        memory_policy::capture(pid, &mut image, Place::Home)?;
        image.keys = Keys::of(pid)?;
        Ok(image)
    }
}
