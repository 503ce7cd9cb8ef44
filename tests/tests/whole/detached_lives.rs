//! Seeded histories of detached jobs. They cut the power of either side, press Ctrl-C, and run `--attach`, `--cancel`,
//! `--fetch` and `--discard` at any step, also at once.
//!
//! Each byte of the native run is at home, or is saved and named; no status 0 says otherwise; no draft or process
//! stays. The gate checks that on the product's state machine in a model of both machines. The soak checks it on the
//! programs. `HISTORIES` sets their number.

use std::collections::BTreeSet;

use homenode_tests::{Random, seed};
use whole::life::{Action, Answer, Changes, Collector, Event, Life, Progress, Step};

use super::detached::TOOLS;
use super::{NOTHING_LEFT, run};

/// The writes of a job's command, and of a process that may outlive that. Each makes a file and a byte of output.
const WRITES: [usize; 2] = [3, 4];
const FETCH_FAILED: i32 = 125 << 8;

fn histories(usual: u64) -> impl Iterator<Item = (u64, Random)> {
    let count = std::env::var("HISTORIES").map_or(usual, |count| count.parse().expect("a number"));
    (0..count)
        .map(|number| seed() << 32 | number)
        .map(|seed| (seed, Random::new(seed)))
}

type Files = BTreeSet<(usize, usize)>;

/// The runtime that runs the job. It is lost with its host's power.
#[derive(Debug, Default)]
struct Runtime {
    life: Life,
    /// The writes of each process so far, and its status once it has ended.
    processes: [(usize, Option<i32>); 2],
    unconfirmed: Files,
    output: usize,
    is_ending: bool,
}

/// What the host's disk has of the job's directory.
#[derive(Debug, Default)]
struct Directory {
    output: usize,
    status: Option<i32>,
}

#[derive(Debug)]
struct Attach {
    collector: Collector,
    shown: usize,
    /// Whether it has had the host forget the job.
    has_forgotten: bool,
}

#[derive(Debug, Default)]
struct World {
    runtime: Option<Runtime>,
    directory: Option<Directory>,
    saved: Files,
    is_host_full: bool,
    /// Who has locked the saved changes: one of the attaches, or else an ordinary `--fetch`.
    fetcher: Option<Option<usize>>,
    at_home: Files,
    is_home_full: bool,
    is_connected: bool,
    /// Whether home's record exists, and is expendable.
    record: Option<bool>,
    attaches: [Option<Attach>; 2],
    /// What the checks know: all writes, whether a power cut has destroyed some, and the statuses that were reported.
    written: Files,
    is_destroyed: bool,
    reported: Vec<i32>,
}

impl World {
    fn new() -> World {
        let mut world = World {
            runtime: Some(Runtime::default()),
            directory: Some(Directory::default()),
            is_connected: true,
            record: Some(false),
            ..World::default()
        };
        world.apply(Event::Began);
        world
    }

    /// Returns the life as the job's runtime has it, or as a later one finds it. `None`: the host has nothing.
    fn life(&self) -> Option<Life> {
        let found = self.directory.as_ref().map(|it| Life::found(it.status));
        found.map(|found| self.runtime.as_ref().map_or(found, |it| it.life))
    }

    fn apply(&mut self, event: Event) {
        let Some(mut life) = self.life() else { return };
        let action = life.apply(event);
        self.runtime.iter_mut().for_each(|it| it.life = life);
        let mut processes = self.runtime.iter_mut().flat_map(|it| &mut it.processes);
        match action {
            Some(Action::Kill) => {
                processes.for_each(|(_, end)| _ = end.get_or_insert(libc::SIGKILL))
            }
            // The processes take their time.
            Some(Action::Terminate) | None => {}
            Some(Action::CommitStatus) => {
                self.directory.as_mut().expect("the directory").status = life.status()
            }
            Some(Action::Remove) => {
                assert!(processes.all(|(_, end)| end.is_some()), "a process stays");
                self.directory = None;
            }
        }
    }

