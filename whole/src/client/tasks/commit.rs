//! Commits a task: checks that all it has observed still holds, and then makes its changes with ordinary calls.
//!
//! This process has the task's descriptors, ids and limits. The tasks of a job commit one at a time.

use std::ffi::OsString;
use std::fs::{self, DirBuilder, File, Metadata, Permissions};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;
use std::time::{Duration, Instant};

use foldhash::HashSet;
use nix::fcntl::{FcntlArg, fcntl};
use nix::poll::PollFlags;
use nix::sys::stat::{Mode, umask};
use node::api::task::Dropped;
use replica::Time;
use rustix::fs::{AtFlags, CWD};

use crate::client::inherit::{Inheritance, supply};
use crate::shared::clock::timestamps;
use crate::shared::entries::ctime;
use crate::shared::job::Source;
use crate::shared::threads;
use crate::shared::transaction::{self, Access, Held, Observation, Stamp, Step, Transaction};
use crate::shared::view::SHARED_MEMORY;

/// How long a task waits for the commit of another, which may be stopped.
const TURN_WITHIN: Duration = Duration::from_secs(5);
/// A write through a mapping changes the times of a file only once in some seconds, and in memory never.
const MAPPED_SECONDS: i64 = 120;

pub(super) struct Commit<'a> {
    pub(super) inheritance: &'a Inheritance,
    pub(super) transaction: &'a Transaction,
    /// The bytes of its steps.
    pub(super) stream: &'a File,
    /// No change before this time was unknown to the host.
    pub(super) began: Time,
}

/// Why a task has not been committed.
pub(super) enum Failure {
    /// Nothing of it is left.
    Dropped(Dropped),
    /// Some of its changes cannot be taken back.
    Partial(String),
}

fn changed(path: &Path) -> Dropped {
    Dropped::by_chance(format!(
        "another process has used {} meanwhile",
        path.display()
    ))
}

/// Whether a lock of another process excludes this `access`.
fn is_locked(file: &File, access: Access) -> bool {
    let is_writing = access == Access::Writing;
    let mut record = libc::flock {
        l_type: if is_writing {
            libc::F_WRLCK
        } else {
            libc::F_RDLCK
        } as i16,
        l_whence: 0,
        l_start: 0,
        l_len: 0,
        l_pid: 0,
    };
    let taken = if is_writing {
        file.try_lock()
    } else {
        file.try_lock_shared()
    };
    taken.is_err()
        || fcntl(file, FcntlArg::F_OFD_GETLK(&mut record)).is_err()
        || i32::from(record.l_type) != libc::F_UNLCK
}

/// Waits until no other task of the job of this `proxy` commits. Closing the result ends the turn.
fn await_turn(proxy: i32) -> Result<File, Dropped> {
    let (turn, since) = (File::open(format!("/proc/{proxy}"))?, Instant::now());
    while turn.try_lock().is_err() {
        if since.elapsed() > TURN_WITHIN {
            return Err(Dropped::by_chance(
                "the commit of another task does not end",
            ));
        }
        std::thread::sleep(Duration::from_micros(500));
    }
    Ok(turn)
}

/// Checks that no input of a task has got bytes or its end: the task may have looked.
pub(super) fn check_inputs(inheritance: &Inheritance) -> Result<(), Dropped> {
    let has_changed = |(source, file): (&Source, &File)| match source {
        Source::Held(Held::Input(before) | Held::Socket(before), _) => supply(file) != *before,
        _ => false,
    };
    match inheritance.files().any(has_changed) {
        true => Err(Dropped::by_chance("its input has changed")),
        false => Ok(()),
    }
}

