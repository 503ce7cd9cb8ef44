//! Where Homenode's programs and other tools are, and how they are run.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

/// The `PATH` of every run, and where the tests look for tools: Debian's own, so that no shim of a
/// developer's machine gets in between.
pub const PATH: &str = "/usr/local/bin:/usr/bin:/bin:/usr/local/sbin:/usr/sbin:/sbin";

/// A variable by which mosexec logs no waits. What a test reads would otherwise depend on its machine's speed.
pub const UNTIMED: &str = "HOMENODE_TEST_UNTIMED";

/// The environment in which tests run commands.
pub trait CleanEnvironment {
    /// Leaves only [`PATH`], [`UNTIMED`], and what the test's runner has said about recordings and delays.
    fn clean_env(&mut self) -> &mut Self;
}

impl CleanEnvironment for Command {
    fn clean_env(&mut self) -> &mut Self {
        let kept = [recorder::DIRECTORY, recorder::schedule::DELAYS];
        let kept = kept.map(|name| Some((name, std::env::var_os(name)?)));
        let cleared = self.env_clear().env("PATH", PATH).env(UNTIMED, "1");
        cleared.envs(kept.into_iter().flatten())
    }
}

/// Where this tool is, if it is installed.
#[must_use]
pub fn tool(name: &str) -> Option<PathBuf> {
    PATH.split(':')
        .map(|dir| Path::new(dir).join(name))
        .find(|file| file.is_file())
}

/// The `mosexec` under test: in `$HOMENODE_BIN_DIR`, else beside the test programs, else in the
/// release or debug directory of the same target directory.
///
/// # Panics
/// If there is none; with what to do.
#[must_use]
pub fn mosexec() -> PathBuf {
    let mut looked_in = Vec::new();
    if let Some(dir) = std::env::var_os("HOMENODE_BIN_DIR") {
        looked_in.push(PathBuf::from(dir));
    } else {
        let profile = target_profile_dir();
        let target = profile.join("..");
        looked_in.extend([profile, target.join("release"), target.join("debug")]);
    }
    looked_in.iter().map(|dir| dir.join("mosexec")).find(|file| file.is_file()).unwrap_or_else(|| {
        panic!("no mosexec in {looked_in:?}: build it with `cargo build --release`, or set HOMENODE_BIN_DIR")
    })
}

/// `target/debug` or `target/release`, from where this test program lies (`…/deps/NAME`).
pub fn target_profile_dir() -> PathBuf {
    let program = std::env::current_exe().expect("a program knows its own path");
    let dir = program.parent().expect("a program lies in a directory");
    if dir.ends_with("deps") {
        dir.join("..")
    } else {
        dir.to_path_buf()
    }
}

/// Runs a command to its end, and returns its standard output.
///
/// # Errors
/// The command cannot be started, or fails.
pub fn output(command: &mut Command) -> Result<String> {
    outputs(command).map(|[standard, _]| standard)
}

/// As [`output`], and returns the standard error, too.
///
/// # Errors
/// Those of [`output`].
pub fn outputs(command: &mut Command) -> Result<[String; 2]> {
    let done = command.stdin(Stdio::null()).output();
    let done = done.with_context(|| format!("start {command:?}"))?;
    let texts =
        [done.stdout, done.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    ensure!(
        done.status.success(),
        "{command:?}: {}: {}",
        done.status,
        texts[1]
    );
    Ok(texts)
}
