//! Finding a program and becoming it: `execvp(3)`, `access(2)`.
#![allow(unsafe_code, reason = "raw execvp and access")]

use std::ffi::{CString, OsStr};
use std::io;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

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

fn execvp(command: &[CString]) -> io::Error {
    let mut pointers: Vec<*const libc::c_char> = command.iter().map(|arg| arg.as_ptr()).collect();
    pointers.push(std::ptr::null());
    // SAFETY: a null-terminated array of valid C strings.
    unsafe { libc::execvp(pointers[0], pointers.as_ptr()) };
    io::Error::last_os_error()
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
    CString::new(program.as_os_str().as_bytes()).is_ok_and(|path| {
        // SAFETY: a valid C string.
        unsafe { libc::access(path.as_ptr(), libc::X_OK) == 0 }
    })
}