impl Commit<'_> {
    /// Makes the changes of files. [`show`](Self::show) has to follow.
    pub(super) fn run(&self, proxy: i32) -> Result<(), Failure> {
        let _turn = await_turn(proxy).map_err(Failure::Dropped)?;
        self.check().map_err(Failure::Dropped)?;
        let (mask, steps) = (umask(Mode::empty()), &self.transaction.steps);
        let failed = (steps.iter().enumerate())
            .find_map(|(done, step)| Some((done, self.take(step).err()?)));
        umask(mask);
        let Some((done, error)) = failed else {
            return Ok(());
        };
        let (step, done) = (&steps[done], &steps[..done]);
        let why = format!("home has refused its change {step:?}: {error}");
        let is_new = |path: &OsString| {
            done.iter()
                .any(|it| matches!(it, Step::File(new, ..) | Step::Symlink(new, _) if new == path))
        };
        let can_be_undone = |step: &Step| match step {
            Step::Mode(path, _) | Step::Times(path, ..) => is_new(path),
            _ => step.new_name().is_some(),
        };
        if matches!(step, Step::Rewrite(..) | Step::Output(..))
            || !done.iter().rev().all(can_be_undone)
        {
            return Err(Failure::Partial(why));
        }
        for step in done.iter().rev() {
            let undone = match (step, step.new_name()) {
                (Step::Move(to, from), _) => rename(to, from),
                (_, Some(path)) => remove(path),
                _ => Ok(()),
            };
            undone.map_err(|_| Failure::Partial(why.clone()))?;
        }
        Err(Failure::Dropped(Dropped::by_chance(why)))
    }

    /// Writes the output for pipes, sockets and the terminal, whose readers may take their time.
    pub(super) fn show(&self) -> io::Result<()> {
        self.transaction
            .output
            .iter()
            .try_for_each(|step| self.take(step))
    }

    fn check(&self) -> Result<(), Dropped> {
        let Transaction {
            observed,
            steps,
            output,
            ..
        } = self.transaction;
        let bytes = steps
            .iter()
            .chain(output)
            .try_fold(0u64, |sum, it| sum.checked_add(it.bytes()));
        if bytes
            != self
                .stream
                .metadata()?
                .len()
                .checked_sub((&mut &*self.stream).stream_position()?)
        {
            return Err(Dropped::by_chance("its result is incomplete"));
        }
        check_inputs(self.inheritance)?;
        let is_output =
            |(source, _): &(&Source, _)| matches!(source, Source::Held(Held::File(_), _));
        let outputs = self
            .inheritance
            .files()
            .filter(is_output)
            .map(|(_, file)| file.metadata());
        let outputs = outputs.collect::<io::Result<Vec<_>>>()?;
        for (path, observation) in observed {
            let (path, now) = (Path::new(path), fs::symlink_metadata(path).ok());
            let is_it = |other: &Metadata| {
                now.as_ref()
                    .is_some_and(|it| (it.dev(), it.ino()) == (other.dev(), other.ino()))
            };
            if outputs.iter().any(is_it) {
                return Err(Dropped::by_rule("it uses its output file by a path"));
            } else if now.as_ref().map(Stamp::of) != observation.stamp
                || now.is_some_and(|now| !self.holds(path, &now, observation).unwrap_or(false))
            {
                return Err(changed(path));
            }
        }
        for step in steps.iter().chain(output) {
            let (Step::Output(Some(index), _) | Step::Seek(index, _)) = step else {
                continue;
            };
            let (source, mut file) = self
                .inheritance
                .files()
                .nth(*index)
                .ok_or(io::Error::from(ErrorKind::InvalidData))?;
            let [events] = threads::poll(
                [Some((file.as_fd(), PollFlags::empty()))],
                Some(Duration::ZERO),
            );
            if !events.is_empty()
                || matches!(source, Source::Path { offset, .. } if file.stream_position()? != *offset)
            {
                return Err(Dropped::by_chance(
                    "another process has moved or closed one of its descriptors",
                ));
            }
        }
        let written: u64 = steps.iter().map(Step::bytes).sum();
        for directory in
            HashSet::from_iter(steps.iter().filter_map(|step| step.new_name()?.parent()))
        {
            if rustix::fs::getxattr(directory, "system.posix_acl_default", &mut [0u8; 0]).is_ok() {
                return Err(Dropped::by_rule(format!(
                    "{} has a default ACL",
                    directory.display()
                )));
            } else if rustix::fs::statvfs(directory)
                .is_ok_and(|it| it.f_blocks > 0 && it.f_bavail * it.f_frsize < written)
            {
                return Err(Dropped::by_chance(format!(
                    "{} may lack room",
                    directory.display()
                )));
            }
        }
        Ok(())
    }

    /// Whether an `observation` holds for a file that has its stamp.
    fn holds(&self, path: &Path, now: &Metadata, observation: &Observation) -> io::Result<bool> {
        let Observation {
            digest,
            opened,
            locked,
            ..
        } = *observation;
        let ctime = ctime(now);
        let may_be_mapped =
            ctime.seconds + MAPPED_SECONDS > self.began.seconds || path.starts_with(SHARED_MEMORY);
        let needs_quiet = now.is_file()
            && (opened == Access::Writing || opened == Access::Reading && may_be_mapped);
        let is_in_doubt = digest.is_some() || !now.is_dir() && ctime >= self.began;
        if is_in_doubt && (digest.is_none() || digest != Some(transaction::digest(path)?)) {
            return Ok(false);
        } else if !needs_quiet && locked == Access::None {
            return Ok(true);
        }
        let is_running = |it: io::Error| it.kind() == ErrorKind::ExecutableFileBusy;
        if opened == Access::Writing
            && File::options()
                .write(true)
                .open(path)
                .is_err_and(is_running)
        {
            return Ok(false);
        }
        let file = File::options()
            .read(true)
            .custom_flags(libc::O_NONBLOCK)
            .open(path)?;
        Ok(!(needs_quiet && sys::lease::has_writer(file.as_fd())
            || locked != Access::None && is_locked(&file, locked)))
    }

    fn take(&self, step: &Step) -> io::Result<()> {
        let inherited = |index: &usize| self.inheritance.files().nth(*index).map(|(_, file)| file);
        let fill = |mut file: File| {
            let bytes = io::copy(&mut self.stream.take(step.bytes()), &mut file)?;
            matches!(step, Step::Rewrite(..))
                .then(|| file.set_len(bytes))
                .transpose()?;
            self.transaction
                .is_synced
                .then(|| file.sync_all())
                .transpose()
                .map(drop)
        };
        match step {
            Step::Directory(path, mode) => DirBuilder::new().mode(*mode).create(path),
            Step::File(path, mode, _) => {
                let file = File::options()
                    .write(true)
                    .create_new(true)
                    .mode(*mode)
                    .open(path)?;
                fill(file).inspect_err(|_| _ = fs::remove_file(path))
            }
            Step::Symlink(path, target) => std::os::unix::fs::symlink(target, path),
            Step::Link(to, from) => fs::hard_link(from, to),
            Step::Move(to, from) => rename(from, to),
            Step::Replace(to, from) => fs::rename(from, to),
            Step::Remove(path) => remove(path.as_ref()),
            Step::Rewrite(path, _) => fill(File::options().write(true).open(path)?),
            Step::Mode(path, mode) => fs::set_permissions(path, Permissions::from_mode(*mode)),
            Step::Times(path, atime, mtime) => {
                let times = timestamps(Some(*atime), Some(*mtime));
                match rustix::fs::utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW) {
                    // It is another user's, and has got the present time by its write.
                    Err(rustix::io::Errno::PERM) => Ok(()),
                    set => Ok(set?),
                }
            }
            Step::Output(index, bytes) => {
                let file = index
                    .as_ref()
                    .map_or(self.inheritance.terminal(), inherited);
                let mut file = io::BufWriter::with_capacity(
                    1 << 16,
                    Patient(file.ok_or(ErrorKind::InvalidData)?),
                );
                io::copy(&mut self.stream.take(*bytes), &mut file).and_then(|_| file.flush())
            }
            Step::Seek(index, bytes) => inherited(index)
                .ok_or(ErrorKind::InvalidData)?
                .seek(SeekFrom::Current(*bytes))
                .map(drop),
        }?;
        let named = match step {
            Step::Replace(path, _) | Step::Remove(path) => Some(Path::new(path)),
            _ => step.new_name(),
        };
        let directory = named
            .and_then(Path::parent)
            .filter(|_| self.transaction.is_synced);
        directory.map_or(Ok(()), |directory| File::open(directory)?.sync_all())
    }
}

/// Renames a file, unless the new name is taken.
fn rename(from: &OsString, to: &OsString) -> io::Result<()> {
    match sys::files::rename(from.as_ref(), to.as_ref(), libc::RENAME_NOREPLACE) {
        // NFS lacks the flag.
        Err(error)
            if error.kind() == ErrorKind::InvalidInput && fs::symlink_metadata(to).is_err() =>
        {
            fs::rename(from, to)
        }
        renamed => renamed,
    }
}

fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == ErrorKind::IsADirectory => fs::remove_dir(path),
        removed => removed,
    }
}

/// A file whose writes wait, whatever its flags are.
struct Patient<'a>(&'a File);

impl Write for Patient<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        loop {
            match self.0.write(bytes) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                written => return written,
            }
            threads::poll([Some((self.0.as_fd(), PollFlags::POLLOUT))], None);
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
