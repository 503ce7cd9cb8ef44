//! Answers calls from the [path cache](crate::files::path_cache): looks at paths for any thread, and for a thread
//! that has the [`turn`] also the open of a file, its reads, mappings and close.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use image::process_state::mapped_files::FileIdentity;
use protocol::messages::path_cache::{Known, PATH_BYTES_MAX, Stat, View};
use sys::thread::lock;
use syscalls::GuestMemory;
use syscalls::known_descriptors;
use syscalls::path_looks::{self, AT_FDCWD, CHANGE_VIEW, PathLook, Wants};
use syscalls::row::Row;
use syscalls::wire::USER_END;

use crate::files::debt::Unopened;
use crate::files::path_cache::Entry;
use crate::files::turn;
use crate::forwarding::remote_call::{Verdict, Worker};
use crate::guest::Thread;

/// Index of the length in [`Stat`].
const STAT_SIZE: usize = 6;

impl Worker {
    /// Answers a call if the cache can. Whatever is unusual, such as a bad pointer, is left to home.
    pub(super) fn answer_cached(
        &mut self,
        thread: &Thread,
        row: &Row,
        args: &[u64; 6],
    ) -> Option<i64> {
        let Some(look) = path_looks::of(row, args) else {
            return self.use_unopened(thread, row, args);
        };
        // Through paged objects a guest can learn of a change that this host has not heard of.
        if thread.process.apart().is_some() || !self.supervisor.paths.is_used() {
            return None;
        }
        let path = self.absolute_path(thread, &look)?;
        // The view first: home's answer may begin another generation.
        let paths = &self.supervisor.paths;
        let is_known =
            paths.get(&path).is_some() && self.view(thread).is_some_and(|view| view.is_usual);
        let entry = is_known.then(|| paths.get(&path)).flatten();
        if entry.is_some() && paths.hit() {
            // Home would go on making calls in advance that no guest sends any more.
            lock(&self.supervisor.guesses).forget();
        }
        if let (Some(entry), Wants::Open(flags)) = (&entry, look.wants)
            && let Some(Ok(file)) = entry.facts.open
        {
            return self.open(thread, entry, file, flags);
        }
        let result = entry.and_then(|entry| answer(&entry, look.wants, &thread.memory()));
        if result.is_none() {
            let supervisor = &self.supervisor;
            let is_read = matches!(look.wants, Wants::Open(_)) && supervisor.has_turn(thread);
            supervisor.paths.miss(path, is_read);
            if !paths.has_started() && self.view(thread).is_some_and(|view| view.is_usual) {
                paths.start(supervisor.home.opener());
            }
        }
        result
    }

    /// Returns the path of a look, if it is known where that begins.
    fn absolute_path(&self, thread: &Thread, look: &PathLook) -> Option<Vec<u8>> {
        let mut text = [0; PATH_BYTES_MAX / 2];
        let read = thread.memory().read_some(look.path, &mut text);
        match &text[..text[..read].iter().position(|byte| *byte == 0)?] {
            path @ [b'/', ..] => Some(path.to_vec()),
            path @ [_, ..] if look.directory == AT_FDCWD => {
                Some([self.view(thread)?.directory.as_deref()?, path].join(&b'/'))
            }
            _ => None,
        }
    }

    /// Returns how the thread sees files. Home is asked if that may have changed.
    pub(crate) fn view(&self, thread: &Thread) -> Option<Arc<View>> {
        let (paths, changes) = (
            &self.supervisor.paths,
            thread.process.view_changes.load(SeqCst),
        );
        if let Some(view) = thread
            .view()
            .filter(|view| view.generation == paths.generation())
        {
            return Some(view);
        }
        let view = Arc::new(lock(&thread.link).as_mut()?.view().ok()?);
        paths.advance(view.generation);
        lock(&thread.state).view = Some((changes, Arc::clone(&view)));
        Some(view)
    }

