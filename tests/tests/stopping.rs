//! Processes are stopped to be moved while one of them waits for another, or has just been born: none
//! has to wait for the time limit of a stop.

use homenode_tests::{Case, Running, Way};

/// Runs this Python program while it is moved all the time.
fn stops_at_once(program: &str) {
    let case = Case::script("python3", program).env("HOMENODE_LOG", "debug");
    let outcome = Running::start(&case, Way::Shuffled).finish();
    let said = String::from_utf8_lossy(&outcome.stderr);
    assert_eq!(outcome.problems, Vec::<String>::new());
    assert_eq!(outcome.status.as_shell(), 0, "{said}");
    assert!(!said.contains("does not stop"), "{said}");
}

#[test]
fn threads_that_are_born_meanwhile() {
    stops_at_once(
        "import os, threading, time\n\
         def live():\n    \
             sleeper = threading.Thread(target=time.sleep, args=(2.5,))\n    \
             sleeper.start()\n    \
             sleeper.join()\n    \
             os._exit(0)\n\
         children = []\n\
         for _ in range(12):\n    \
             children.append(os.fork() or live())\n    \
             time.sleep(0.02)\n\
         assert all(os.waitpid(child, 0)[1] == 0 for child in children)",
    );
}

/// They share memory, so that one moves only with the other.
#[test]
fn a_process_that_another_one_stops_and_continues() {
    stops_at_once(
        "import mmap, os, signal, time\n\
         memory = mmap.mmap(-1, 4096)\n\
         child = os.fork()\n\
         while child == 0: memory[0] = 1\n\
         end = time.monotonic() + 3\n\
         while time.monotonic() < end:\n    \
             for number in signal.SIGSTOP, signal.SIGCONT:\n        \
                 os.kill(child, number)\n        \
                 time.sleep(0.003)\n\
         os.kill(child, signal.SIGKILL)\n\
         assert os.waitpid(child, 0)[1] == signal.SIGKILL",
    );
}

/// Until such a child executes its program, its parent waits in vfork(2).
#[test]
fn a_process_that_shares_memory_and_starts_programs() {
    stops_at_once(
        "import mmap, os, subprocess, time\n\
         memory = mmap.mmap(-1, 4096)\n\
         child = os.fork()\n\
         while child == 0: time.sleep(0.01)\n\
         end = time.monotonic() + 3\n\
         while time.monotonic() < end: subprocess.run(['true'], check=True)\n\
         os.kill(child, 9)\n\
         os.waitpid(child, 0)",
    );
}

/// As make does: only the mask of its wait lets SIGCHLD through.
#[test]
fn a_wait_that_a_signal_is_about_to_end() {
    stops_at_once(
        "import ctypes, os, signal, time\n\
         libc, none = ctypes.CDLL(None), bytes(128)\n\
         signal.signal(signal.SIGUSR1, lambda *_: None)\n\
         signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])\n\
         child = os.fork()\n\
         while child == 0: os.kill(os.getppid(), signal.SIGUSR1)\n\
         end = time.monotonic() + 2\n\
         while time.monotonic() < end:\n    \
             assert libc.ppoll(None, 0, None, none) == libc.sigsuspend(none) == -1\n\
         os.kill(child, signal.SIGKILL)\n\
         assert os.waitpid(child, 0)[1] == signal.SIGKILL",
    );
}
