//! The broker: the one process of a confined job that is outside of its domains.
//!
//! It starts the runtimes on this machine, since Landlock would forbid their mounts, and removes the job's own directories when
//! the home proxy has ended in any way.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};
use protocol::messages::supervisor_setup::RuntimeSetup;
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

/// Serves the home proxy at the other end of `socket`, and then removes these `directories`.
pub fn serve(socket: &UnixStream, programs: &Path, directories: &[PathBuf]) {
    keep_while(directories, || start_runtimes(socket, programs));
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

fn start_runtimes(socket: &UnixStream, programs: &Path) {
    for line in BufReader::new(socket).lines().map_while(Result::ok) {
        let started = serde_json::from_str(&line)
            .map_err(anyhow::Error::from)
            .and_then(|setup| node::supervisor_process::start(programs, &setup));
        // Both fail if the home proxy has ended.
        let _ = match started {
            Ok((mut child, log)) => {
                let sent = fdpass::send(
                    socket.as_fd(),
                    &child.id().to_ne_bytes(),
                    &Vec::from_iter(log.as_ref().map(AsFd::as_fd)),
                );
                sys::thread::spawn("reaper", sys::thread::SMALL_STACK_BYTES, move || {
                    _ = child.wait()
                })
                .and(sent)
            }
            Err(error) => fdpass::send(socket.as_fd(), format!("{error:#}").as_bytes(), &[]),
        };
    }
}

/// Has the broker behind `socket` start a runtime. Returns its pid and its standard error.
///
/// # Errors
/// The broker's.
pub fn start_runtime(mut socket: &UnixStream, setup: &RuntimeSetup) -> anyhow::Result<(u32, File)> {
    socket.write_all(format!("{}\n", serde_json::to_string(setup)?).as_bytes())?;
    let mut said = [0; 1024];
    let (bytes, mut log) = fdpass::receive(socket.as_fd(), &mut said)?;
    match (said.first_chunk(), log.pop()) {
        (Some(pid), Some(log)) => Ok((u32::from_ne_bytes(*pid), log.into())),
        _ => bail!(
            "start a runtime: {}",
            String::from_utf8_lossy(&said[..bytes])
        ),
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
