//! Nodes on which little may be written and executed. The settings are those of namespaces, which need
//! root: without it these tests say that they are not run.

use homenode_tests::{Case, InSuite, Way, check, in_both_suites, mosexec};
use nix::unistd::geteuid;

/// Runs a program that moves now and then where `settings`, a shell script within mount and PID
/// namespaces, was executed before.
fn moves_under(suite: InSuite, settings: &str) {
    if !geteuid().is_root() {
        eprintln!("NOT RUN: settings of a node need root");
        return;
    }
    // Without the last `exit` the program would become process 1, which stays at home.
    let around = format!(
        "exec unshare --mount --pid --fork --mount-proc bash -c '\n\
             {{ {settings}; }} > /dev/null || exit 99\n\
             \"$@\"; exit' bash \"$@\""
    );
    let work = "import subprocess, time\n\
                for n in range(20): time.sleep(0.02)\n\
                print(subprocess.run(['echo', 'begins'], capture_output=True).stdout)\n\
                for n in range(20): time.sleep(0.02)";
    let case = Case::script("python3", work).says("begins");
    check(suite(Way::Stirred), &case.around(&around));
}

fn memory_files_are_no_programs_unless_they_say_so(suite: InSuite) {
    moves_under(suite, "sysctl vm.memfd_noexec=1");
}

fn memory_files_are_no_programs(suite: InSuite) {
    moves_under(suite, "sysctl vm.memfd_noexec=2");
}

fn temporary_files_are_no_programs_and_the_root_is_read_only(suite: InSuite) {
    let programs = mosexec().parent().expect("a folder").display().to_string();
    // They may be below /tmp themselves.
    moves_under(
        suite,
        &format!(
            "mount --bind {programs} {programs} && mount --rbind /tmp /tmp &&\n\
         mount -o remount,bind,noexec,nosuid,nodev /tmp && mount -o remount,bind,ro /"
        ),
    );
}

#[test]
fn process_1_stays_at_home_and_says_why() {
    let said = std::process::Command::new("unshare")
        .args([
            "--map-user=1",
            "--map-group=1",
            "--pid",
            "--fork",
            "--mount-proc",
        ])
        .arg(mosexec())
        .args(["-v", "--embedded=2", "--on=2", "sh", "-c", "echo $$"])
        .output()
        .expect("unshare");
    assert_eq!(said.stdout, b"1\n", "{said:?}");
    let complaint = String::from_utf8_lossy(&said.stderr);
    assert!(
        complaint.contains("process 1 of a container"),
        "{complaint}"
    );
}

in_both_suites! {
    memory_files_are_no_programs_unless_they_say_so
    memory_files_are_no_programs
    temporary_files_are_no_programs_and_the_root_is_read_only
}
