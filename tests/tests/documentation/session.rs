//! Shells in which the commands of a page run.

use std::collections::BTreeMap;
use std::fs::Permissions;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::time::{Duration, Instant};

use homenode_tests::{CleanEnvironment, PATH, PATIENCE, mosexec};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use tempfile::TempDir;
use testbed::cluster::{Cluster, Node};
use testbed::hardware::CORES;

use super::pages;

/// Begins the line with which the shell ends the output of a command.
const END: char = '\u{1e}';
/// Commands that change nothing, or nothing twice: they run again until they print what the page shows, because
/// nodes hear of each other, and jobs start, in their own time.
const REPEATABLE: &[&str] = &["mosctl nodes", "mosctl events", "mosps", "migrate"];

/// Runs the commands of one page, in one directory.
pub(crate) struct Session {
    shells: BTreeMap<Option<String>, Shell>,
    /// All that was printed.
    printed: String,
    /// Nodes whose daemons the commands have started.
    cluster: Cluster,
    directory: TempDir,
    home: TempDir,
    /// Whether its commands write the user's configuration.
    pub(crate) sets_up: bool,
}

struct Shell {
    bash: Child,
    input: ChildStdin,
    lines: Receiver<String>,
}

impl Session {
    pub(crate) fn new() -> Session {
        let directory = TempDir::with_prefix("homenode-documentation-").expect("a directory");
        // Files that the examples compile and run.
        let write = |name, text| std::fs::write(directory.path().join(name), text);
        write("Makefile", "all:\n\t@echo made\n").expect("a file of our own");
        let pool = "import multiprocessing\nif __name__ == '__main__': print(multiprocessing.Pool().map(abs, [-1]))\n";
        write("pool.py", pool).expect("a file of our own");
        write("compute", "#!/bin/sh\nexec sleep 600\n").expect("a file of our own");
        let runnable = Permissions::from_mode(0o755);
        std::fs::set_permissions(directory.path().join("compute"), runnable).expect("the same");
        Session {
            shells: BTreeMap::new(),
            printed: String::new(),
            cluster: Cluster::empty(),
            directory,
            home: TempDir::with_prefix("homenode-home-").expect("a directory"),
            sets_up: false,
        }
    }

