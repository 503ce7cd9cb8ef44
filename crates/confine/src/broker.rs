//! The broker: the one process of a confined job that is outside of its domains.
//!
//! It starts the runtimes on this machine, since Landlock would forbid their mounts, and the keepers of tasks. It
//! removes the job's own directories when the home proxy has ended in any way.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};
use node::api::job_setup::Confined;
use node::api::task::Keeper;
use protocol::messages::supervisor_setup::RuntimeSetup;
use serde::{Deserialize, Serialize};
use sys::fdpass;

use crate::caller::link_to;

const PREFIX: &str = "homenode-job-";
/// Time in which a broker locks a new directory.
const LOCKED_WITHIN: Duration = Duration::from_secs(60);
/// Most levels of directories whose modes are mended for their removal.
const DEPTH_MAX: u32 = 100;

/// Makes a directory for one job in `parent`. Returns its canonical path.
///
/// # Errors
/// `parent` cannot be written.
pub fn make_directory(parent: &Path) -> anyhow::Result<PathBuf> {
    let private = PermissionsExt::from_mode(0o700);
    let made = fs::canonicalize(parent).and_then(|parent| {
        tempfile::Builder::new()
            .prefix(PREFIX)
            .permissions(private)
            .tempdir_in(parent)
    });
    Ok(made
        .with_context(|| {
            format!(
                "make the job's own directory in {}; TMPDIR names another",
                parent.display()
            )
        })?
        .keep())
}

/// A process that the home proxy needs outside.
#[derive(Serialize, Deserialize)]
pub enum Wanted {
    /// It comes with its standard error.
    Runtime(Box<RuntimeSetup>),
    /// It comes with its standard streams.
    Keeper(Box<Keeper>),
}

/// Serves the home proxy of a `job` at the other end of `socket`, and then removes these `directories`.
pub fn serve(socket: &UnixStream, programs: &Path, job: &Confined, directories: &[PathBuf]) {
    keep_while(directories, || start_each(socket, programs, job));
}

/// Keeps a job's own `directories` while `work` runs, and then removes them.
pub fn keep_while(directories: &[PathBuf], work: impl FnOnce()) {
    let _locks = Vec::from_iter(directories.iter().filter_map(|path| locked(path)));
    work();
    for directory in directories {
        remove(directory);
        directory.parent().into_iter().for_each(remove_abandoned);
    }
}

fn start_each(socket: &UnixStream, programs: &Path, job: &Confined) {
    let start = |line: &str| match serde_json::from_str(line)? {
        Wanted::Runtime(setup) => {
            let (child, log) = node::supervisor_process::start(programs, &setup)?;
            anyhow::Ok((child, Vec::from_iter(log.map(OwnedFd::from))))
        }
        Wanted::Keeper(mut keeper) => {
            // No later job has this one's directories.
            (keeper.confined, keeper.linger) = (Some(job.clone()), Duration::ZERO);
            Ok(keeper.start(programs)?)
        }
    };
    for line in BufReader::new(socket).lines().map_while(Result::ok) {
        // Both fail if the home proxy has ended.
        let _ = match start(&line) {
            Ok((mut child, files)) => {
                let files = Vec::from_iter(files.iter().map(AsFd::as_fd));
                let sent = fdpass::send(socket.as_fd(), &child.id().to_ne_bytes(), &files);
                sys::thread::spawn("reaper", sys::thread::SMALL_STACK_BYTES, move || {
                    _ = child.wait()
                })
                .and(sent)
            }
            Err(error) => fdpass::send(socket.as_fd(), format!("{error:#}").as_bytes(), &[]),
        };
    }
}

/// Has the broker behind `socket` start a process. Returns its pid and its streams.
///
/// # Errors
/// The broker's.
pub fn start(mut socket: &UnixStream, wanted: &Wanted) -> anyhow::Result<(u32, Vec<OwnedFd>)> {
    socket.write_all(format!("{}\n", serde_json::to_string(wanted)?).as_bytes())?;
    let mut said = [0; 1024];
    let (bytes, files) = fdpass::receive(socket.as_fd(), &mut said)?;
    match said.first_chunk().filter(|_| !files.is_empty()) {
        Some(pid) => Ok((u32::from_ne_bytes(*pid), files)),
        None => bail!("{}", String::from_utf8_lossy(&said[..bytes])),
    }
}

fn locked(directory: &Path) -> Option<File> {
    File::open(directory)
        .ok()
        .filter(|file| file.try_lock().is_ok())
}

/// Removes the directories of this user's jobs whose broker was killed.
fn remove_abandoned(parent: &Path) {
    let is_old_and_ours = |meta: fs::Metadata| {
        let is_old = meta
            .modified()
            .is_ok_and(|at| at.elapsed().is_ok_and(|age| age > LOCKED_WITHIN));
        is_old && meta.is_dir() && meta.uid() == sys::process::ids().uid
    };
    for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
        let is_named = entry
            .file_name()
            .as_encoded_bytes()
            .starts_with(PREFIX.as_bytes());
        if is_named
            && entry.metadata().is_ok_and(is_old_and_ours)
            && locked(&entry.path()).is_some()
        {
            remove(&entry.path());
        }
    }
}

/// Removes a tree as far as it can, also where the job has taken the rights for that away.
fn remove(directory: &Path) {
    if fs::remove_dir_all(directory).is_err() {
        open_up(directory, 0);
        let _ = fs::remove_dir_all(directory);
    }
}

/// Follows no link: a process of the job may still be there.
fn open_up(directory: &Path, depth: u32) -> Option<()> {
    let flags = libc::O_PATH | libc::O_DIRECTORY | libc::O_NOFOLLOW;
    let open = File::options()
        .read(true)
        .custom_flags(flags)
        .open(directory)
        .ok()
        .filter(|_| depth < DEPTH_MAX)?;
    fs::set_permissions(link_to(&open), PermissionsExt::from_mode(0o700)).ok()?;
    fs::read_dir(link_to(&open))
        .ok()?
        .flatten()
        .for_each(|entry| _ = open_up(&entry.path(), depth + 1));
    Some(())
}
