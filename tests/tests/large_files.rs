//! Mapped files over 1 GiB. A host maps them only if it has the file itself; a whole job fetches what it touches.

use homenode_tests::{Case, InSuite, Running, Status, Way, check, guest, in_both_suites};

/// A guest that maps a large file, on hosts that have none of home's files.
fn on_a_bare_host() -> Case {
    guest("mmap_large").env("HOMENODE_FAULT", "local-file")
}

#[test]
fn a_reader_of_a_large_file_comes_home_and_names_the_better_way() {
    let case = on_a_bare_host().argument("unchanged").option("--verbose");
    let outcome = Running::start(&case, Way::Elsewhere).finish();
    let said = String::from_utf8_lossy(&outcome.stderr);
    assert_eq!(outcome.status, Status::Exited(0), "{said}");
    assert_eq!(outcome.problems, Vec::<String>::new());
    assert!(said.contains("use mosexec --whole"), "{said}");
}

/// The host has mapped the file by its own name for it.
#[test]
fn a_file_that_was_renamed_is_still_that_file_at_home() {
    let case = guest("mmap_large");
    check(Way::Elsewhere, &case.needs_home("it writes the file"));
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
    for way in [Way::Elsewhere, Way::Shuffled, Way::Wandering].map(suite) {
        check(way, &on_a_bare_host().needs_home("its host lacks the file"));
    }
}

in_both_suites! {
    a_large_file_reads_the_same_on_every_node
}
