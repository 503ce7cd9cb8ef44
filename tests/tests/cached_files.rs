//! What hosts cache of files shows neither to guests nor to programs beside them: `programs/cached_files.py`.

use homenode_tests::{Case, Running, Way};

/// Runs the job `"$@"`, and the commands that it sends on descriptor 8, outside of it.
const SERVE: &str = r#"
mkfifo commands results
while read -r command; do eval "$command" < /dev/null; echo $?; done < commands > results &
"$@" 8> commands 9< results; status=$?; wait; exit $status"#;

/// Runs function `name` of the program. Before it `prepare` runs, in a shell that is started by `under`.
fn run(name: &str, under: &str, prepare: &str) {
    let case = Case::script("python3", include_str!("../programs/cached_files.py"))
        .env("CASE", name)
        // As on another machine, the host does not have the files themselves.
        .env("HOMENODE_FAULT", "local-file")
        .env("AROUND", &format!("{prepare}\n{SERVE}"))
        .around(&format!(r#"exec {under} bash -c "$AROUND" bash "$@""#));
    let running = Running::start(&case, Way::Elsewhere);
    let runtime = running.await_processes("homenode-runtime")[0].pid;
    std::fs::write(running.work().join("runtime"), runtime.to_string()).expect("a file");
    let outcome = running.finish();
    assert_eq!(String::from_utf8_lossy(&outcome.stderr), "");
    assert_eq!(outcome.problems, Vec::<String>::new());
    assert_eq!(outcome.stdout, b"right\n");
}

fn with_mounts(name: &str, prepare: &str) {
    match nix::unistd::geteuid().is_root() {
        true => run(name, "unshare --mount", prepare),
        false => run(name, "unshare --mount --map-root-user", prepare),
    }
}

const DISK: &str = "mkdir disk; mount -t tmpfs none disk";

#[test]
fn every_change_of_a_cached_status_is_seen() {
    run("changes_of_status", "", "");
}

#[test]
fn a_cached_listing_meets_a_wild_pointer() {
    run("listing_into_the_last_address", "", "");
}

#[test]
fn holes_are_found_where_they_are() {
    run("holes", "", "");
}

#[test]
fn no_path_leads_to_a_closed_descriptor() {
    run("closed_descriptors", "", "");
}

#[test]
fn closing_a_cached_file_releases_record_locks() {
    run("record_locks", "", "");
}

#[test]
fn a_writer_that_does_not_wait_is_not_refused() {
    run("writers_that_do_not_wait", "", "");
}

#[test]
fn a_guest_gets_a_write_lease_on_a_cached_file() {
    run("write_leases", "", "");
}

#[test]
fn no_write_succeeds_after_a_shutdown() {
    run("writes_after_shutdown", "", "");
}

#[test]
fn a_deleted_file_frees_its_space_at_once() {
    with_mounts("disk_space", DISK);
}

#[test]
fn the_cache_keeps_no_other_mount_busy() {
    with_mounts("other_mounts", DISK);
}

#[test]
fn writes_through_mappings_are_seen_on_overlayfs() {
    let prepare = r#"
mkdir layers top; mount -t tmpfs none layers; mkdir layers/{lower,upper,work}
mount -t overlay none -o lowerdir=layers/lower,upperdir=layers/upper,workdir=layers/work top
truncate -s 4096 top/small top/mapped; truncate -s 4M top/long; mkfifo go done
python3 -c '
import ctypes, os
library, mapped = ctypes.CDLL(None), []
library.mmap.restype = ctypes.c_void_p
for name in "small", "mapped", "long":
    with open("top/" + name, "r+b") as file:
        size = file.seek(0, 2)
        mapped.append((library.mmap(None, size, 3, 1, file.fileno(), None), size))
for letter in b"abc":
    open("go").read()
    for at, size in mapped: ctypes.memset(at, letter, size)
    open("done", "w").close()' &
write() { : > go; cat done; }; write"#;
    with_mounts("writers_by_mapping", prepare);
}

#[test]
fn a_deleted_file_stays_open_however_late_home_opens_it() {
    run("late_opens", "", "");
}

#[test]
fn a_file_stays_open_when_the_limit_of_descriptors_is_lowered() {
    run("lowered_limit", "", "");
}

#[test]
fn a_file_stays_open_when_the_right_to_read_it_is_lost() {
    match nix::unistd::geteuid().is_root() {
        true => run(
            "lost_rights",
            "setpriv --bounding-set=-dac_override,-dac_read_search",
            "",
        ),
        false => run("lost_rights", "", ""),
    }
}

#[test]
fn a_host_that_answers_no_recall_holds_nobody_up() {
    run("silent_host", "", "");
}

#[test]
fn a_file_and_a_directory_that_change_all_the_time() {
    run("constant_changes", "", "");
}

#[test]
fn home_has_few_descriptors() {
    run("few_watches", "", "ulimit -n 400");
}

#[test]
fn home_has_few_watches_or_none() {
    for count in [0, 50] {
        let prepare = format!(
            r#"echo {count} > /proc/sys/user/max_inotify_watches; set -- unshare --map-user=1 --map-group=1 "$@""#
        );
        run("few_watches", "unshare --map-root-user", &prepare);
    }
}

#[test]
fn a_directory_of_many_entries() {
    with_mounts("huge_directory", &format!("{DISK}; export ENTRIES=50000"));
}

#[test]
fn campaign_a_directory_of_a_million_entries() {
    with_mounts(
        "huge_directory",
        &format!("{DISK} -o nr_inodes=0; export ENTRIES=1000000"),
    );
}
