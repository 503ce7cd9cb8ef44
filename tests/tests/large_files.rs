//! Mapped files over 1 GiB that a host does not have: it fetches what its guests touch.

use homenode_tests::{Case, InSuite, Running, Status, Way, check, guest, in_both_suites};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// Whether hosts on this machine can fetch parts of files.
fn has_fuse() -> bool {
    let opened = std::fs::File::options().write(true).open("/dev/fuse");
    if let Err(error) = &opened {
        assert!(std::env::var_os("CI").is_none(), "/dev/fuse: {error}");
        eprintln!("NOT RUN: /dev/fuse: {error}");
    }
    opened.is_ok()
}

/// Returns what `mosexec --verbose` says of a guest that only reads a large file.
fn said(faults: &str) -> String {
    let case = guest("mmap_large").argument("unchanged");
    let case = case.env("HOMENODE_FAULT", faults).option("--verbose");
    let outcome = Running::start(&case, Way::Elsewhere).finish();
    let said = String::from_utf8_lossy(&outcome.stderr).into_owned();
    assert_eq!(outcome.status, Status::Exited(0), "{said}");
    assert_eq!(outcome.problems, Vec::<String>::new());
    said
}

#[test]
fn a_reader_of_a_large_file_stays_away() {
    if has_fuse() {
        let said = said("local-file");
        assert!(!said.contains("moved home"), "{said}");
    }
}

#[test]
fn without_fuse_it_comes_home_and_says_why() {
    let said = said("local-file,fuse");
    assert!(said.contains("its host needs /dev/fuse"), "{said}");
}

/// The host has mapped the file by its own name for it.
#[test]
fn a_file_that_was_renamed_is_still_that_file_at_home() {
    let case = guest("mmap_large").env("HOMENODE_FAULT", "fuse");
    check(Way::Elsewhere, &case.needs_home("its host lacks FUSE"));
    let program = "\
import mmap, os
open('first', 'w').write('old')
mapped = mmap.mmap(os.open('first', os.O_RDONLY), 0, access=mmap.ACCESS_READ)
os.rename('first', 'second')
os.write(os.open('second', os.O_WRONLY), b'new')
print(mapped[:], '/second' in open('/proc/self/maps').read())";
    let case = Case::script("python3", program).says("b'new' True");
    check(Way::Elsewhere, &case);
}

fn a_large_file_reads_the_same_on_every_node(suite: InSuite) {
    for faults in ["local-file,fuse", "local-file"] {
        if !faults.ends_with("fuse") && !has_fuse() {
            return;
        }
        for way in [Way::Elsewhere, Way::Shuffled, Way::Wandering].map(suite) {
            let case = guest("mmap_large").env("HOMENODE_FAULT", faults);
            check(
                way,
                &if faults.ends_with("fuse") {
                    case.needs_home("its host lacks FUSE")
                } else {
                    case
                },
            );
        }
    }
}

#[test]
fn nothing_is_left_of_a_host_that_is_killed_while_it_fetches() {
    if !has_fuse() {
        return;
    }
    // The runtime itself touches the pages, when it forwards the writes.
    let script = "import mmap, os\n\
                  with open('file', 'wb') as file: file.truncate(1 << 40)\n\
                  large = mmap.mmap(os.open('file', os.O_RDONLY), 0, prot=mmap.PROT_READ)\n\
                  large.madvise(mmap.MADV_RANDOM); os.remove('file')\n\
                  null = os.open('/dev/null', os.O_WRONLY)\n\
                  for part in range(1 << 16):\n    \
                      os.write(null, memoryview(large)[part << 16:][:1 << 16])\n    \
                      if part == 10: print('reads', flush=True)";
    let case = Case::script("python3", script).env("HOMENODE_FAULT", "local-file");
    let running = Running::start(&case, Way::Elsewhere);
    running.await_output("reads");
    let mut all = running.await_processes("homenode-runtime");
    all.retain(|process| {
        let name = std::fs::read_to_string(format!("/proc/{}/comm", process.pid));
        name.is_ok_and(|name| name.trim() != "homenode-files")
    });
    kill(Pid::from_raw(all[0].pid), Signal::SIGKILL).expect("a process of this job");
    let outcome = running.finish();
    assert_eq!(outcome.status.as_shell(), 137);
    assert_eq!(outcome.problems, Vec::<String>::new());
}

in_both_suites! {
    a_large_file_reads_the_same_on_every_node
}
