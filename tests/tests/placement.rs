//! `--best`: a new program waits for its node, and nothing else of the job does.

use testbed::cluster::Cluster;

/// Runs `script` under `--best`, with its log in the file `log` and its holds in `holds`.
fn placed(script: &str) -> String {
    let cluster = Cluster::of(2, "");
    let home = cluster.node(1);
    std::fs::write(home.directory().join("job"), script).expect("a file of our own");
    let job = "mkdir holds; HOMENODE_HOLDS=$PWD/holds HOMENODE_LOG=call=info mosexec --best -- bash job 2> log";
    home.script(job).ok()
}

#[test]
fn the_job_and_its_signals_go_on_while_a_program_is_being_placed() {
    let script = r#"
        for signal in KILL TERM; do
            printf 'order\nPlaced' > hold; mv hold holds/1.armed
            sleep 1000 &
            until [ -e holds/1.reached ]; do :; done
            /bin/echo meanwhile
            kill -$signal $!
            [ $signal = TERM ] || wait $!
            rm holds/1.reached
            wait $!; echo $?
        done"#;
    assert_eq!(placed(script), "meanwhile\n137\nmeanwhile\n143\n");
}

#[test]
fn the_daemon_is_not_asked_about_a_tiny_program() {
    let script = "until grep -q 'true.*at home, it ends sooner' log; do /bin/true; done; echo done";
    assert_eq!(placed(script), "done\n");
}
