//! Programs that leave with their children.

use super::*;

const HOST: NodeId = NodeId(1);

/// A job whose home is full.
fn job(nodes: u64) -> Job {
    let options = Options {
        places: true,
        has_tasks: true,
        is_locked: true,
        spares_home: true,
        ..Options::default()
    };
    let mut job = Job(Slots::new(HOME, options, None));
    job.0
        .offer(&offers(nodes, Link::LOOPBACK), Terms::default(), 0.0);
    job.start_driver();
    job
}

fn execute(job: &mut Job, (pid, parent): (Pid, Pid), name: &str) {
    job.0.forked(pid, parent);
    let birth = Birth {
        drives: name == "make",
        ..Birth::default()
    };
    job.0.executed(pid, program(name), &birth, NOW);
}

fn finish(job: &mut Job, pid: Pid, cpu: f64) {
    let usage = Usage {
        cpu,
        ..Usage::default()
    };
    job.0.ends(pid, usage, 0, NOW);
    job.0.ended(pid);
}

/// Runs a shell with these `children` at once. Returns the job, which has taken no step for a second such shell.
fn after_shell_with(nodes: u64, children: &[&str], are_awaited: bool) -> Job {
    let mut job = job(nodes);
    execute(&mut job, (10, DRIVER), "sh");
    assert_eq!(job.steps(), [Done::Start(10, Start::Probe)]);
    for (pid, name) in (11..).zip(children) {
        execute(&mut job, (pid, 10), name);
        job.0.release(pid, NOW);
    }
    for (pid, _) in (11..).zip(children).filter(|_| are_awaited) {
        finish(&mut job, pid, 0.5);
    }
    finish(&mut job, 10, 0.001);
    execute(&mut job, (20, DRIVER), "sh");
    job
}

#[test]
fn a_wrapper_leaves_with_its_children_unless_they_are_a_build_a_pool_or_a_daemon() {
    let start = |children: &[&str], are_awaited| after_shell_with(2, children, are_awaited).steps();
    assert_eq!(
        start(&["cc", "as"], true),
        [Done::Start(20, Start::Slot(HOST))]
    );
    for (children, are_awaited) in [
        (&["make"][..], true),
        (&["cc", "cc"], true),
        (&["cc"], false),
    ] {
        assert_eq!(
            start(children, are_awaited),
            [Done::Start(20, Start::Helper)],
            "{children:?}"
        );
    }
}

#[test]
fn a_bound_run_stays_and_the_next_leaves() {
    let mut job = after_shell_with(2, &["cc"], true);
    job.0.bind(20);
    assert_eq!(job.steps(), [Done::Start(20, Start::Helper)]);
    execute(&mut job, (21, DRIVER), "sh");
    assert_eq!(job.steps(), [Done::Start(21, Start::Slot(HOST))]);
}

#[test]
fn of_equal_hosts_a_task_takes_the_one_with_its_inputs() {
    for host in [NodeId(1), NodeId(2)] {
        let mut job = after_shell_with(3, &["cc"], true);
        job.0.locate_inputs(20, Some(host));
        assert_eq!(job.steps(), [Done::Start(20, Start::Slot(host))]);
    }
}

#[test]
fn a_long_task_takes_a_faster_core_but_does_not_wait_for_it_while_home_is_idle() {
    let mut job = after_shell_with(2, &["cc", "as", "ld"], true);
    let mut offers = offers(2, Link::LOOPBACK);
    offers[1].load.speed *= 2.0;
    job.0.offer(&offers, Terms::default(), 0.0);
    job.0.nodes.options.spares_home = false;
    assert_eq!(
        job.steps_at(NOW),
        [Done::Prepare(HOST), Done::Start(20, Start::Slot(HOME))]
    );
    finish(&mut job, 20, 1.5);
    execute(&mut job, (21, DRIVER), "sh");
    assert_eq!(job.steps(), [Done::Start(21, Start::Slot(HOST))]);
}
