//! What today's Node and PyTorch do must not keep them at home, unless they need that.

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
    assert_eq!(run("mosexec --home ./libuv"), "2 stays\n");
}

/// As the worker of a DataLoader does. The receiver does `before` the descriptor is sent, and `between` that and its receipt. Both then
/// count in the memory at the same time. Returns the count, and where the sender has ended.
fn pass_shared_file(before: &str, between: &str) -> String {
    let script = format!(
        r#"mosexec --on n2 --lock python3 -c '
import mmap, os, select, socket, subprocess, tempfile
def go_home(): subprocess.run(["migrate", str(os.getpid()), "n1"], check=True)
def take_turns(memory, turn):
    while memory[0] < 10:
        if memory[0] % 2 == turn: memory[0] += 1
        os.sched_yield()
near, far = socket.socketpair()
if not os.fork():
    far.close(); near.recv(1)
    with tempfile.TemporaryFile() as file:
        file.truncate(1 << 16)
        memory = mmap.mmap(file.fileno(), 0)
        socket.send_fds(near, [b"x"], [file.fileno()])
    take_turns(memory, 0)
    rows = subprocess.check_output(["mosps", "-o", "pid,migr"], text=True).splitlines()
    print(memory[0], *(row.split()[1] for row in rows if row.split()[0] == str(os.getpid())), flush=True)
    os._exit(0)
near.close(); {before}; far.send(b"x"); select.select([far], [], []); {between}
take_turns(mmap.mmap(socket.recv_fds(far, 1, 1)[1][0], 0), 1); os.wait()'"#
    );
    Cluster::of(2, "").node(1).script(&script).ok()
}

#[test]
fn guests_that_pass_a_shared_file_to_each_other_stay_on_their_host() {
    assert_eq!(pass_shared_file("pass", "pass"), "10 >n2\n");
}

#[test]
fn the_sender_follows_a_receiver_that_is_at_home_or_goes_there() {
    assert_eq!(pass_shared_file("go_home()", "pass"), "10 -\n");
    assert_eq!(pass_shared_file("pass", "go_home()"), "10 -\n");
}
