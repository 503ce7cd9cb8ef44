//! Finding a program and becoming it: `execvp(3)`, `access(2)`.
#![allow(unsafe_code, reason = "the environment is changed")]

use std::ffi::{CString, OsStr};
use std::io;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

use nix::unistd::{self, AccessFlags};

use crate::process;

/// Sets environment variables, which the next program gets.
///
/// # Panics
/// If the process has other threads: they may be reading them.
pub fn set_variables(variables: &[(&str, impl AsRef<std::ffi::OsStr>)]) {
    if !variables.is_empty() {
        process::assert_alone();
    }
    for (name, value) in variables {
        // SAFETY: there is no other thread.
        unsafe { std::env::set_var(name, value) };
    }
}

/// Replaces the whole environment, which the next program gets, by these entries of the form `NAME=VALUE`.
///
/// # Panics
/// As [`set_variables`].
pub fn set_environment(entries: Vec<CString>) {
    unsafe extern "C" {
        static mut environ: *mut *mut libc::c_char;
    }
    process::assert_alone();
    let pointers = entries
        .into_iter()
        .map(CString::into_raw)
        .chain([std::ptr::null_mut()]);
    // SAFETY: there is no other thread, the list ends with NULL, and neither it nor its strings are ever freed.
    unsafe { environ = Vec::from_iter(pointers).leak().as_mut_ptr() };
}

/// Replaces the program, as execvp(3): searches `PATH` for names without a
/// slash, hands scripts without `#!` to the shell. Returns only on failure.
pub fn replace(command: &[CString]) -> io::Error {
    let error = execvp(command);
    // musl's execvp(3) leaves such scripts to its caller.
    if error.raw_os_error() == Some(libc::ENOEXEC)
        && let Some((name, arguments)) = command.split_first()
        && let Some(script) = find(OsStr::from_bytes(name.as_bytes()))
        && let Ok(script) = CString::new(script.into_os_string().into_vec())
    {
        let mut by_shell = vec![c"/bin/sh".to_owned(), script];
        by_shell.extend_from_slice(arguments);
        return execvp(&by_shell);
    }
    error
}

/// Replaces the program by exactly this `file`. Returns only on failure.
pub fn replace_by(file: &OsStr, arguments: &[CString]) -> io::Error {
    let Ok(file) = CString::new(file.as_bytes()) else {
        return io::ErrorKind::InvalidInput.into();
    };
    let Err(errno) = unistd::execv(&file, arguments);
    errno.into()
}

fn execvp(command: &[CString]) -> io::Error {
    let Some(name) = command.first() else {
        return io::ErrorKind::InvalidInput.into();
    };
    let Err(errno) = unistd::execvp(name, command);
    errno.into()
}

/// The file that execvp(3) executes for a command of this name. `None`: `PATH` leads to none.
pub fn find(name: &OsStr) -> Option<PathBuf> {
    if name.as_bytes().contains(&b'/') {
        return Some(name.into());
    }
    let path = std::env::var_os("PATH")?;
    let mut files = std::env::split_paths(&path).map(|directory| directory.join(name));
    files.find(|file| file.is_file() && is_permitted(file))
}

/// Whether `program` is there and may be executed, access(2).
pub fn is_permitted(program: &Path) -> bool {
    unistd::access(program, AccessFlags::X_OK).is_ok()
}
