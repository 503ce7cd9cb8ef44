//! A job that is ended keeps a checkpoint from which it can continue.

use std::{fs, thread};

use homenode_tests::{Case, Holds, Running, Status, Way};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::jobs::passes;
use super::{checkpoint, restart, text};

#[test]
fn a_fatal_signal_that_arrives_during_a_checkpoint_is_not_saved() {
    let script = "echo ready; until [ -e over ]; do :; done; echo end";
    for signal in [Signal::SIGTERM, Signal::SIGUSR1] {
        let (case, holds) = Holds::of(Case::script("sh", script));
        let running = Running::start(&case, Way::AtHome);
        running.await_output("ready");
        let (pid, file) = (running.pid(), running.work().join("saved"));
        thread::scope(|scope| {
            let mut asking = None;
            let ask = || asking = Some(scope.spawn(|| checkpoint(pid, &file)));
            let held = holds.at(&["home:", "inject"], ask);
            kill(Pid::from_raw(pid), signal).expect("the command");
            drop(held);
            let answer = asking.and_then(|asking| asking.join().ok());
            assert_eq!(answer, Some((Some(0), String::new())));
        });
        running.await_exit(false);
        fs::write(running.work().join("over"), "").expect("a file in the working directory");
        let done = restart(&[], &file).wait_with_output().expect("an end");
        assert_eq!(
            (done.status.code(), text(&done.stdout)),
            (Some(0), "end\n".to_owned()),
            "{signal}"
        );
        assert_eq!(running.finish().status, Status::Killed(signal as i32));
    }
}

#[test]
fn of_blocked_signals_only_a_request_to_end_from_outside_is_left_out() {
    for options in ["", "--embedded 2 --on 2"] {
        passes(&format!(
            r#"
            start mosexec {options} -- python3 -c 'import os, signal
signal.pthread_sigmask(signal.SIG_BLOCK, [2, 12, 15]); os.kill(os.getpid(), 2); print("ready", flush=True)
while len(signal.sigpending()) < 2 or not os.path.exists("over"): pass
print(*sorted(map(int, signal.sigpending())))'
            await 'grep -qs ready out'
            kill -USR2 $job; kill -TERM $job
            migrate $job checkpoint saved
            crash
            touch over
            [ "$(mosexec --restart saved)" = "2 12" ]"#
        ));
    }
}

#[test]
fn a_job_that_cleans_up_replaces_no_periodic_checkpoint() {
    for options in ["", "--embedded 2 --on 2"] {
        passes(&format!(
            r#"
            start mosexec {options} --checkpoint saved --checkpoint-every 1 -- \
                sh -c 'trap "sleep 2.5; exit 3" TERM; echo ready; until [ -e over ]; do :; done; echo end' 2> said
            await 'grep -qs ready out'
            rm -f saved; await '[ -e saved ]'
            kill $job
            status=0; wait $job || status=$?
            [ $status = 3 -a ! -s said ]
            touch over
            [ "$(mosexec --restart saved | tail -n 1)" = end ]"#
        ));
    }
}

/// bash makes tee a child of the process that becomes mosexec.
#[test]
fn a_job_behind_a_process_substitution_is_saved() {
    for options in ["", "--embedded 2 --on 2"] {
        passes(&format!(
            r#"
            mosexec {options} --checkpoint saved --checkpoint-on TERM -- sh -c 'echo ready; until [ -e over ]; do :; done; echo end' \
                < <(:) > >(tee log > /dev/null) 2> >(cat > said) &
            job=$!; await 'grep -qs ready log'
            kill $job; wait $job || :
            touch over
            [ "$(mosexec --restart saved)" = end ]"#
        ));
    }
}

#[test]
fn checkpoints_that_keep_failing_are_reported_although_the_job_has_redirected_its_errors() {
    passes(
        r#"
        start mosexec --checkpoint saved --checkpoint-every 1 -- sh -c 'exec 2> /dev/null; exec perl -e "socket S, 16, 3, 0; sleep"' 2> said
        await 'grep -qs "no checkpoint.*4 times in a row" said'
        crash"#,
    );
}
