//! glibc's room for saved registers suffices on the processor that a program moves to.

use std::fs;

use homenode_tests::{Case, Running, Way, migrate};

use super::{built_by, output_of};

const LIBRARY: &str = "gcc -O1 -DLIBRARY -shared -fPIC -mtls-dialect=gnu2 -Wl,-z,lazy -o library.so \"$SOURCES/register_room.c\"";
const PROGRAM: &str = "gcc -O1 -Wl,-z,now -o program \"$SOURCES/register_room.c\"";
const LOADER: &str = "/lib64/ld-linux-x86-64.so.2";

/// Runs `register_room.c` natively, where it must lose a part of its stack, and with a move from home and from a host.
fn keeps_its_stack(command: &[&str], build: &str) {
    if !std::is_x86_feature_detected!("avx") {
        return eprintln!("NOT RUN: this processor lacks AVX");
    }
    let case = built_by(Case::new(command), build);
    let is_intact = |case: &Case, way, to: Option<&str>| {
        let running = Running::start(case, way);
        running.await_output("ready");
        if let Some(node) = to {
            let (status, said) = migrate(&[&running.pid().to_string(), node]);
            assert_eq!(status, Some(0), "{said}");
        }
        fs::write(running.work().join("moved"), "").expect("a file");
        running.finish().stdout == b"ready\n0 bytes have changed\n"
    };
    assert!(!is_intact(&case, Way::Native, None));
    assert!(is_intact(&case, Way::Elsewhere, Some("home")));
    let mosexec = homenode_tests::mosexec();
    let from_home = format!("exec '{}' --embedded 2 --on 1 -- \"$@\"", mosexec.display());
    assert!(is_intact(&case.around(&from_home), Way::Native, Some("2")));
}

#[test]
fn in_a_dynamic_program() {
    keeps_its_stack(&["./program"], &format!("{LIBRARY}; {PROGRAM}"));
}

#[test]
fn in_a_static_program() {
    for linked in ["static", "static-pie"] {
        let build = format!("{LIBRARY} -DSTATIC; {PROGRAM} -{linked} -s");
        keeps_its_stack(&["./program"], &build);
    }
}

#[test]
fn in_a_loader_of_any_name_that_is_the_command() {
    let build = format!("{LIBRARY}; {PROGRAM}; cp {LOADER} starter");
    keeps_its_stack(&["./starter", "./program"], &build);
}

#[test]
fn in_a_c_library_that_moves_before_it_has_stored_the_size() {
    let script = r#"gcc -nostdlib -static -o program "$SOURCES/late_room.s"
        mosexec --embedded 2 --on 1 ./program > out & await grep -q ready out
        await awk '{ exit $14 < 10 }' /proc/$!/stat; migrate $! 2; touch moved; wait $!
        ./program > out || echo $?"#;
    assert_eq!(output_of("", script), "1\n");
}
