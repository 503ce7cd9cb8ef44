//! *Shadows*: processes at home that stand for those of the container. A pid file at home has the id of a shadow, and
//! so has the list of `mosps`. A shadow lives as long as its process, and passes all signals on to it.

mod maker;

use std::io::{self, PipeReader};
use std::os::unix::net::UnixStream;
use std::sync::Mutex;

use foldhash::HashMap;
use replica::Seq;
use sys::thread::lock;

use crate::shared::local;
use maker::Order;

/// Most shadows of one container.
const SHADOWS_MAX: usize = 4096;

pub(super) struct Shadows {
    table: Mutex<Table>,
    signals: PipeReader,
}

struct Table {
    maker: UnixStream,
    /// By the id of its process in the container.
    living: HashMap<i32, Shadow>,
    /// The shadows whose processes have ended, each with the entry of the log that has their last changes.
    ending: Vec<(Seq, i32)>,
    applied: Seq,
}

#[derive(Clone, Copy)]
struct Shadow {
    id: i32,
    /// See [`Process::began`](crate::shared::wire::Process::began).
    began: u64,
}

impl Table {
    fn order(&self, order: &Order) -> Option<i32> {
        local::send(&self.maker, order, &[]).ok()?;
        local::receive(&self.maker).ok()?.0
    }

    fn advance(&mut self, applied: Seq) {
        self.applied = self.applied.max(applied);
        let due = self
            .ending
            .extract_if(.., |(after, _)| *after <= self.applied);
        let ids = Vec::from_iter(due.map(|(_, id)| id));
        if !ids.is_empty() {
            self.order(&Order::End(ids));
        }
    }
}

impl Shadows {
    /// Call it before there are threads.
    pub(super) fn start() -> io::Result<Shadows> {
        let (maker, signals) = maker::start()?;
        let table = Table {
            maker,
            living: HashMap::default(),
            ending: Vec::new(),
            applied: 0,
        };
        let table = Mutex::new(table);
        Ok(Shadows { table, signals })
    }

    /// Returns the id of the shadow of the process with this id and start. A new shadow gets this `name`, if any.
    pub(super) fn cast(&self, (pid, began): (i32, u64), name: Option<&str>) -> Option<i32> {
        let mut table = lock(&self.table);
        match table.living.get(&pid).copied() {
            Some(shadow) if shadow.began == began => return Some(shadow.id),
            former => table.ending.extend(former.map(|shadow| (0, shadow.id))),
        }
        table.living.remove(&pid);
        (table.living.len() + table.ending.len() < SHADOWS_MAX).then_some(())?;
        let id = table.order(&Order::Make(name.map(|name| format!("{name:.16}"))))?;
        table.living.insert(pid, Shadow { id, began });
        Some(id)
    }

    /// Returns the id of the shadow that a process has.
    pub(super) fn of(&self, pid: i32) -> Option<i32> {
        lock(&self.table).living.get(&pid).map(|shadow| shadow.id)
    }

    /// Returns the id and the start of the process whose shadow has this `id`.
    pub(super) fn behind(&self, id: i32) -> Option<(i32, u64)> {
        let table = lock(&self.table);
        let (pid, shadow) = table.living.iter().find(|(_, shadow)| shadow.id == id)?;
        Some((*pid, shadow.began))
    }

    /// Ends the shadows of these processes as soon as the log is applied up to entry `after`. It is up to `applied` now.
    pub(super) fn note_exits(&self, pids: &[i32], after: Seq, applied: Seq) {
        let table = &mut *lock(&self.table);
        let gone = pids.iter().filter_map(|pid| table.living.remove(pid));
        table.ending.extend(gone.map(|shadow| (after, shadow.id)));
        table.advance(applied);
    }

    /// Ends the shadows that have waited for the log up to entry `applied`.
    pub(super) fn advance(&self, applied: Seq) {
        lock(&self.table).advance(applied);
    }

    /// Waits for signals that shadows get. Returns each with the id of its shadow, and none when there will be no more.
    pub(super) fn next_signals(&self) -> Vec<(i32, i32)> {
        maker::next_signals(&self.signals)
    }

    /// Forgets the shadow of a process, which SIGKILL has ended.
    pub(super) fn forget(&self, pid: i32) {
        lock(&self.table).living.remove(&pid);
    }

    /// Ends all.
    pub(super) fn clear(&self) {
        let pids = Vec::from_iter(lock(&self.table).living.keys().copied());
        self.note_exits(&pids, 0, Seq::MAX);
    }
}
