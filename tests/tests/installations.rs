//! The io_uring of today's Node must not keep it at home; other programs keep theirs.

use std::fs;

use testbed::cluster::Cluster;

#[test]
fn only_libuv_goes_without_its_io_uring() {
    let cluster = Cluster::of(3, "");
    let source = cluster.directory().join("event_loop.c");
    fs::write(&source, include_str!("../programs/event_loop.c")).expect("a file");
    let run = |script: &str| cluster.node(1).script(script).ok();
    let natively = run(&format!(
        "build() {{ gcc -pthread -rdynamic {source:?} -o \"$@\"; }}
        build libuv -DLIBUV -DENTRIES=256; build addon -DLIBUV -DENTRIES=128; build other -DENTRIES=256; ./libuv"
    ));
    if natively != "2 stays\n" {
        return eprintln!("NOT RUN: this kernel does not allow io_uring");
    }
    for start in ["", "--on n2"] {
        let said = run(&format!(
            "for program in libuv addon other; do mosexec {start} ./$program n3; done"
        ));
        assert_eq!(said, "0 moves\n2 stays\n2 stays\n", "{start}");
    }
    let long_path = "LD_LIBRARY_PATH=$(seq -s: -f /missing/%g 1000)";
    assert_eq!(
        run(&format!("mosexec env {long_path} ./libuv n3")),
        "0 moves\n"
    );
    assert_eq!(run("mosexec --home ./libuv"), "2 stays\n");
}
