//! A process moves within each wait of `guests/moved_wait.c`, and then stays. If it were moved all the time, the next move would
//! end a hang.

use homenode_tests::{Running, Way, guest, migrate};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

const UNMASKED: [i64; 3] = [libc::SYS_read, libc::SYS_nanosleep, libc::SYS_futex];
const MASKED: [i64; 4] = [
    libc::SYS_ppoll,
    libc::SYS_pselect6,
    libc::SYS_epoll_pwait,
    libc::SYS_rt_sigsuspend,
];

/// Moves the guest along `route` in each wait, and then sends its signal.
fn a_signal_ends_each_wait(route: &[&str]) {
    let running = Running::start(&guest("moved_wait"), Way::AmongThree);
    let pid = running.pid();
    for (index, call) in [&UNMASKED[..], &MASKED, &MASKED]
        .concat()
        .iter()
        .enumerate()
    {
        running.await_output(&format!("wait {index}\n"));
        running.await_call("moved_wait", *call);
        for node in route {
            assert_eq!(migrate(&[&pid.to_string(), node]), (Some(0), String::new()));
        }
        running.await_call("moved_wait", *call);
        kill(Pid::from_raw(pid), Signal::SIGUSR2).expect("a process of our own");
    }
    let outcome = running.finish();
    assert_eq!(String::from_utf8_lossy(&outcome.stderr), "");
    assert_eq!(outcome.problems, Vec::<String>::new());
    assert!(outcome.stdout.ends_with(b"OK moved_wait\n"));
}

#[test]
fn from_home() {
    a_signal_ends_each_wait(&["home", "2"]);
}

#[test]
fn from_another_host() {
    a_signal_ends_each_wait(&["3", "2"]);
}

#[test]
fn from_a_host() {
    a_signal_ends_each_wait(&["3", "home"]);
}
