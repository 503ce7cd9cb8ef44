//! Locks of home's files. Home locks a whole file before any process of the container gets a lock on it, and the host's kernel does
//! the rest. That kernel does not report the release of the last lock, so a thread polls.

use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::{Arc, Condvar};
use std::time::{Duration, Instant};

use foldhash::{HashMap, HashSet};
use replica::{Family, Level, Lock, NodeId};
use rustix::fs::{FileType, FlockOperation};
use sys::proc_text::{self, stat::Field, stat::Stat};
use sys::thread::{Ranked, lock};

use super::lock_calls::{self, Wanted};
use crate::host::calls::{Call, Verdict};
use crate::host::files::Files;
use crate::host::kernel::Located;
use crate::host::lock_order;
use crate::host::questions::Questions;
use crate::shared::error;
use crate::shared::record::{self, Record};
use crate::shared::wire::{Question, ToHome};
use crate::shared::{by_proc, threads};

/// Home keeps a lock that is not in use for one to two of these.
const SWEEP_EVERY: Duration = Duration::from_millis(200);
/// After this time it gives a lock up at any moment at which that is free, so that its own programs get their turn.
const YIELD_AFTER: Duration = Duration::from_secs(1);
/// The pauses between the attempts of a call that waits for home's lock.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(100);
/// A thread that has run for so many clock ticks has left its call.
const TICKS_OF_CALL: u64 = 2;

type Key = (NodeId, Family);

pub(crate) struct Locks {
    files: Arc<Files>,
    questions: Arc<Questions>,
    table: Ranked<Table>,
    filled: Condvar,
}

#[derive(Default)]
struct Table {
    held: HashMap<Key, Held>,
    /// Threads that have been let through, and may not have their lock yet.
    callers: HashMap<i32, Caller>,
    /// The locks that a process at home had when home was last asked. A detached job does not take them while home is
    /// away.
    refused: HashSet<Key>,
    serial: u64,
}

/// A lock that home holds, or is asked for.
struct Held {
    file: OwnedFd,
    level: Level,
    open_questions: usize,
    since: Instant,
    /// Since the last sweep.
    was_used: bool,
}

struct Caller {
    key: Key,
    number: i64,
    /// Its CPU time when a sweep first found it running.
    ticks: Option<u64>,
}

impl Caller {
    fn may_be_in_call(&mut self, thread: i32) -> bool {
        let read = |name| proc_text::read(format!("/proc/{thread}/task/{thread}/{name}"));
        match read("syscall")
            .as_ref()
            .map(|text| text.split_whitespace().next())
        {
            Ok(Some("running")) => {
                let text = read("stat").unwrap_or_default();
                let stat = Stat::of(&text);
                let fields = [Field::UserTicks, Field::SystemTicks];
                let ticks = fields
                    .into_iter()
                    .filter_map(|field| stat.get::<u64>(field))
                    .sum();
                ticks < *self.ticks.get_or_insert(ticks) + TICKS_OF_CALL
            }
            Ok(number) => number == Some(&self.number.to_string()),
            Err(_) => false,
        }
    }
}

impl Held {
    /// Returns the level that the container's processes need.
    fn needed(&self, family: Family) -> io::Result<Level> {
        let file = File::open(by_proc(&self.file))?;
        let can_take = |operation| rustix::fs::flock(&file, operation).is_ok();
        Ok(match family {
            Family::Record => Record::whole(Level::Exclusive)
                .obstacle(&file)?
                .map_or(Level::Free, |_| self.level),
            Family::Flock if can_take(FlockOperation::NonBlockingLockExclusive) => Level::Free,
            Family::Flock if can_take(FlockOperation::NonBlockingLockShared) => Level::Shared,
            Family::Flock => Level::Exclusive,
        })
    }
}

fn read_record(call: &Call<'_>) -> io::Result<Option<Record>> {
    let mut bytes = [0; record::BYTES];
    sys::vm::read_exact(call.thread(), call.argument(2), &mut bytes)?;
    Ok(Record::parse(bytes))
}

impl Locks {
    pub(crate) fn start(files: &Arc<Files>, questions: &Arc<Questions>) -> io::Result<Arc<Locks>> {
        let locks = Arc::new(Locks {
            files: Arc::clone(files),
            questions: Arc::clone(questions),
            table: Ranked::new(&lock_order::TABLE, Table::default()),
            filled: Condvar::new(),
        });
        let own = Arc::clone(&locks);
        threads::spawn("locks", move || {
            loop {
                drop(
                    own.table
                        .wait(&own.filled, None, |table| !table.held.is_empty()),
                );
                std::thread::sleep(SWEEP_EVERY);
                own.sweep(|held| {
                    !std::mem::take(&mut held.was_used) || held.since.elapsed() > YIELD_AFTER
                });
            }
        })?;
        Ok(locks)
    }

