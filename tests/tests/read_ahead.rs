//! Files that are read ahead, and writers at home: a guest sees what was written, and nobody waits
//! for it.

use std::ffi::OsString;
use std::fs::{self, File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::time::{Duration, Instant};

use homenode_tests::{Case, PATIENCE, Running, Way, mosexec};
use nix::sys::signal::{Signal, kill};
use nix::sys::stat::Mode;
use nix::unistd::{Pid, mkfifo};

const PIECE: usize = 64 * 1024;
const PIECES: usize = 64;
const ROUNDS: usize = 16;
const O_NONBLOCK: i32 = nix::libc::O_NONBLOCK;

/// Reads half of the file, waits for a line from the FIFO, reads the rest; prints the letters.
const READER: &str = r#"
    $| = 1; open(my $go, "<", "go") or die "go: $!";
    for my $round (0 .. $ARGV[0] - 1) {
        open(my $file, "<", "file") or die; my ($data, $seen) = ("", "");
        for my $piece (0 .. 63) {
            if ($piece == 8) { print "half $round\n"; <$go>; }
            sysread($file, $data, 65536) == 65536 or die "short read";
            my $letter = substr($data, 0, 1);
            $data eq $letter x 65536 or die "mixed piece $piece of round $round";
            $seen .= $letter unless $seen =~ /$letter$/;
        }
        sysread($file, $data, 65536) == 0 or die "no end"; close $file;
        print "round $round $seen\n";
    }
"#;

fn letter(round: usize) -> u8 {
    b'a' + round as u8
}

fn reader(way: Way, rounds: usize, options: &[&str]) -> (Case, Way) {
    let mut command: Vec<OsString> = Vec::new();
    if way == Way::Elsewhere {
        command.push(mosexec().into());
        command.extend(["--embedded", "2", "--on", "2"].map(Into::into));
        command.extend(options.iter().map(Into::into));
        command.push("--".into());
    }
    command.extend(["perl", "-e", READER].map(Into::into));
    command.push(rounds.to_string().into());
    let case = Case::new(command)
        .prepare(|directory| {
            mkfifo(&directory.join("go"), Mode::S_IRWXU).expect("a FIFO");
            fs::write(directory.join("file"), vec![letter(0); PIECE * PIECES]).expect("a file");
        })
        .ignore("file")
        .ignore("go");
    (case, Way::Native)
}

/// Starts the reader; the FIFO's other end.
fn start(case: &(Case, Way)) -> (Running, File) {
    let running = Running::start(&case.0, case.1);
    let go = OpenOptions::new()
        .read(true)
        .write(true)
        .open(running.work().join("go"));
    (running, go.expect("the FIFO"))
}

fn open_to_write(path: &Path, flags: i32) -> File {
    let opened = OpenOptions::new()
        .write(true)
        .custom_flags(flags)
        .open(path);
    opened.expect("no writer to be put off")
}

/// Whether a host has a lease on the file: home watches it for writers then.
fn is_leased(path: &Path) -> bool {
    let of_file = format!(" ino:{:x} ", fs::metadata(path).expect("the file").ino());
    let list = |folder: &Path| fs::read_dir(folder).into_iter().flatten().flatten();
    let is_proxy = |process: &fs::DirEntry| {
        fs::read_link(process.path().join("exe"))
            .is_ok_and(|program| program.ends_with("homenode-homeproxy"))
    };
    list(Path::new("/proc"))
        .filter(is_proxy)
        .flat_map(|process| list(&process.path().join("fdinfo")))
        .any(|fd| fs::read_to_string(fd.path()).is_ok_and(|shown| shown.contains(&of_file)))
}

/// A writer between two reads of the guest, in each round.
fn writes_in_turns(way: Way, flags: i32) {
    let case = reader(way, ROUNDS, &[]);
    let (running, mut go) = start(&case);
    let path = running.work().join("file");
    let mut leases = 0;
    for round in 0..ROUNDS {
        running.await_output(&format!("half {round}\n"));
        leases += usize::from(is_leased(&path));
        let file = open_to_write(&path, flags);
        let next = vec![letter(round + 1); PIECE * PIECES];
        file.write_all_at(&next, 0).expect("to write");
        drop(file);
        go.write_all(b"\n").expect("to tell");
    }
    let outcome = running.finish();
    assert_eq!(outcome.problems, Vec::<String>::new());
    let stdout = String::from_utf8_lossy(&outcome.stdout);
    for round in 0..ROUNDS {
        let (old, new) = (letter(round) as char, letter(round + 1) as char);
        let line = format!("round {round} {old}{new}\n");
        assert!(stdout.contains(&line), "no {line:?} in {stdout}");
    }
    let expected = if way == Way::Native { 0 } else { ROUNDS };
    assert_eq!(leases, expected);
}

#[test]
fn a_writer_at_home_natively() {
    writes_in_turns(Way::Native, 0);
}

#[test]
fn a_writer_at_home() {
    writes_in_turns(Way::Elsewhere, 0);
}

#[test]
fn a_writer_at_home_that_does_not_wait() {
    writes_in_turns(Way::Elsewhere, O_NONBLOCK);
}

#[test]
fn a_writer_does_not_wait_for_a_stopped_guest() {
    let case = reader(Way::Elsewhere, 1, &[]);
    let (running, mut go) = start(&case);
    let path = running.work().join("file");
    running.await_output("half 0\n");
    let pid = Pid::from_raw(running.pid());
    kill(pid, Signal::SIGSTOP).expect("to stop it");
    let state = || sys::proc_text::stat::field(pid.as_raw(), sys::proc_text::stat::Field::State);
    testbed::cluster::wait_for(
        || matches!(state(), Some('T' | 't')),
        || format!("{:?}", state()),
    );
    assert!(is_leased(&path));
    let file = open_to_write(&path, O_NONBLOCK);
    file.write_all_at(&vec![b'z'; PIECE * PIECES], 0)
        .expect("to write");
    drop(file);
    kill(pid, Signal::SIGCONT).expect("to continue it");
    go.write_all(b"\n").expect("to tell");
    let outcome = running.finish();
    assert!(String::from_utf8_lossy(&outcome.stdout).contains("round 0 az\n"));
}

#[test]
fn a_killed_guest_leaves_no_lease() {
    let case = reader(Way::Elsewhere, 1, &[]);
    let (running, _go) = start(&case);
    let path = running.work().join("file");
    running.await_output("half 0\n");
    assert!(is_leased(&path));
    kill(Pid::from_raw(running.pid()), Signal::SIGKILL).expect("to kill it");
    let began = Instant::now();
    while is_leased(&path) {
        assert!(began.elapsed() < PATIENCE, "still leased");
        std::thread::sleep(Duration::from_millis(1));
    }
    drop(running);
}

#[test]
fn read_ahead_can_be_turned_off() {
    let case = reader(Way::Elsewhere, 1, &["--no-read-ahead"]);
    let (running, mut go) = start(&case);
    running.await_output("half 0\n");
    assert!(!is_leased(&running.work().join("file")));
    go.write_all(b"\n").expect("to tell");
    let outcome = running.finish();
    assert!(String::from_utf8_lossy(&outcome.stdout).contains("round 0 a\n"));
}

/// The shell only waits while the first worker begins, and then starts another on the same input.
#[test]
fn an_offset_that_a_waiting_parent_shares_stays_at_home() {
    let script = r#"seq -f %07g 100000 > input; exec < input; trap : USR1
        perl -e 'sysread STDIN, $block, 800 and print $block for 1..200; until (-e "over") { kill USR1, getppid; select $x, $x, $x, 0.05 } print while sysread STDIN, $_, 8000' <&0 > first &
        wait; trap '' USR1; head -n 10000 > second; touch over; wait
        sort first second | cmp - input"#;
    homenode_tests::check(Way::Elsewhere, &Case::script("bash", script));
}
