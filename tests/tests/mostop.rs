//! `mostop` on a terminal.

use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::time::{Duration, Instant};

use homenode_tests::PATIENCE;
use homenode_tests::mosexec;
use nix::fcntl::{FcntlArg, FdFlag, fcntl};
use nix::pty::{OpenptyResult, Winsize, openpty};
use nix::sys::signal::{Signal, kill};
use nix::sys::termios::{LocalFlags, tcgetattr};
use nix::unistd::Pid;
use testbed::cluster::{Cluster, wait_for};

/// Size of the terminal.
const LINES: usize = 30;
const COLUMNS: usize = 120;

/// The program, with the other end of its terminal.
struct Top {
    child: Child,
    keys: File,
    written: Receiver<Vec<u8>>,
    /// All that it has written.
    text: String,
}

/// Content of a terminal after this output; of control sequences only those for positions are
/// interpreted.
fn screen(text: &str) -> String {
    let mut lines = vec![vec![' '; COLUMNS]; LINES];
    let (mut line, mut column) = (0, 0);
    let mut rest = text.chars();
    while let Some(letter) = rest.next() {
        if letter != '\u{1b}' {
            if let Some(cell) = lines.get_mut(line).and_then(|line| line.get_mut(column)) {
                *cell = letter;
            }
            column += 1;
            continue;
        }
        let mut order = String::new();
        for letter in rest.by_ref() {
            order.push(letter);
            if letter.is_ascii_alphabetic() {
                break;
            }
        }
        // CUP, as xterm's: a place.
        let place = order
            .strip_prefix('[')
            .and_then(|order| order.strip_suffix('H'));
        let place = place.and_then(|place| place.split_once(';'));
        let place =
            place.and_then(|(line, column)| Some((line.parse().ok()?, column.parse().ok()?)));
        if let Some((to_line, to_column)) = place {
            (line, column) = (usize::max(to_line, 1) - 1, usize::max(to_column, 1) - 1);
        }
    }
    let lines = lines.iter().map(|line| line.iter().collect::<String>());
    lines.collect::<Vec<_>>().join("\n")
}

/// Starts the program on this end of a terminal, which is not its controlling one.
fn spawn(node: &Path, options: &[&str], slave: &OwnedFd) -> Child {
    let end = || Stdio::from(slave.try_clone().expect("one more descriptor"));
    Command::new(mosexec().with_file_name("mostop"))
        .args(["-d", "0.2"])
        .args(options)
        .env("XDG_CONFIG_HOME", node)
        .env_remove("NO_COLOR")
        .env("HOMENODE_SOCKET", node.join("socket"))
        .stdin(end())
        .stdout(end())
        .stderr(end())
        .spawn()
        .expect("mostop")
}

impl Top {
    /// On the node with this directory, where its settings are, too.
    fn start(node: &Path, options: &[&str]) -> Top {
        let size = Winsize {
            ws_row: LINES as u16,
            ws_col: COLUMNS as u16,
            ws_xpixel: 0,
            ws_ypixel: 0,
        };
        let OpenptyResult { master, slave } = openpty(&size, None).expect("a terminal");
        let child = spawn(node, options, &slave);
        drop(slave);
        let keys = File::from(master);
        let mut screen = keys.try_clone().expect("one more descriptor");
        let (write, written) = mpsc::channel();
        std::thread::spawn(move || {
            let mut bytes = [0; 4096];
            // EIO when the other end is closed.
            while let Ok(count @ 1..) = screen.read(&mut bytes) {
                if write.send(bytes[..count].to_vec()).is_err() {
                    return;
                }
            }
        });
        Top {
            child,
            keys,
            written,
            text: String::new(),
        }
    }

    fn press(&mut self, keys: &str) {
        self.keys.write_all(keys.as_bytes()).expect("a terminal");
    }

    /// Waits until it shows this.
    fn await_shown(&mut self, expected: &str) {
        let deadline = Instant::now() + PATIENCE;
        while !screen(&self.text).contains(expected) {
            assert!(
                Instant::now() < deadline,
                "{expected}:\n{}",
                screen(&self.text)
            );
            self.hear();
        }
    }

    fn hear(&mut self) {
        if let Ok(more) = self.written.recv_timeout(Duration::from_millis(100)) {
            self.text.push_str(&String::from_utf8_lossy(&more));
        }
    }
}