    /// Serves flock(2) and fcntl(2). `otherwise` serves a change of the lock of a file that is not the replica's.
    pub(crate) fn serve(
        self: &Arc<Self>,
        call: &Call<'_>,
        otherwise: impl FnOnce(&OwnedFd, &Wanted) -> io::Result<Verdict>,
    ) -> io::Result<Verdict> {
        lock(&self.table).callers.remove(&call.thread());
        if lock_calls::is_test(call) {
            let file = self.locate(call, &call.reopen(0)?)?;
            return file.map_or(Ok(Verdict::Proceed), |file| self.test(call, file.id));
        }
        let is_record_freed = |it: &Wanted| (it.family, it.level) == (Family::Record, Level::Free);
        let Some(wanted) = lock_calls::wanted(call)?.filter(|it| !is_record_freed(it)) else {
            return Ok(Verdict::Proceed);
        };
        let opened = call.reopen(0)?;
        let file = match self.locate(call, &opened)? {
            None => return otherwise(&opened, &wanted),
            Some(_) if wanted.level == Level::Free => return Ok(Verdict::Proceed),
            Some(file) => file,
        };
        let mut pause = PAUSE_MIN;
        while !self.admit(call, &file, &wanted)? {
            if wanted.family == Family::Flock && pause == PAUSE_MIN {
                // A conversion gives its shared lock up, flock(2). Otherwise two sides could wait for each other.
                rustix::fs::flock(call.descriptor(0)?, FlockOperation::Unlock)?;
            }
            if !wanted.waits {
                return Err(error(libc::EAGAIN));
            }
            call.sleep(pause)?;
            pause = PAUSE_MAX.min(2 * pause);
        }
        Ok(Verdict::Proceed)
    }

    /// Returns the `file` of a call with the id under which home locks it, if home does.
    fn locate(&self, call: &Call<'_>, file: &OwnedFd) -> io::Result<Option<Located>> {
        let mut located = call.identify(file.try_clone()?)?;
        if located.is_none()
            && let Some(lower) = lock(&self.files.shared_memory)
                .as_mut()
                .and_then(|layers| layers.lock_file(file))
        {
            let file = file.try_clone()?;
            located = call.identify(lower)?.map(|lower| Located { file, ..lower });
        }
        Ok(located.filter(|it| matches!(it.kind, FileType::RegularFile | FileType::Directory)))
    }

    /// Has home hold the lock that a call needs. `false`: a process at home has it.
    fn admit(
        self: &Arc<Self>,
        call: &Call<'_>,
        file: &Located,
        wanted: &Wanted,
    ) -> io::Result<bool> {
        let (
            node,
            Wanted {
                family,
                level,
                waits,
            },
        ) = (file.id, wanted);
        let key = (node, *family);
        loop {
            let mut guard = lock(&self.table);
            let table = &mut *guard;
            let held = match table.held.entry(key) {
                std::collections::hash_map::Entry::Occupied(held) => held.into_mut(),
                std::collections::hash_map::Entry::Vacant(place) => place.insert(Held {
                    file: file.file.try_clone()?,
                    level: Level::Free,
                    open_questions: 0,
                    since: Instant::now(),
                    was_used: true,
                }),
            };
            held.was_used = true;
            if held.level >= *level {
                let number = call.number();
                table.callers.insert(
                    call.thread(),
                    Caller {
                        key,
                        number,
                        ticks: None,
                    },
                );
                return Ok(true);
            }
            self.filled.notify_one();
            if table.refused.contains(&key) && lock(&self.files.state).replica.is_alone() {
                return Ok(false);
            }
            table.serial += 1;
            let raise = Lock {
                family: *family,
                level: *level,
                serial: table.serial,
            };
            let is_mutex = *waits || *family == Family::Flock;
            let Ok(Some(entry)) = self
                .files
                .with(|state| state.replica.lock(node, raise, is_mutex))
            else {
                held.level = *level;
                continue;
            };
            held.open_questions += 1;
            drop(guard);
            self.files.await_home(|_| entry);
            let locks = Arc::clone(self);
            let answer = self
                .questions
                .ask(Question::Lock(node, raise), move |_, answer| {
                    locks.conclude(key, raise.level, answer.err())
                });
            match call.await_result(&answer, *waits)? {
                None => {}
                Some(libc::EAGAIN) => return Ok(false),
                Some(errno) => return Err(error(errno)),
            }
        }
    }