    /// Notes the effects of a call on what the cache may answer, before the thread has its result.
    pub(super) fn follow(&self, thread: &Thread, row: &Row, args: &[u64; 6], verdict: &Verdict) {
        let result = if let Verdict::Answer(result) = verdict {
            *result
        } else {
            0
        };
        let placed = match i64::from(row.nr) {
            _ if result < 0 => None,
            libc::SYS_openat => Some((result as i32, 0)),
            libc::SYS_lseek => Some((args[0] as i32, result as u64)),
            _ => None,
        };
        let placed = placed.filter(|(fd, _)| {
            lock(&thread.link)
                .as_ref()
                .is_some_and(|link| link.opened.is_regular(*fd))
        });
        let mut state = lock(&thread.state);
        state.descriptors.follow(row, args, result);
        if let Some((fd, position)) = placed {
            state.descriptors.set_position(fd, position);
        }
        drop(state);
        let (paths, process) = (&self.supervisor.paths, &thread.process);
        if path_looks::hides_view(row, args) {
            paths.turn_off();
        } else if CHANGE_VIEW.contains(&row.name) {
            process.view_changes.fetch_add(1, SeqCst);
            let is_usual = || {
                row.name.ends_with("chdir") || self.view(thread).is_some_and(|view| view.is_usual)
            };
            if process.equipment.is_some() && !is_usual() {
                paths.table.turn_off();
            }
        } else if row.name == "fcntl" && matches!(args[1] as i32, libc::F_SETLK | libc::F_SETLKW) {
            // Only an unlock leaves a view with locks wrong, which is harmless.
            if !(process.ahead.is_alone() && thread.view().is_some_and(|view| view.has_locks)) {
                process.view_changes.fetch_add(1, SeqCst);
            }
        }
    }

    /// Opens a cached file without home, if it is known which descriptor that gives.
    fn open(&self, thread: &Thread, entry: &Arc<Entry>, file: u64, flags: i32) -> Option<i64> {
        let _turn = self.supervisor.hold_turn(thread)?;
        let fd = next_descriptor(thread)?;
        let debt = thread.debt.as_ref()?;
        debt.open(Unopened {
            entry: Arc::clone(entry),
            file,
            flags,
            fd,
            position: 0,
        });
        // Home closes the files of an old generation, and waits only for opens that were pending at its end.
        if entry.facts.generation != self.supervisor.paths.generation() && debt.close_unopened(fd) {
            return None;
        }
        has_opened(thread, fd);
        self.supervisor.streams.owes(debt);
        Some(fd.into())
    }

    /// Answers a call about a file that was opened so.
    fn use_unopened(&self, thread: &Thread, row: &Row, args: &[u64; 6]) -> Option<i64> {
        let (fd, memory) = (args[0] as i32, thread.memory());
        if !matches!(
            row.name,
            "read" | "pread64" | "fstat" | "newfstatat" | "lseek" | "close" | "ioctl" | "fcntl"
        ) {
            return None;
        }
        let mut link = lock(&thread.link);
        let opened = &mut link.as_mut()?.opened;
        if row.name == "close" && opened.debt.close_unopened(fd) {
            opened.takes(fd);
            thread.process.ahead.forget(&[fd]);
            return Some(0);
        }
        opened.debt.with_unopened(fd, |file| {
            let facts = Some(&file.entry.facts)
                .filter(|facts| facts.generation == self.supervisor.paths.generation())?;
            match row.name {
                "fstat" | "newfstatat" => put_stat(
                    &facts.stat,
                    path_looks::status_place(row, args, &memory)?,
                    &memory,
                ),
                "fcntl" if args[1] as i32 == libc::F_GETFD => {
                    Some((file.flags & libc::O_CLOEXEC != 0).into())
                }
                "fcntl" if args[1] as i32 == libc::F_SETFD => {
                    file.flags &= !libc::O_CLOEXEC;
                    file.flags |= (args[2] as i32 & libc::FD_CLOEXEC) * libc::O_CLOEXEC;
                    Some(0)
                }
                "pread64" => read(&file.entry, args[3], args, &memory),
                "read" => read(&file.entry, file.position, args, &memory)
                    .inspect(|bytes| file.position += *bytes as u64),
                "lseek" => {
                    let to = known_descriptors::sought(file.position, args)?;
                    file.position = to as u64;
                    Some(to.into())
                }
                "ioctl" if args[1] as u32 == libc::TCGETS as u32 => Some(-i64::from(libc::ENOTTY)),
                _ => None,
            }
        })
    }