    /// Lets a process write, end, or die of SIGTERM.
    fn compute(&mut self, process: usize, obeys: bool) {
        let Some(runtime) = &mut self.runtime else {
            return;
        };
        let is_signalled = matches!(runtime.life, Life::Running(Some(_)));
        match &mut runtime.processes[process] {
            (_, Some(_)) => {}
            (_, end) if is_signalled && obeys => *end = Some(libc::SIGTERM),
            (writes, end) if *writes == WRITES[process] => *end = Some(0),
            (writes, _) => {
                *writes += 1;
                runtime.output += 1;
                runtime.unconfirmed.insert((process, *writes));
                self.written.insert((process, *writes));
            }
        }
        self.reap();
    }

    /// Reports as the job's leader does.
    fn reap(&mut self) {
        if let Some([(_, Some(status)), (_, Some(_))]) =
            self.runtime.as_ref().map(|it| it.processes)
        {
            self.apply(Event::Emptied(status));
        }
    }

    /// Lets the runtime take its next step.
    fn serve(&mut self, is_idle_for_long: bool) {
        let is_attached = self.attaches.iter().any(Option::is_some) && self.is_connected;
        let Some(runtime) = &mut self.runtime else {
            return;
        };
        if runtime.is_ending && !runtime.unconfirmed.is_empty() {
            if !self.is_host_full {
                self.saved.append(&mut runtime.unconfirmed);
            }
        } else if runtime.is_ending {
            self.apply(Event::ChangesSecured);
            self.runtime = None;
        } else if self.is_connected && !self.is_home_full && !runtime.unconfirmed.is_empty() {
            self.at_home.extend(runtime.unconfirmed.pop_first());
        } else if !runtime.life.needs_container() {
            runtime.is_ending = !is_attached && (is_idle_for_long || !self.is_connected);
        } else if runtime.life.status().is_some() && !self.is_host_full {
            self.directory.as_mut().expect("the directory").output = runtime.output;
            self.apply(Event::OutputSynced);
        }
    }

    /// Lets the fetch of this `fetcher` take a step. Returns its status at its end.
    fn fetch(&mut self, fetcher: Option<usize>) -> Option<i32> {
        if *self.fetcher.get_or_insert(fetcher) != fetcher {
            return Some(0);
        }
        let missing = self.saved.difference(&self.at_home).next().copied();
        let status = match missing {
            Some(_) if self.is_home_full => FETCH_FAILED,
            Some(file) => return self.at_home.replace(file).and(None),
            None => 0,
        };
        self.saved.retain(|_| status != 0);
        self.fetcher = None;
        Some(status)
    }

    fn changes(&self) -> Changes {
        match self
            .runtime
            .as_ref()
            .is_some_and(|it| !it.unconfirmed.is_empty())
        {
            true if self.is_home_full => Changes::Saved,
            true => Changes::InTransit,
            false if self.saved.is_empty() => Changes::AtHome,
            false if self.fetcher.is_some() => Changes::InTransit,
            false => Changes::Saved,
        }
    }