impl Drop for Top {
    fn drop(&mut self) {
        // The program may have ended.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn a_key_moves_a_process() {
    let cluster = Cluster::of(2, "[balance]\nmigrate = false");
    let home = cluster.node(1);
    let script =
        "while [ ! -e stop ]; do umask 22; i=0; while [ $i -lt 1000 ]; do i=$((i + 1)); done; done";
    // Its host on this machine shows it by this name, and nothing else.
    let name = format!("of-{}", std::process::id());
    let job = home.spawn("mosexec", &["--on", "n2", "--", "sh", "-c", script, &name]);
    let pid = job.id().to_string();
    let mut top = Top::start(home.directory(), &["-p", &pid]);
    top.await_shown(">n2");
    // A search for letters that once moved processes.
    top.press("/hb");
    top.await_shown("not found");
    top.press("\r");
    // It is no longer on its way.
    top.press("i");
    top.await_shown("It is free to move");
    top.press("G");
    top.await_shown("best: where it is done soonest");
    top.press("home\r");
    top.await_shown("has moved: home");
    top.await_shown("at home, on node n1");
    top.await_shown("Nodes   n1 0:00:0");
    top.press("Gn2\r");
    top.await_shown("has moved: n2");
    // The process is there; what these show is here.
    top.press("e");
    top.await_shown("HOMENODE_SOCKET=");
    top.press("\u{1b}");
    top.await_shown("%CPU");
    top.press("w");
    top.await_shown(&format!("directory  {}", home.directory().display()));
    top.press("\u{1b}");
    top.await_shown("%CPU");
    top.press("a");
    top.await_shown("may use");
    top.press("\r");
    top.await_shown("has at home CPU ");
    top.await_shown("forwarded: ");
    top.press("[");
    top.await_shown("has the nice value 1");
    top.press("k18\r");
    top.await_shown("has got SIGCONT");
    top.press("Gn9\r");
    top.await_shown("there is no node n9");
    // What the host shows of it.
    let host = cluster.node(2).directory();
    let mut guests = Top::start(host, &["--filter", &name, "--no-color"]);
    guests.await_shown("<n1");
    // Guests come first in that order; the selected line is the first then.
    guests.press("<migr\r\u{1b}[HG");
    guests.await_shown("is a guest of node n1: do this there");
    drop(guests);
    top.press("q");
    // The screen that was there before is shown again.
    let is_left = |top: &mut Top| {
        top.hear();
        top.text.contains("\u{1b}[?1049l")
    };
    wait_for(|| is_left(&mut top), || "the screen stays".to_owned());
    let ended = top.child.wait().expect("a child of ours");
    assert!(ended.success(), "{ended:?}");
    std::fs::write(home.directory().join("stop"), "").expect("a file of our own");
    let done = job.wait_with_output().expect("a child of ours");
    assert!(done.status.success(), "{done:?}");
    // It is as the user has left it.
    let mut again = Top::start(home.directory(), &["-p", "1"]);
    again.await_shown("Details (Enter closes)");
}

/// The terminal is as it was: what was shown before is shown again, and keys are lines again.
#[test]
fn a_signal_ends_it_and_the_terminal_is_given_back() {
    for signal in [Signal::SIGTERM, Signal::SIGHUP] {
        let directory = tempfile::tempdir().expect("a directory");
        let mut top = Top::start(directory.path(), &["-p", "1"]);
        let is_raw = |top: &Top| {
            let set = tcgetattr(&top.keys).expect("a terminal");
            !set.local_flags.contains(LocalFlags::ICANON)
        };
        top.await_shown("There are no processes of jobs");
        assert!(is_raw(&top));
        let pid = Pid::from_raw(top.child.id().cast_signed());
        kill(pid, signal).expect("a child of ours");
        let ended = top.child.wait().expect("a child of ours");
        assert_eq!(ended.signal(), Some(signal as i32));
        assert!(!is_raw(&top));
        let is_left = |top: &mut Top| {
            top.hear();
            top.text.contains("\u{1b}[?1049l")
        };
        wait_for(|| is_left(&mut top), || "the screen stays".to_owned());
    }
}

/// No signal says so to a program that ignores SIGHUP, or that the terminal does not control.
#[test]
fn it_ends_with_its_terminal() {
    let directory = tempfile::tempdir().expect("a directory");
    let OpenptyResult { master, slave } = openpty(None, None).expect("a terminal");
    // The program must not have the other end itself.
    fcntl(&master, FcntlArg::F_SETFD(FdFlag::FD_CLOEXEC)).expect("a descriptor of our own");
    let mut child = spawn(directory.path(), &[], &slave);
    drop(slave);
    let mut master = File::from(master);
    // It has begun.
    let _ = master.read(&mut [0; 64]).expect("output");
    drop(master);
    let deadline = Instant::now() + PATIENCE;
    let ended = loop {
        match child.try_wait().expect("a child of ours") {
            Some(ended) => break Some(ended),
            None if Instant::now() > deadline => break None,
            None => std::thread::sleep(Duration::from_millis(20)),
        }
    };
    if ended.is_none() {
        child.kill().expect("a child of ours");
        let _ = child.wait();
    }
    assert_eq!(ended.and_then(|ended| ended.code()), Some(1), "{ended:?}");
}

#[test]
fn without_a_terminal_it_says_so() {
    let mut command = Command::new(mosexec().with_file_name("mostop"));
    let done = command.output().expect("mostop");
    assert_eq!(done.status.code(), Some(1));
    let said = String::from_utf8_lossy(&done.stderr).into_owned();
    assert_eq!(
        said,
        "mostop: this needs a terminal; mosps shows the same once\n"
    );
}
