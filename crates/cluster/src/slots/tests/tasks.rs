//! Programs that leave with their children.

use super::*;
use crate::tuning::{LONG_TASK, QUEUED_MAX};

const HOST: NodeId = NodeId(1);

/// A job whose home is full.
fn job(nodes: u64) -> Job {
    let options = Options {
        places: true,
        has_tasks: true,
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

/// Ends a task for each of the `drops`: `None` is a commit, and `true` a broken rule. Returns whether the next run
/// leaves, in that job and in the next.
fn leaves_after(drops: &[Option<bool>]) -> [bool; 2] {
    let mut first = after_shell_with(2, &["cc"], true);
    first.steps();
    for dropped in drops {
        match dropped {
            Some(is_by_rule) => first.0.drop_task(20, *is_by_rule),
            None => first.0.commit(20),
        }
    }
    finish(&mut first, 20, 0.5);
    let mut next = job(2);
    next.0.remember(&first.0.take_lessons());
    [first, next].map(|mut job| {
        (21..24).any(|pid| {
            execute(&mut job, (pid, DRIVER), "sh");
            let steps = [job.steps(), job.steps()];
            finish(&mut job, pid, 0.5);
            steps
                .iter()
                .flatten()
                .any(|it| *it == Done::Start(pid, Start::Slot(HOST)))
        })
    })
}

#[test]
fn a_program_that_is_mostly_dropped_stays_at_home_in_the_next_job_too() {
    assert_eq!(leaves_after(&[Some(true)]), [false; 2]);
    assert_eq!(leaves_after(&[Some(false); 3]), [false; 2]);
    assert_eq!(leaves_after(&[Some(false); 2]), [true; 2]);
    assert_eq!(leaves_after(&[None, Some(true)]), [true; 2]);
}

/// Returns a job with an idle home and a cold host of this `speed`, whose process 20 will compute for `cpu` seconds.
fn beside_host_of(speed: f32, cpu: f64) -> Job {
    let mut job = job(2);
    execute(&mut job, (9, DRIVER), "cc");
    job.steps();
    finish(&mut job, 9, cpu);
    let mut offers = offers(2, Link::LOOPBACK);
    offers[1].load.speed *= speed;
    job.0.offer(&offers, Terms::default(), 0.0);
    job.0.nodes.options.spares_home = false;
    job.spawn([20], "cc");
    job
}

/// The same with a host that has the code.
fn beside_warm_host_of(speed: f32, cpu: f64) -> Job {
    let (mut job, executable) = (beside_host_of(speed, cpu), program("cc").executable());
    job.0.prepare(HOST, executable, NOW, &mut Vec::new());
    job.0.prepared(HOST, executable);
    job
}

/// Returns the starts at `now`, while no further host becomes ready.
fn starts(job: &mut Job, now: Duration) -> Vec<Done> {
    let all = job.0.steps(|_| false, now).into_iter().map(Done::from);
    Vec::from_iter(all.filter(|done| matches!(done, Done::Start(..))))
}

#[test]
fn an_idle_home_never_waits_for_a_cold_host() {
    let at_home = [Done::Start(20, Start::Slot(HOME))];
    assert_eq!(starts(&mut beside_host_of(4.0, 60.0), NOW), at_home);
}

#[test]
fn also_a_short_task_leaves_an_idle_home_for_a_faster_core() {
    let on_host = [Done::Start(20, Start::Slot(HOST))];
    assert_eq!(beside_warm_host_of(4.0, 0.2).steps(), on_host);
}

#[test]
fn no_task_leaves_below_the_load_that_the_user_has_set() {
    let mut job = beside_warm_host_of(4.0, 5.0);
    job.0.nodes.terms.leave_above = 2.0;
    assert_eq!(job.steps(), [Done::Start(20, Start::Slot(HOME))]);
}

#[test]
fn a_slow_home_takes_no_task_that_a_host_finishes_sooner_behind_its_queue() {
    let mut job = beside_warm_host_of(4.0, 1.0);
    assert_eq!(job.steps(), [Done::Start(20, Start::Slot(HOST))]);
    assert_eq!(starts(job.spawn(21..23, "cc"), NOW), []);
    assert_eq!(job.0.occupancy().wasted, Some((Why::NoGain, vec![HOME])));
    assert_eq!(
        starts(job.spawn([23], "cc"), NOW),
        [Done::Start(23, Start::Slot(HOME))]
    );
}

/// Returns a job whose two nodes have a task each, and in which process 22 has waited since `NOW`.
fn with_one_waiting(cpu: f64) -> Job {
    let mut job = beside_host_of(1.0, cpu);
    let both = [(20, HOME), (21, HOST)].map(|(pid, node)| Done::Start(pid, Start::Slot(node)));
    job.0.prepared(HOST, program("cc").executable());
    assert_eq!(starts(job.spawn(21..23, "cc"), NOW), both);
    job
}

#[test]
fn a_task_takes_the_first_core_that_is_free() {
    for (first, node) in [(20, HOME), (21, HOST)] {
        let mut job = with_one_waiting(1.0);
        finish(&mut job, first, 1.0);
        assert_eq!(job.steps(), [Done::Start(22, Start::Slot(node))]);
    }
}

#[test]
fn a_program_that_would_run_natively_waits_for_no_longer_than_it_computes_or_the_limit() {
    for (cpu, longest) in [(1.0, Duration::from_secs(1)), (60.0, QUEUED_MAX)] {
        let mut job = with_one_waiting(cpu);
        assert_eq!(starts(&mut job, NOW + longest / 2), []);
        assert_eq!(starts(&mut job, NOW + longest).len(), 1);
    }
}

#[test]
fn the_queue_of_programs_that_would_run_natively_is_bounded() {
    let mut job = with_one_waiting(1.0);
    starts(job.spawn(100..400, "cc"), NOW);
    assert_eq!(job.0.waiting.len(), crate::slots::starts::EXAMINED_MAX);
}

#[test]
fn the_wait_for_a_cold_host_is_no_wait_for_a_core() {
    let (mut job, later) = (beside_host_of(1.0, 1.0), NOW + QUEUED_MAX);
    job.0.nodes.options.spares_home = true;
    assert_eq!(starts(job.spawn([21], "cc"), NOW), []);
    job.0.prepared(HOST, program("cc").executable());
    assert_eq!(
        starts(&mut job, later),
        [Done::Start(20, Start::Slot(HOST))]
    );
}

#[test]
fn a_build_starts_one_host_before_its_first_task() {
    let mut job = job(4);
    assert_eq!(job.steps_at(Duration::ZERO), []);
    assert_eq!(job.steps_at(NOW), [Done::Prepare(HOST)]);
    execute(&mut job, (10, DRIVER), "make");
    assert_eq!(job.steps_at(NOW * 9), []);
}

/// Returns how a short tool starts in a job whose host has its executable. In the last job it has mapped much code,
/// itself or in a child if it `is_wrapped`.
fn start_in_next_job(is_wrapped: bool) -> Vec<Done> {
    let (mut first, much) = (job(2), 200 << 20);
    run_tool(&mut first, 10, (0.05, much), is_wrapped);
    let mut next = beside_host_of(1.0, 5.0);
    next.steps();
    next.0.remember(&first.0.take_lessons());
    next.0.prepared(HOST, program("tool").executable());
    next.0.forked(29, DRIVER);
    let version = Program::new(b"tool", &["--version"]);
    next.0.executed(29, version, &Birth::default(), NOW);
    next.steps();
    let own = if is_wrapped { 1 << 20 } else { much };
    next.0.ends(29, Usage::default(), own, NOW);
    next.0.ended(29);
    execute(&mut next, (30, DRIVER), "tool");
    next.steps()
}

#[test]
fn the_next_job_counts_the_code_that_the_host_lacks() {
    assert_eq!(start_in_next_job(true), [Done::Start(30, Start::Helper)]);
    assert_eq!(
        start_in_next_job(false),
        [Done::Start(30, Start::Slot(HOST))]
    );
}

#[test]
fn other_arguments_do_not_send_a_short_program_with_much_code_away() {
    let mut job = beside_host_of(1.0, 5.0);
    job.steps();
    run_tool(&mut job, 30, (0.05, 200 << 20), false);
    job.0.forked(32, DRIVER);
    let other = Program::new(b"tool", &["--other"]);
    job.0.executed(32, other, &Birth::default(), NOW);
    assert_eq!(job.steps(), [Done::Start(32, Start::Helper)]);
}

/// Returns a job in which a run of `cc` has taken so much `cpu` time, and whose driver has then executed ten more.
fn burst_after_run_of(cpu: f64) -> Job {
    let mut job = job(2);
    execute(&mut job, (9, DRIVER), "cc");
    job.steps();
    finish(&mut job, 9, cpu);
    job.spawn(10..20, "cc");
    job
}

#[test]
fn a_burst_of_a_program_that_was_short_does_not_crowd_home() {
    let mut job = burst_after_run_of(0.01);
    let helpers = |pids: [Pid; 2]| pids.map(|pid| Done::Start(pid, Start::Helper));
    assert_eq!(job.steps(), helpers([10, 11]));
    // One is short again, and one sleeps.
    finish(&mut job, 10, 0.0);
    job.0.sampled(11, Usage::default(), || false, NOW);
    assert_eq!(job.steps(), helpers([12, 13]));
    job.compute(12, 0.1);
    assert_eq!(job.steps(), []);
    job.compute(12, 0.3);
    let mut started = job.steps();
    started.extend(starts(&mut job, NOW + QUEUED_MAX));
    let to_host = (14..20).map(|pid| Done::Start(pid, Start::Slot(HOST)));
    assert_eq!(started, Vec::from_iter(to_host));
}

#[test]
fn a_burst_of_a_tiny_program_starts_at_once() {
    assert_eq!(burst_after_run_of(0.001).steps().len(), 10);
}

/// Returns a job with four warm hosts, in which so many `helpers` have run at home beside a task.
fn after_helpers(helpers: Pid) -> Job {
    let mut job = after_shell_with(5, &["cc"], true);
    job.steps();
    for pid in 100..100 + helpers {
        execute(&mut job, (pid, DRIVER), "rm");
        job.steps();
        job.0.ended(pid);
    }
    job.0.nodes.options.spares_home = false;
    (1..5).for_each(|host| job.0.prepared(NodeId(host), program("sh").executable()));
    job
}

#[test]
fn home_computes_only_while_the_helpers_of_tasks_leave_it_time() {
    let at_home = |helpers| {
        let steps = after_helpers(helpers).spawn(21..29, "sh").steps();
        let is_home = |done: &&Done| matches!(done, Done::Start(_, Start::Slot(HOME)));
        steps.iter().filter(is_home).count()
    };
    assert_eq!([0, 1000].map(at_home), [1, 0]);
}

/// Returns a job whose hosts all have a task, whose home has so many `runnable` threads, and whose process 24 is new.
fn with_full_hosts(runnable: f32) -> Job {
    let mut job = after_helpers(1000);
    job.spawn(21..24, "sh").steps();
    let mut offers = offers(5, Link::LOOPBACK);
    offers[0].load.runnable = runnable;
    job.0.offer(&offers, Terms::default(), 0.0);
    job.spawn([24], "sh");
    job
}

#[test]
fn a_task_waits_for_a_host_while_home_needs_its_core_for_serving() {
    let (mut job, later) = (with_full_hosts(1.0), NOW + LONG_TASK);
    assert_eq!(job.0.steps(|_| true, later), []);
    assert!(job.0.is_waiting(24));
    assert_eq!(job.0.occupancy().wasted.map(|(_, idle)| idle), Some(vec![]));
    job.0.nodes.helped = 0.0;
    let steps = job.0.steps(|_| true, later).into_iter().map(Done::from);
    assert_eq!(Vec::from_iter(steps), [Done::Start(24, Start::Slot(HOME))]);
}

#[test]
fn an_idle_home_keeps_no_core_for_serving_long_tasks() {
    let steps = with_full_hosts(0.0).0.steps(|_| true, NOW + LONG_TASK);
    let steps = Vec::from_iter(steps.into_iter().map(Done::from));
    assert_eq!(steps, [Done::Start(24, Start::Slot(HOME))]);
}

/// Runs a tool as process `pid` for so much `cpu` time, and returns whether that was at home. It maps so many bytes of
/// `files`, itself or in a child if it `is_wrapped`.
fn run_tool(job: &mut Job, pid: Pid, (cpu, files): (f64, u64), is_wrapped: bool) -> bool {
    execute(job, (pid, DRIVER), "tool");
    if job.steps() == [Done::Start(pid, Start::Slot(HOST))] {
        return false;
    }
    let worker = pid + Pid::from(is_wrapped);
    if is_wrapped {
        execute(job, (worker, pid), "nm");
        job.0.release(worker, NOW);
    }
    let usage = Usage {
        cpu,
        ..Usage::default()
    };
    job.0.ends(worker, usage, files, NOW);
    job.0.ended(worker);
    job.0.ended(pid);
    true
}

/// Returns how many such runs stay at home before one leaves.
fn runs_at_home(cpu: f64, files: u64, is_wrapped: bool) -> usize {
    let mut job = job(2);
    job.0.nodes.options.spares_home = false;
    execute(&mut job, (9, DRIVER), "long");
    job.steps();
    job.compute(9, 5.0);
    let stays = |pid: &Pid| run_tool(&mut job, *pid, (cpu, files), is_wrapped);
    (10..2000).step_by(2).take_while(stays).count()
}

#[test]
fn a_short_program_with_much_code_leaves_when_its_runs_have_paid_for_a_copy() {
    for is_wrapped in [false, true] {
        let runs = |(cpu, files)| runs_at_home(cpu, files, is_wrapped);
        let [small, long, short] = [(0.05, 1 << 20), (0.5, 200 << 20), (0.05, 200 << 20)].map(runs);
        assert_eq!([small, long], [1, 1]);
        assert!((100..300).contains(&short), "{short}");
    }
}