    /// Lets an `--attach` take a step.
    fn attach(&mut self, index: usize) {
        let Some(mut own) = self.attaches[index].take() else {
            return;
        };
        let is_reached = !self.runtime.as_ref().is_some_and(|it| it.is_ending);
        self.is_connected |= is_reached;
        let progress = match (own.collector.step, self.life()) {
            (Step::Report(_), _) => Some(Progress::Reported(false)),
            (Step::Leave(status), _) => {
                return assert!(status != 0, "it succeeds without its changes");
            }
            (Step::Collect(status), _) if !own.has_forgotten => {
                self.check_report(status, &own);
                self.record = self.record.and(Some(true));
                own.has_forgotten = is_reached;
                is_reached.then(|| self.apply(Event::Collected)).and(None)
            }
            (Step::Collect(_), _) => return self.record = None,
            (_, None) => return assert_ne!(self.record.take(), Some(false), "the record stays"),
            _ if !is_reached => None,
            (Step::Fetch, _) => {
                // Home withdraws the failed changes, and the host saves them.
                let failed = self
                    .runtime
                    .as_mut()
                    .filter(|_| !self.is_host_full && self.fetcher.is_none());
                failed
                    .into_iter()
                    .for_each(|it| self.saved.append(&mut it.unconfirmed));
                self.fetch(Some(index)).map(Progress::Fetched)
            }
            (Step::Follow, Some(life)) => {
                if own.collector.cancels {
                    self.apply(Event::Cancelled);
                }
                let on_disk = self.directory.as_ref().expect("the directory").output;
                let output = self.runtime.as_ref().map_or(on_disk, |it| it.output);
                let answer = life.answer(own.collector.leaves_saved, || self.changes());
                if matches!(answer, Answer::Show | Answer::End(_)) {
                    own.shown = own.shown.max(output);
                }
                match answer {
                    Answer::Show | Answer::Wait => None,
                    Answer::Fetch => Some(Progress::Unfetched),
                    Answer::End(status) => Some(Progress::Ended(status)),
                }
            }
        };
        progress.inspect(|progress| own.collector.advance(*progress));
        self.attaches[index] = Some(own);
    }

    fn check_report(&mut self, status: i32, attach: &Attach) {
        let native: usize = WRITES.iter().sum();
        if status == 0 {
            assert_eq!(
                (self.at_home.len(), attach.shown),
                (native, native),
                "a success without all bytes"
            );
        } else if !attach.collector.cancels && !self.is_destroyed {
            assert_eq!(
                self.at_home, self.written,
                "it is collected without all of its changes"
            );
        }
        self.reported.push(status);
    }

    fn interrupt(&mut self, index: usize) {
        self.attaches[index] = None;
        self.fetcher.take_if(|fetcher| *fetcher == Some(index));
    }

    fn start(&mut self, index: usize, cancels: bool) {
        if self.record.is_some() {
            self.attaches[index].get_or_insert(Attach {
                collector: Collector::new(cancels),
                shown: 0,
                has_forgotten: false,
            });
        }
    }

    /// Does something at random, and says what.
    fn step(&mut self, random: &mut Random) -> &'static str {
        let (index, coin) = (random.below(2) as usize, random.percent(50));
        let (what, act): (_, &dyn Fn(&mut World)) = match random.below(200) {
            0..55 => ("a process runs", &|it| it.compute(index, coin)),
            55..95 => ("the runtime runs", &|it| it.serve(coin)),
            95..150 => ("an attach runs", &|it| it.attach(index)),
            150..164 => ("--attach", &|it| it.start(index, false)),
            164..166 => ("--cancel", &|it| it.start(index, true)),
            166..172 => ("Ctrl-C", &|it| it.interrupt(index)),
            172..182 => ("--fetch runs", &|it| _ = it.fetch(None)),
            182..185 => ("--discard", &|it| {
                if it.directory.is_none() && it.fetcher.is_none() && !it.saved.is_empty() {
                    (it.saved, it.is_destroyed) = (Files::new(), true);
                }
            }),
            185..188 => ("ten seconds pass", &|it| {
                it.apply(Event::GraceExpired);
                it.reap();
            }),
            188..191 => ("home's disk fills or empties", &|it| {
                it.is_home_full ^= true
            }),
            191..193 => ("the host's disk fills or empties", &|it| {
                it.is_host_full ^= true
            }),
            193..198 => ("home loses power", &|it| {
                (it.attaches, it.fetcher, it.is_connected) = ([None, None], None, false)
            }),
            _ => ("the host loses power", &|it| {
                it.is_destroyed |= it
                    .runtime
                    .take()
                    .is_some_and(|it| !it.unconfirmed.is_empty());
                it.fetcher = None;
            }),
        };
        act(self);
        what
    }

    /// Lets all end well from here on.
    fn conclude(&mut self) {
        (self.is_home_full, self.is_host_full) = (false, false);
        for round in 0..100 {
            self.compute(round % 2, true);
            self.serve(true);
            self.start(0, false);
            (0..2).for_each(|index| self.attach(index));
            if self.fetcher == Some(None) {
                self.fetch(None);
            }
        }
        let is_left = self.runtime.is_some() || self.directory.is_some() || self.record.is_some();
        assert!(!is_left && !self.reported.is_empty(), "the job stays");
        assert!(
            self.is_destroyed || &self.at_home | &self.saved == self.written,
            "a change is lost"
        );
    }
}