    /// Takes in home's answer. Returns why the call may not proceed.
    fn conclude(&self, key: Key, level: Level, errno: Option<i32>) -> Option<i32> {
        // Home has removed the file, so its programs cannot find it either.
        let errno = errno.filter(|errno| *errno != libc::ESTALE);
        let mut table = lock(&self.table);
        // An answer in the place of home changes nothing about that.
        let is_taken = table.refused.remove(&key) && lock(&self.files.state).replica.is_alone();
        let errno = errno.or(is_taken.then_some(libc::EAGAIN));
        table
            .refused
            .extend((errno == Some(libc::EAGAIN)).then_some(key));
        if let Some(held) = table.held.get_mut(&key) {
            held.open_questions -= 1;
            if errno.is_none() {
                (held.level, held.was_used, held.since) =
                    (held.level.max(level), true, Instant::now());
            }
        }
        errno
    }

    /// Serves `F_GETLK`: a lock of home is reported before those of the container.
    fn test(&self, call: &Call<'_>, node: NodeId) -> io::Result<Verdict> {
        let Some(wanted) = read_record(call)?.filter(|record| record.level > Level::Free) else {
            return Ok(Verdict::Proceed);
        };
        let held = lock(&self.table)
            .held
            .get(&(node, Family::Record))
            .map(|held| held.level);
        if held >= Some(wanted.level) || lock(&self.files.state).replica.is_unsent(node) {
            return Ok(Verdict::Proceed);
        }
        let answer = self
            .questions
            .ask(Question::TestLock(node, wanted), |_, answer| answer);
        let Ok(Some(obstacle)) = call.await_result(&answer, false)? else {
            return Ok(Verdict::Proceed);
        };
        call.commit();
        call.check()?;
        sys::vm::write(call.thread(), call.argument(2), &obstacle.to_bytes())?;
        Ok(Verdict::Done)
    }

    /// Has a new deputy take all locks that processes have. Home's processes have not been excluded meanwhile.
    pub(crate) fn restore(self: &Arc<Self>) {
        let mut raises = Vec::new();
        let mut guard = lock(&self.table);
        let Table { held, serial, .. } = &mut *guard;
        for (&(node, family), held) in held.iter_mut().filter(|(_, it)| it.level > Level::Free) {
            *serial += 1;
            let raise = Lock {
                family,
                level: held.level,
                serial: *serial,
            };
            if let Ok(Some(entry)) = (self.files).with(|it| it.replica.lock(node, raise, false)) {
                held.open_questions += 1;
                raises.push((entry, node, raise));
            }
        }
        drop(guard);
        for (entry, node, raise) in raises {
            self.files.await_home(|_| entry);
            let locks = Arc::clone(self);
            self.questions
                .ask(Question::Lock(node, raise), move |_, answer| {
                    if locks
                        .conclude((node, raise.family), raise.level, answer.err())
                        .is_some()
                    {
                        let path = lock(&locks.files.state).replica.path(node);
                        locks.files.home.send(&ToHome::Problems(vec![format!(
                            "a program at home has taken the lock of {} while the job has had it",
                            path.display()
                        )]));
                    }
                });
        }
    }

    /// Has home give up all locks that no process has. Call it before a job's end is reported.
    pub(crate) fn release_unused(&self) {
        self.sweep(|_| true);
    }

    /// Lowers the locks that are `due` to what processes hold. No call is let through meanwhile.
    fn sweep(&self, mut is_due: impl FnMut(&mut Held) -> bool) {
        let Table {
            held,
            callers,
            serial,
            ..
        } = &mut *lock(&self.table);
        callers.retain(|thread, caller| caller.may_be_in_call(*thread));
        let awaited = HashSet::from_iter(callers.values().map(|caller| caller.key));
        let mut is_synced = false;
        held.retain(|key @ &(node, family), held| {
            if !is_due(held) || held.open_questions > 0 || awaited.contains(key) {
                return true;
            }
            if let Ok(level) = held.needed(family)
                && level < held.level
            {
                if held.level == Level::Exclusive && !std::mem::replace(&mut is_synced, true) {
                    self.files.mappings.write_back();
                }
                held.level = level;
                self.files.unlock(
                    node,
                    Lock {
                        family,
                        level,
                        serial: *serial,
                    },
                );
            }
            held.level > Level::Free
        });
    }
}
