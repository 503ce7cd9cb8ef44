//! A signal that a process at home ignores does not prolong its wait. A second thread reads with which timeout the call is repeated.

use homenode_tests::{Case, Running, Way};

const WAITER: &str = "import ctypes, os, select, signal, socket, struct, sys, threading, time
kind, cause = sys.argv[1:]
if not (child := os.fork()): time.sleep(999)
near, far = socket.socketpair()
near.setsockopt(1, socket.SO_RCVTIMEO, struct.pack('qq', 1000, 0))
def seconds(data, unit): whole, part = struct.unpack('qq', data); return whole + part / unit
number, wait, timeout = {
    'epoll': ('232', lambda: select.epoll().poll(1000), lambda args: int(args[4], 16) / 1000),
    'signal': ('128', lambda: signal.sigtimedwait([10], 1000), lambda args: seconds(ctypes.string_at(int(args[3], 16), 16), 1e9)),
    'socket': ('45', lambda: near.recv(1), lambda args: seconds(near.getsockopt(1, socket.SO_RCVTIMEO, 16), 1e6)),
}[kind]
def asleep():
    read = lambda name: open(f'/proc/self/{name}').read()
    while (args := read('syscall').split())[0] != number or 'sleeping' not in (status := read('status')): time.sleep(0.01)
    return args, status.split('\\nvoluntary')[1]
def watch():
    before = asleep()[1]; time.sleep(1)
    os.kill(*{'child': (child, 9), 'window': (os.getpid(), signal.SIGWINCH)}[cause])
    while asleep()[1] == before: time.sleep(0.01)
    print(timeout(asleep()[0]), flush=True); os.kill(child, 9); os._exit(0)
threading.Thread(target=watch).start()
wait()";

fn keeps_timeouts(cause: &str) {
    for kind in ["epoll", "signal", "socket"] {
        let outcome = Running::start(
            &Case::new(["python3", "-BSc", WAITER, kind, cause]),
            Way::AtHome,
        )
        .finish();
        let left = String::from_utf8_lossy(&outcome.stdout)
            .trim()
            .parse::<f64>();
        assert!(
            left.as_ref()
                .is_ok_and(|left| (800.0..999.5).contains(left)),
            "{kind}: {left:?} {outcome:?}"
        );
    }
}

#[test]
fn when_a_child_ends() {
    keeps_timeouts("child");
}

#[test]
fn when_the_window_is_resized() {
    keeps_timeouts("window");
}

/// The ignored signal comes from the write itself, so there is no rest to make.
#[test]
fn a_write_whose_reader_leaves_returns_what_it_has_written() {
    let writer = "import os
reading, writing = os.pipe()
if not os.fork(): os.read(reading, 1); os._exit(0)
os.close(reading)
print(0 < os.write(writing, bytes(1 << 22)) < 1 << 22)";
    homenode_tests::check(
        Way::AtHome,
        &Case::new(["python3", "-c", writer]).says("True"),
    );
}