#[test]
fn in_no_history_of_the_state_machine_is_a_job_collected_without_all_of_it() {
    let mut statuses = BTreeSet::new();
    for (seed, mut random) in histories(20_000) {
        let (mut world, mut history) = (World::new(), Vec::new());
        let lived = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            for _ in 0..random.below(150) {
                history.push(world.step(&mut random));
            }
            world.conclude();
        }));
        assert!(lived.is_ok(), "seed {seed}: {history:?} {world:?}");
        statuses.extend(world.reported);
    }
    assert_eq!(
        Vec::from_iter(statuses),
        [0, libc::SIGKILL, libc::SIGTERM, 74 << 8]
    );
}

/// A job that appends, overwrites, renames and removes, and whose second half outlives its command. It calls `pause`
/// between its steps.
const JOB: &str = r#"cat > job <<'END'
chdir shift; $| = 1; opendir D, '.'; readdir D; open L, '>>log'; open P, '+<progress'; $stops = shift;
for $step (1..6) {
    exit if $step == 4 && fork;
    kill STOP, $$ if $stops;
    syswrite L, "$step\n"; sysseek P, 0, 0; syswrite P, $step; mkdir "d$step"; rename "old$step", "d$step/old"; unlink "gone$step";
    for (1..20) { open F, ">d$step/$_"; print F "$step $_\n" x 999; close F } print "step $step\n";
}
END
for tree in native work; do mkdir $tree; (cd $tree; echo 0 | tee log progress old{1..6} gone{1..6} > /dev/null); done
perl job native 0 | cat > native.out; $W -q --detach train perl job work 1; paused
attach() { n=$((n + 1)); { mosexec --whole --$1 train > $n.out 2> $n.err; echo $? > $n.status; } 2> /dev/null & }
go() { pkill -CONT -r T perl; }
"#;

#[test]
fn in_no_history_of_the_programs_is_a_job_collected_without_all_of_it() {
    const ACTIONS: [(&str, u64); 8] = [
        ("go", 30),
        ("attach attach", 20),
        ("pkill -TERM -n -x mosexec", 10),
        ("pkill -9 'homenode-(guard|whole|redial)|mosexec'", 20),
        ("$W --linger 0 --fetch &> /dev/null &", 8),
        ("$W --linger 0 --discard &> /dev/null &", 8),
        ("touch harmed; attach cancel", 2),
        ("touch harmed; pkill -9 homenode-runtim", 2),
    ];
    let actions = ACTIONS
        .iter()
        .flat_map(|(action, share)| (0..*share).map(|_| *action));
    let actions = Vec::from_iter(actions);
    for (seed, mut random) in histories(4) {
        let step = |_| {
            format!(
                "{}\nsleep 0.{:02}\n",
                random.pick(&actions),
                random.below(30)
            )
        };
        let history = String::from_iter((0..25).map(step));
        let said = run(&format!(
            r#"{TOOLS}{JOB}{history}
            while [ -e .local/state/homenode/detached/train/job.json ]; do
                attach attach; while kill -0 $! 2> /dev/null; do go; sleep 0.1; done
            done; wait; {NOTHING_LEFT}
            for status in $(grep -lx 0 *.status); do cmp native.out ${{status%status}}out; rm -f harmed; done
            [ -e harmed ] || {{ diff -r native work; find work ! -newermt 1971-01-01; grep -x 74 *.status; }}
            find work -name '.homenode*'; find .local/state/homenode -mindepth 2 ! -name 'draft*'; tail *.err *.status >&2"#
        ));
        assert_eq!(said.stdout, "", "seed {seed}: {history}{}", said.stderr);
    }
}
