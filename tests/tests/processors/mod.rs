//! Hosts whose processors have more than home's. `machines.rs` has a home that really is lesser.

mod cpuid;
mod register_room;
mod stranded;

use std::process::Command;

use homenode_tests::{Case, PATH, Running, Status, Way, mosexec};

/// Builds `features.c`. The loader is not to save registers while that program holds data in them.
const FEATURES: &str = r#"gcc -O1 -pthread -Wl,-z,now -o features "$SOURCES/features.c""#;
const SOURCES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/programs");

/// Has `script` build the programs of a case in its directory. `$SOURCES` names `tests/programs`.
fn built_by(case: Case, script: &str) -> Case {
    let script = script.to_owned();
    case.prepare(move |directory| {
        let done = Command::new("sh")
            .args(["-ec", &script])
            .env("PATH", PATH)
            .env("SOURCES", SOURCES)
            .current_dir(directory)
            .output()
            .expect("sh");
        assert!(done.status.success(), "{done:?}");
    })
}

/// Runs a script of bash with these `faults`, and returns its output. There `$away` runs a command on a host, `await COMMAND` waits
/// until that succeeds, and `./features` is built.
fn output_of(faults: &str, script: &str) -> String {
    let script = format!(
        "set -e; PATH='{}':$PATH away='mosexec --embedded 2 --on 2'
         await() {{ until \"$@\"; do kill -0 $!; sleep 0.02; done; }}
         {FEATURES}
         {script}",
        mosexec().parent().expect("a directory").display()
    );
    let case = Case::script("bash", &script)
        .env("HOMENODE_FAULT", faults)
        .env("SOURCES", SOURCES);
    let done = Running::start(&case, Way::Native).finish();
    let [stdout, stderr] =
        [&done.stdout, &done.stderr].map(|of| String::from_utf8_lossy(of).into_owned());
    assert_eq!(
        (done.status, done.problems),
        (Status::Exited(0), vec![]),
        "{stdout}{stderr}"
    );
    stdout
}

/// Whether this processor has what the fault `home-registers` takes from home. If not, the test is reported as not run.
fn has_more_than_home() -> bool {
    let has_more = is_x86_feature_detected!("fma") && is_x86_feature_detected!("xsavec");
    if !has_more {
        eprintln!("NOT RUN: this processor lacks FMA or XSAVEC");
    }
    has_more
}
