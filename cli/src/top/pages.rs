//! Pages about one process, each with one subject. They are read from `/proc` at home, which has the
//! program's command line, environment, files and locks wherever its code runs.

use std::fs::{self, File};
use std::io::Read;

use anyhow::Context;
use daemon::processes::sample::DAEMON_TIMEOUT;
use node::api::job::Client;
use sys::proc_text::fdinfo::{FdInfo, Lock};

/// Most bytes of a text that is shown.
const TEXT_MAX: u64 = 1 << 20;
/// Most open files of a process that are shown.
const FILES_MAX: usize = 4096;

/// Subject of a page.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Page {
    Command,
    Environment,
    Files,
    Locks,
    Calls,
}

impl Page {
    pub(super) fn title(self) -> &'static str {
        match self {
            Page::Command => "Command line",
            Page::Environment => "Environment",
            Page::Files => "Open files",
            Page::Locks => "Locks of files",
            Page::Calls => "Forwarded system calls",
        }
    }

    /// Returns the lines of this page about process `pid`.
    ///
    /// # Errors
    /// The process is another user's, or has ended.
    pub(super) fn lines(self, pid: i32) -> anyhow::Result<Vec<String>> {
        match self {
            Page::Command => command(pid),
            Page::Environment => Ok(words(&text(pid, "environ")?)),
            Page::Files => {
                let files = open_files(pid)?.into_iter();
                Ok(files.map(|(fd, name)| format!("{fd:>4} {name}")).collect())
            }
            Page::Locks => locks(pid),
            Page::Calls => calls(pid),
        }
    }
}

/// Returns the beginning of a file about process `pid`.
fn text(pid: i32, name: &str) -> anyhow::Result<Vec<u8>> {
    let path = format!("/proc/{pid}/{name}");
    let mut bytes = Vec::new();
    File::open(&path)
        .and_then(|file| file.take(TEXT_MAX).read_to_end(&mut bytes))
        .with_context(|| format!("read {path}"))?;
    Ok(bytes)
}

/// Splits a list of arguments or variables, each of which ends with a zero byte.
fn words(bytes: &[u8]) -> Vec<String> {
    let bytes = bytes.strip_suffix(&[0]).unwrap_or(bytes);
    if bytes.is_empty() {
        return Vec::new();
    }
    let words = bytes.split(|byte| *byte == 0);
    words
        .map(|word| String::from_utf8_lossy(word).into_owned())
        .collect()
}

fn command(pid: i32) -> anyhow::Result<Vec<String>> {
    let arguments = words(&text(pid, "cmdline")?).join(" ");
    let name = text(pid, "comm")?;
    let link = |name: &str| match fs::read_link(format!("/proc/{pid}/{name}")) {
        Ok(path) => path.to_string_lossy().into_owned(),
        Err(error) => format!("? ({error})"),
    };
    Ok(vec![
        arguments,
        String::new(),
        format!("program    {}", link("exe")),
        format!(
            "name       {}",
            String::from_utf8_lossy(name.trim_ascii_end())
        ),
        format!("directory  {}", link("cwd")),
    ])
}

/// Open files of a process by descriptor.
///
/// # Errors
/// The process is another user's, or has ended.
pub(super) fn open_files(pid: i32) -> anyhow::Result<Vec<(u32, String)>> {
    let directory = format!("/proc/{pid}/fd");
    let entries = fs::read_dir(&directory).with_context(|| format!("read {directory}"))?;
    let file = |entry: fs::DirEntry| {
        let number = entry.file_name().to_str()?.parse::<u32>().ok()?;
        let file = fs::read_link(entry.path()).ok()?;
        Some((number, file.to_string_lossy().into_owned()))
    };
    let mut files: Vec<_> = entries.flatten().filter_map(file).take(FILES_MAX).collect();
    files.sort_unstable();
    Ok(files)
}

fn locks(pid: i32) -> anyhow::Result<Vec<String>> {
    let mut lines = Vec::new();
    for (fd, name) in open_files(pid)? {
        // Fails if the file has just been closed.
        let info = FdInfo::of(pid, fd.cast_signed()).unwrap_or_default();
        let found = info.locks().map(lock);
        lines.extend(found.map(|lock| format!("{fd:>4} {lock}  {name}")));
    }
    Ok(lines)
}

/// Returns kind, mode and range of a lock.
fn lock(lock: Lock<'_>) -> String {
    let range = match (lock.first, lock.last) {
        (0, None) => "whole file".to_owned(),
        (from, None) => format!("from byte {from}"),
        (from, Some(to)) => format!("bytes {from} to {to}"),
    };
    format!("{:<6} {:<5} {range}", lock.kind, lock.mode)
}

fn calls(pid: i32) -> anyhow::Result<Vec<String>> {
    let client = Client::of_process(pid)?.within(DAEMON_TIMEOUT);
    let calls = client.describe(pid)?.calls.into_iter();
    Ok(calls
        .map(|(name, count)| format!("{count:>12} {name}"))
        .collect())
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn pages_show_what_the_process_has() {
        let directory = std::env::temp_dir().canonicalize().unwrap();
        let file = directory.join(format!("mostop-locked-{}", std::process::id()));
        let script = "exec 7>\"$0\"; flock 7; echo; exec sleep 60";
        let mut command = Command::new("sh");
        command
            .args(["-c", script])
            .arg(&file)
            .current_dir(&directory);
        command
            .env("GREETING", "good day\nto you")
            .stdout(std::process::Stdio::piped());
        let mut child = command.spawn().unwrap();
        let pid = child.id().cast_signed();
        // It has the lock when it has written a line.
        child.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
        // Not its name: the kernel changes that before the new program has its arguments.
        while !fs::read(format!("/proc/{pid}/cmdline"))
            .unwrap()
            .starts_with(b"sleep")
        {
            std::thread::yield_now();
        }
        let lines = |page: Page| page.lines(pid).unwrap();
        let name = file.display().to_string();
        let shown = [Page::Command, Page::Environment, Page::Files, Page::Locks].map(lines);
        child.kill().unwrap();
        child.wait().unwrap();
        fs::remove_file(file).unwrap();
        assert_eq!(shown[0][0], "sleep 60");
        assert_eq!(shown[0][4], format!("directory  {}", directory.display()));
        assert!(
            shown[1]
                .iter()
                .any(|line| line == "GREETING=good day\nto you")
        );
        assert!(shown[2].iter().any(|line| *line == format!("   7 {name}")));
        assert_eq!(shown[3], [format!("   7 FLOCK  WRITE whole file  {name}")]);
        assert!(Page::Locks.lines(pid).is_err(), "it has ended");
    }

    #[test]
    fn locks_are_read_as_the_kernel_writes_them() {
        let lock = |line: &str| FdInfo(line.into()).locks().next().map(lock);
        let line = "lock:\t1: POSIX  ADVISORY  READ  4711 08:01:42 7 19";
        assert_eq!(lock(line).as_deref(), Some("POSIX  READ  bytes 7 to 19"));
        assert_eq!(lock("lock:\t1: POSIX"), None);
        assert_eq!(lock("pos:\t0"), None);
    }
}
