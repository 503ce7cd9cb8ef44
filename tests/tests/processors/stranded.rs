//! A guest that has data in registers which home lacks is not lost by surprise. Home claims to have no AVX.

use super::{has_more_than_home, output_of};

const WHY: &str =
    "it has data in AVX registers, which home's processor lacks, so it cannot return home";
/// Finds the only runtime of the last job, a child of its home proxy.
const RUNTIME: &str = r#"proxy=$(awk '/^TracerPid/ { print $2 }' /proc/$!/status)
    runtime=$(ps -o pid=,comm= --ppid $proxy | awk '/runtim/ { print $1; exit }')"#;

fn run(script: &str, check: impl FnOnce(&str) -> bool) {
    if has_more_than_home() {
        let said = output_of("home-registers", script);
        assert!(check(&said), "{said}");
    }
}

#[test]
fn mosps_says_so_before_any_attempt_and_only_of_such_a_guest() {
    let script = "for what in hold written; do
            rm -f moved out; $away ./features $what > out & await grep -q ready out
            mosps --why $!; touch moved; wait $!; cat out
        done";
    run(script, |said| {
        said.contains(&format!("{WHY}.\nready\nkept\n"))
            && said.ends_with("free to move.\nready\nno\n")
    });
}

#[test]
fn a_drain_says_so_once_and_the_loss_gives_no_false_advice() {
    let script = format!(
        "$away ./features hold > out 2>&1 & await grep -q ready out; {RUNTIME}
        kill $runtime; await grep -q 'will end' out; sleep 1; kill -KILL $runtime; wait $! || cat out"
    );
    run(&script, |said| {
        said.matches(WHY).count() == 1 && said.contains("is lost") && !said.contains("--survive")
    });
}

#[test]
fn a_drain_moves_it_to_another_host_that_has_the_registers() {
    let script = format!(
        "mosexec --embedded 3 --on 2 ./features hold > out 2>&1 & await grep -q ready out; {RUNTIME}
        migrate $! 3; await migrate $! 2; kill $runtime; await test ! -e /proc/$runtime/exe
        mosps -o pid,host | awk -v pid=$! '$1 == pid {{ print $2 }}'; touch moved; wait $!; cat out"
    );
    run(&script, |said| said == "3\nready\nkept\n");
}

#[test]
fn its_checkpoint_restarts_with_such_a_host_and_only_so() {
    let script = r#"$away ./features family > out & await sh -c '[ $(grep -o ready out | wc -l) = 2 ]'
        migrate $! checkpoint saved --kill; wait $! || touch moved
        mosexec --restart saved 2>&1 || echo $?
        for fault in capture rebuild; do
            HOMENODE_FAULT=home-registers,$fault mosexec --embedded 2 --on 1 --restart saved 2>&1 | grep -m 1 -o 'cannot be restarted now'
        done
        for node in 1 2; do mosexec --embedded 2 --on $node --restart saved >> out; done
        grep -o 'kept\|lost' out | sort -u"#;
    run(script, |said| {
        said.contains(
            "it has data in AVX registers, which neither this processor nor a host of the job has",
        ) && said.ends_with("125\ncannot be restarted now\ncannot be restarted now\nkept\n")
    });
}

#[test]
fn the_registers_in_the_frame_of_a_signal_count_too() {
    for what in ["handler", "nodefer"] {
        let script = format!(
            "$away ./features {what} > out & await grep -q ready out; migrate $! home 2>&1 || echo stays; touch moved; wait $!; cat out"
        );
        run(&script, |said| {
            said.contains("it is in a signal handler") && said.ends_with("stays\nready\nkept\n")
        });
    }
}
