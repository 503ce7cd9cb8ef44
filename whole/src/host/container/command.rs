//! Becoming a job's command, with all that mosexec has inherited.

use std::ffi::{CString, OsString};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::{OsStrExt, OsStringExt};

use nix::sys::stat::{Mode, umask};
use sys::limits::{self, Limit};
use sys::{process, signal_sets};

use super::fetch::{self, Saved};
use crate::shared::job::{FAILED, NOT_FOUND, Spec, Work};
use crate::shared::workers::add_workers;

/// Tells a whole job the name of its host.
const HOST_VARIABLE: &str = "HOMENODE_HOST";
/// As of env(1).
const CANNOT_EXECUTE: i32 = 126;

/// Executes the command with these open `files`. Returns an exit code if that fails, or if the job is about `saved` changes.
pub(crate) fn execute(mut spec: Spec, files: Vec<OwnedFd>, saved: &Saved) -> i32 {
    if spec.work.is_about_saved() {
        // Higher numbers may be those of the saved changes.
        let is_standard = |number: &i32| *number <= libc::STDERR_FILENO;
        (spec.files.iter_mut()).for_each(|file| file.numbers.retain(is_standard));
    } else {
        fetch::clean_up(saved);
    }
    if let Some(number) = spec.jobs {
        add_workers(
            &mut spec.environment,
            number.unwrap_or_else(node::resources::cpus::workers),
        );
    }
    if matches!(spec.work, Work::Command | Work::Detach) {
        spec.environment.retain(|(name, _)| name != HOST_VARIABLE);
        spec.environment
            .push((HOST_VARIABLE.into(), spec.host.clone().into()));
    }
    let entry = |(name, value): &(OsString, OsString)| {
        CString::new([name.as_bytes(), b"=", value.as_bytes()].concat()).ok()
    };
    sys::exec::set_environment(spec.environment.iter().filter_map(entry).collect());
    if let Err(error) = place(&spec, files) {
        sys::say!("mosexec: give the command its descriptors: {error}");
        return FAILED;
    }
    if let Some(Err(error)) = spec.is_confined.then(sys::privileges::drop_all) {
        sys::say!("mosexec: drop the capabilities of the command: {error}");
        return FAILED;
    }
    umask(Mode::from_bits_truncate(spec.umask));
    for (resource, (soft, hard)) in (0..limits::KINDS).zip(spec.limits.iter().copied()) {
        // As under ssh, this machine's hard limits hold, too.
        let hard = limits::get(0, resource).map_or(hard, |own| own.hard.min(hard));
        let _ = limits::set(
            0,
            resource,
            Limit {
                soft: soft.min(hard),
                hard,
            },
        );
    }
    // The same for its priority.
    let _ = sys::priority::lower(spec.nice.clamp(0, 19) as u8);
    signal_sets::ignore(spec.ignored);
    signal_sets::block(spec.blocked);
    if spec.work.is_about_saved() {
        return fetch::run(saved, &spec.host, spec.work == Work::Fetch);
    } else if spec.work == Work::Keeper {
        return super::keeping::run();
    }
    let command = Vec::from_iter(
        std::mem::take(&mut spec.command)
            .into_iter()
            .filter_map(|word| CString::new(word.into_vec()).ok()),
    );
    let error = match &spec.task {
        Some(terms) => sys::exec::replace_by(&terms.file, &command),
        None => sys::exec::replace(&command),
    };
    let errno = nix::errno::Errno::from_raw(error.raw_os_error().unwrap_or(libc::EINVAL));
    sys::say!(
        "mosexec: {}: {}",
        command
            .first()
            .map_or("".into(), |name| name.to_string_lossy()),
        errno.desc()
    );
    if errno == nix::errno::Errno::ENOENT {
        NOT_FOUND
    } else {
        CANNOT_EXECUTE
    }
}

/// Gives each file its numbers. All other descriptors are closed by the exec.
fn place(spec: &Spec, files: Vec<OwnedFd>) -> io::Result<()> {
    limits::raise(0, limits::RLIMIT_NOFILE, limits::UNLIMITED)?;
    let is_wanted = |fd: &OwnedFd| {
        spec.files
            .iter()
            .any(|file| file.numbers.contains(&std::os::fd::AsRawFd::as_raw_fd(fd)))
    };
    let mut aside = Vec::new();
    for mut file in files {
        while is_wanted(&file) {
            let copy = file.try_clone()?;
            // Its number stays taken until it gets its own file.
            std::mem::forget(std::mem::replace(&mut file, copy));
        }
        aside.push(file);
    }
    process::close_all_on_exec()?;
    for (inherited, file) in spec.files.iter().zip(&aside) {
        inherited
            .numbers
            .iter()
            .try_for_each(|number| process::place(file.as_fd(), *number))?;
    }
    Ok(())
}