    /// Returns the content for a mapping of such a file, of which home is told later.
    pub(crate) fn map_unopened(&self, thread: &Thread, fd: i32) -> Option<FileIdentity> {
        let _turn = turn::hold(thread)?;
        let (link, paths) = (lock(&thread.link), &self.supervisor.paths);
        let debt = &link.as_ref()?.opened.debt;
        let (entry, file) =
            debt.with_unopened(fd, |file| Some((Arc::clone(&file.entry), file.file)))?;
        let Some(identity) = entry
            .facts
            .mapped
            .clone()
            .filter(|_| entry.facts.generation == paths.generation())
        else {
            paths.miss(entry.path.clone(), true);
            return None;
        };
        debt.map(file);
        self.supervisor.streams.owes(debt);
        Some(identity)
    }
}

/// Returns the descriptor that the next open of a thread returns, if that is known and the thread has the turn.
pub(crate) fn next_descriptor(thread: &Thread) -> Option<i32> {
    // Closing any descriptor of a file releases the process's record locks on it, fcntl(2). So home must see it.
    thread.view().filter(|view| !view.has_locks)?;
    // The copy of a high descriptor is made by the tracer, and is not followed.
    lock(&thread.state)
        .descriptors
        .lowest_free()
        .filter(|_| !thread.process.is_guarded.load(SeqCst))
}

/// Notes that a thread has opened a cached file as `fd`, at the position that its debt has.
pub(crate) fn has_opened(thread: &Thread, fd: i32) {
    lock(&thread.state).descriptors.opened(fd);
    thread.process.ahead.opened_alone(fd);
    if let Some(link) = lock(&thread.link).as_mut() {
        link.reader.begins_anew(fd);
        // Earlier answers about this descriptor are void.
        thread.process.next_step();
        link.opened.is_plain(fd);
        link.opened.forget_content();
    }
}

/// Answers a look, other than an open that succeeds.
fn answer(entry: &Entry, wants: Wants, memory: &dyn GuestMemory) -> Option<i64> {
    let facts = &entry.facts;
    match wants {
        Wants::Stat(at) => put_stat(&facts.stat, at, memory),
        Wants::LinkStat(at) => put_stat(&facts.lstat, at, memory),
        Wants::Access(mode) => result(&facts.access[mode], |()| Some(0)),
        Wants::Link(at, room) => result(&facts.link, |target| {
            put(&target[..target.len().min(room)], at, memory)
        }),
        Wants::Open(_) | Wants::Presence => result(&facts.open, |_| None),
    }
}

fn result<T>(known: &Known<T>, succeed: impl FnOnce(&T) -> Option<i64>) -> Option<i64> {
    known
        .as_ref()?
        .as_ref()
        .map_or_else(|errno| Some(-i64::from(*errno)), succeed)
}

fn put(data: &[u8], at: u64, memory: &dyn GuestMemory) -> Option<i64> {
    memory.write(at, data).ok().map(|()| data.len() as i64)
}

fn put_stat(known: &Known<Stat>, at: u64, memory: &dyn GuestMemory) -> Option<i64> {
    result(known, |stat| {
        put(stat.map(u64::to_ne_bytes).as_flattened(), at, memory).map(|_| 0)
    })
}

/// Reads from `position` on, if all of that is cached.
fn read(
    entry: &Entry,
    position: u64,
    &[_, at, wanted, ..]: &[u64; 6],
    memory: &dyn GuestMemory,
) -> Option<i64> {
    let end = position
        .checked_add(wanted)?
        .min(entry.facts.stat?.ok()?[STAT_SIZE]);
    at.checked_add(wanted).filter(|end| *end <= USER_END)?;
    put(
        entry.content.get(position as usize..end as usize)?,
        at,
        memory,
    )
}
