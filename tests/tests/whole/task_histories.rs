//! Seeded histories of tasks: each outcome is one that native processes could have had. `task_histories.py` has their
//! program. `HISTORIES` sets their number.

use homenode_tests::seed;

use super::{NOTHING_LEFT, output};

/// Runs a `script` for each seed, which is in `$SEED`. `step TEXT` runs the program, as a kind of its own for each
/// text: so no drop keeps the next one at home. The file `places` says where the steps have had their effects.
fn for_each_seed(script: &str, check: impl Fn(u64, String)) {
    let count = std::env::var("HISTORIES").map_or(1, |count| count.parse().expect("a number"));
    for seed in (0..count).map(|number: u64| seed() << 32 | number) {
        let program = include_str!("task_histories.py");
        let said = output(&format!(
            r#"cat > program <<'END'
#!/usr/bin/python3 -S
{program}
END
            chmod +x program; export SEED={seed} NAMESPACE=$(readlink /proc/self/ns/pid) TOP=$PWD
            step() {{ STEP=$1 $TOP/program --$(md5sum <<< $1 | tr 0-9 g-p | cut -c -9) 2>> $TOP/places; }}
            export -f step await; {script}; {NOTHING_LEFT}"#
        ));
        check(seed, said);
    }
}

#[test]
fn random_calls_of_tasks_have_the_native_results_and_leave_the_native_files() {
    let script = r#"steps='step first; for n in $(seq 40); do step "serial $SEED-$n"; done; step tree'
        mkdir native tasks; (cd native; bash -c "$steps" > ../expected); rm places; cd tasks
        BURNS=1 mosexec --tasks --spare-home --embedded 2 --linger 0 bash -c "$steps" > ../got
        diff ../expected ../got; grep -c there ../places"#;
    for_each_seed(script, |seed, said| {
        let committed = said.trim().parse::<u32>();
        assert!(committed.is_ok_and(|it| it >= 20), "seed {seed}: {said}");
    });
}

/// Two hosts and home have rivals at once. Some get signals, and a host is lost on the way.
#[test]
fn rivals_exclude_each_other_wherever_they_run() {
    let script = r#"mkdir -p claims own queue rooms/{0,1,2} said; touch queue/{0,1,2} log killed; printf 0 > counter
        seq 100 999 > list; exec 3< list
        cat > job <<'END'
step first; RANDOM=$SEED
for round in $(seq 8); do
    for n in 1 2 3 4; do
        flags=; [ $n != 4 ] || flags=-march=native
        CFLAGS=$flags STEP="rival $SEED-$round-$n" ./program --r$(tr 0-9 a-j <<< $round$n) > said/$round-$n 2>> places &
    done
    victim=$(jobs -p | sed -n $((RANDOM % 8 + 1))p); signals=(KILL TERM USR1 STOP); sleep 0.$((RANDOM % 3))
    [ -z "$victim" ] || { kill -${signals[RANDOM % 4]} $victim; echo $round >> killed; sleep 0.05; kill -CONT $victim; } 2> /dev/null
    [ $round != 6 ] || kill -9 $(pgrep -o homenode-runtim)
    while [ -n "$(jobs -p)" ]; do wait; jobs > /dev/null; done 2> /dev/null
done
END
        BURNS=1 mosexec -q --tasks --spare-home --embedded 3 --linger 0 bash job 2> /dev/null
        step audit || cat places; grep -c there places"#;
    for_each_seed(script, |seed, said| {
        let committed = said.trim().parse::<u32>();
        assert!(committed.is_ok_and(|it| it > 0), "seed {seed}: {said}");
    });
}