    /// Runs a command, and checks that it succeeds and prints what the page shows.
    pub(crate) fn run(&mut self, command: &pages::Command) {
        let line = self.complete(&command.line);
        let deadline = Instant::now() + PATIENCE;
        loop {
            let (status, printed) = self.shell(command.node.as_deref()).run(&line);
            self.printed.push_str(&printed);
            // Root sees the jobs of all users, so of other tests, too.
            let is_alike = match line.starts_with("mosps") {
                true => has_lines_alike,
                false => is_alike,
            };
            let is_right = (command.output.as_ref()).is_none_or(|shown| is_alike(shown, &printed));
            if status == 0 && is_right {
                return;
            }
            let is_repeatable = REPEATABLE.iter().any(|start| line.starts_with(start));
            assert!(
                is_repeatable && Instant::now() < deadline,
                "`{line}` ends with {status} and prints:\n{printed}\nThe page shows:\n{}",
                command.output.as_deref().unwrap_or("no output")
            );
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    /// A command with `…` in it stands for the line that was printed with the same first two words: an invitation.
    fn complete(&self, line: &str) -> String {
        if !line.contains('…') {
            return line.to_owned();
        }
        let start: Vec<&str> = line.split_whitespace().take(2).collect();
        let mut lines = self.printed.lines().rev();
        let found = lines.find(|printed| printed.starts_with(&start.join(" ")));
        found.expect("a line that was printed before").to_owned()
    }

    fn shell(&mut self, node: Option<&str>) -> &mut Shell {
        let key = node.map(str::to_owned);
        if !self.shells.contains_key(&key) {
            let node = node.map(|name| {
                let number = self.shells.keys().flatten().count() as u8 + 1;
                let web = format!("web = \"{}:9747\"", self.cluster.address(number));
                &*self.cluster.prepare_named(name, &web)
            });
            let shell = Shell::start(self.directory.path(), self.home.path(), node, self.sets_up);
            self.shells.insert(key.clone(), shell);
        }
        self.shells.get_mut(&key).expect("it was just started")
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        for node in self.shells.keys().flatten() {
            // The node may have no daemon, or be no member any more.
            let _ = self.cluster.named(node).mosctl(&["stop"]);
        }
    }
}

impl Shell {
    fn start(directory: &Path, home: &Path, node: Option<&Node>, sets_up: bool) -> Shell {
        let programs = mosexec();
        let programs = programs.parent().expect("a directory").display();
        let mut bash = Command::new("env");
        // Root's configuration is the machine's. The host of such a page is a large server.
        let user = ["unshare", "--map-user=1", "--map-group=1"];
        let cores = if sets_up {
            format!("{CORES}=16")
        } else {
            String::new()
        };
        bash.args(user.iter().filter(|_| sets_up))
            .args(["/bin/bash", "--noprofile", "--norc"])
            .clean_env()
            .env("PATH", format!("{programs}:{PATH}"))
            .env("HOME", home)
            // Without a node there is no daemon: certainly not one that serves this machine.
            .env("HOMENODE_SOCKET", directory.join("no-daemon"))
            // Every host is this machine.
            .env(
                "HOMENODE_SSH",
                format!(r#"sh -c 'shift $(($# - 1)); {cores} exec "$@"' ssh"#),
            )
            .current_dir(directory)
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        if let Some(node) = node {
            bash.env("HOMENODE_SOCKET", node.directory().join("socket"))
                .env("CONFIG", node.directory().join("mosd.toml"));
        }
        let mut bash = bash.spawn().expect("bash");
        let output = BufReader::new(bash.stdout.take().expect("a pipe"));
        let input = bash.stdin.take().expect("a pipe");
        let (send, lines) = mpsc::channel();
        std::thread::spawn(move || {
            let lines = output.lines().map_while(Result::ok);
            // Fails when the session is over.
            lines
                .map(|line| send.send(line))
                .take_while(Result::is_ok)
                .count()
        });
        let mut shell = Shell { bash, input, lines };
        if node.is_some() {
            let _ = shell.run(r#"mosctl() { command mosctl --config "$CONFIG" "$@"; }"#);
        }
        shell
    }

    /// Status and output of a command.
    fn run(&mut self, line: &str) -> (i32, String) {
        // The braces make no process, so `$!` stays that of the command. The end begins a line of its own, whatever
        // was printed before.
        let script = format!("{{ {line}\n}} 2>&1 < /dev/null; printf '\\n{END}%s\\n' $?\n");
        self.input.write_all(script.as_bytes()).expect("a shell");
        let deadline = Instant::now() + PATIENCE;
        let mut printed = String::new();
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            let next = self.lines.recv_timeout(left);
            let next = next.unwrap_or_else(|_| panic!("`{line}` does not end: {printed}"));
            if let Some(status) = next.strip_prefix(END) {
                return (status.parse().expect("a status"), printed);
            }
            printed.push_str(&next);
            printed.push('\n');
        }
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        // With the jobs that it has started.
        let _ = killpg(Pid::from_raw(self.bash.id() as i32), Signal::SIGKILL);
        let _ = self.bash.wait();
    }
}

/// Whether a command has printed what the page shows: the same words, where numbers may differ, a word with `…` in it
/// is any word, and `…` alone is any number of words.
fn is_alike(shown: &str, printed: &str) -> bool {
    let shown: Vec<&str> = shown.split_whitespace().collect();
    let printed: Vec<&str> = printed.split_whitespace().collect();
    are_alike(&shown, &printed)
}

/// Whether each line that the page shows is among the printed ones.
fn has_lines_alike(shown: &str, printed: &str) -> bool {
    let is_printed = |shown| printed.lines().any(|line| is_alike(shown, line));
    shown.lines().all(is_printed)
}

fn are_alike(shown: &[&str], printed: &[&str]) -> bool {
    match (shown, printed) {
        ([], _) => printed.is_empty(),
        (["…", rest @ ..], _) => (0..=printed.len()).any(|at| are_alike(rest, &printed[at..])),
        ([first, rest @ ..], [word, others @ ..]) => {
            (first.contains('…') || without_numbers(first) == without_numbers(word))
                && are_alike(rest, others)
        }
        (_, []) => false,
    }
}

/// Numbers, times and addresses become 0.
fn without_numbers(word: &str) -> String {
    let mut text = String::new();
    for c in word.chars() {
        match c {
            '0'..='9' if text.ends_with('0') => {}
            '0'..='9' => text.push('0'),
            '.' | ':' if text.ends_with('0') => {}
            _ => text.push(c),
        }
    }
    text
}

#[test]
fn numbers_may_differ() {
    let shown = "beta has joined; the cluster has 2 nodes at 10.0.0.1:7746. …";
    assert!(is_alike(
        shown,
        "beta has joined; the cluster has 31 nodes at 127.1.2.3:7746."
    ));
    assert!(is_alike(
        shown,
        "beta has joined; the cluster has 2 nodes at 1:7. So be it."
    ));
    assert!(!is_alike(
        shown,
        "alpha has joined; the cluster has 2 nodes at 1:7."
    ));
}
