//! One parallel build on an otherwise idle cluster: how much sooner it ends, and what limits it.
//!
//! Each file passes through a list of stages. The stages on a node share its cores equally, and those of one thread share
//! that thread. Compilers are placed by [`place`], as in a real cluster.

use std::collections::VecDeque;
use std::time::Duration;

use crate::candidates::Rules;
use crate::explanation::Action;
use crate::link::{Link, Traffic};
use crate::load::{Known, Load, NodeId};
use crate::placement::{Job, Start, place};
use crate::program::{Basis, Learned, Need, Program};
use crate::random::Random;
use crate::settings::Settings;

// CPU times for one file in seconds, from a profile of a C build on eight emulated nodes.
/// Of make.
const MAKE: f64 = 0.0006;
/// Of the compiler's driver, and of the assembler.
const DRIVER: f64 = 0.003;
const ASSEMBLER: f64 = 0.005;
/// Of the node daemon for one decision, and more for each node that it weighs.
const DECISION: f64 = 0.0005;
const DECISION_PER_NODE: f64 = 5e-6;
/// Of the tracer, with its stops of driver and assembler, if the compiler runs at home and on a host.
const TRACER_NEAR: f64 = 0.002;
const TRACER_FAR: f64 = 0.003;
/// Of the deputy and the home proxy's other threads.
const SERVING: f64 = 0.008;
/// Of the runtime, and of the guest for its stops.
const HOSTING: f64 = 0.01;
/// Round trips of a compiler, with its start and its end.
const ROUND_TRIPS: f64 = 11.0;
/// CPU time at each end for a job's first compiler on a host: the runtime starts, and checks the compiler's files.
const FIRST: f64 = 0.03;
/// Round trips that it makes more in a first build, and the CPU time of each at home, with the files that it prefetches.
const COLD_ROUND_TRIPS: f64 = 65.0;
const COLD_CALL: f64 = 0.001;

const HOME: usize = 0;

/// A cluster and a build.
#[derive(Debug, Clone, Copy)]
pub struct Build {
    /// Nodes, home included.
    pub nodes: usize,
    /// Cores of home.
    pub home_cores: u16,
    /// Cores of each other node.
    pub host_cores: u16,
    /// Speed of all cores.
    pub speed: f64,
    /// Time of a round trip in seconds.
    pub round_trip: f64,
    /// Source files.
    pub files: usize,
    /// Mean CPU time of a compiler in seconds, at speed 1.
    pub seconds: f64,
    /// The number of `make -j`.
    pub jobs: usize,
    /// Whether the cluster has never seen this build.
    pub is_first: bool,
}

/// Something whose time the stages share.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Resource {
    /// The one thread of make.
    Make,
    /// The node daemon, which decides for one program at a time.
    Daemon,
    /// The one thread of the tracer.
    Tracer,
    /// The cores of home, for all but compilers. Those threads use them, too.
    Home,
    /// The cores of all nodes, for compilers.
    Cluster,
}

const RESOURCES: [Resource; 5] = [
    Resource::Make,
    Resource::Daemon,
    Resource::Tracer,
    Resource::Home,
    Resource::Cluster,
];

/// The result of a build.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Outcome {
    /// Time on one core without Homenode, divided by that in the cluster.
    pub speed_up: f64,
    /// The resource that was busy for the largest share of the time.
    pub limit: Resource,
    /// That share.
    pub busy: f64,
}

#[derive(Debug, Clone, Copy)]
enum Stage {
    /// Takes so much CPU time.
    Use(Resource, f64),
    /// Takes so many seconds, and no resource.
    Wait(f64),
    /// The compiler is placed.
    Place,
    /// This host now has its runtime and the headers.
    Ready(usize),
    /// Waits for that.
    AwaitReady(usize),
    /// The compiler has ended.
    Compiled,
}

/// One file that is being built.
struct Task {
    stages: VecDeque<Stage>,
    /// The node of its compiler, while that runs.
    node: Option<usize>,
}

struct Simulation {
    build: Build,
    tasks: Vec<Task>,
    /// Compilers on each node.
    compilers: Vec<u32>,
    /// The hosts that have had one.
    warm: Vec<NodeId>,
    /// Whether each node has passed [`Stage::Ready`].
    is_ready: Vec<bool>,
    /// What the daemon expects of a compiler.
    need: Need,
    /// CPU time that each resource has given.
    given: [f64; RESOURCES.len()],
    now: f64,
    random: Random,
}

impl Build {
    /// 64 small C files on eight nodes with a fifth of a core each. These stand still when their share is used up, which makes
    /// round trips long.
    pub fn rack(is_first: bool) -> Build {
        Build {
            nodes: 8,
            home_cores: 1,
            host_cores: 1,
            speed: 0.2,
            round_trip: 0.008,
            files: 64,
            seconds: 0.22,
            jobs: 16,
            is_first,
        }
    }

    /// A repeated build of 20 files for each core, on hosts of four cores in a local network.
    pub fn large(nodes: usize, home_cores: u16, seconds: f64) -> Build {
        let cores = usize::from(home_cores) + 4 * (nodes - 1);
        Build {
            nodes,
            home_cores,
            host_cores: 4,
            speed: 1.0,
            round_trip: 0.0003,
            files: 20 * cores,
            seconds,
            jobs: cores,
            is_first: false,
        }
    }

    /// Number of cores of a resource.
    pub fn cores(&self, resource: Resource) -> f64 {
        match resource {
            Resource::Home => self.home_cores.into(),
            Resource::Cluster => {
                f64::from(self.home_cores) + f64::from(self.host_cores) * (self.nodes - 1) as f64
            }
            _ => 1.0,
        }
    }

    fn known_need(&self) -> Need {
        let cpu = self.seconds * self.speed;
        Need {
            cpu,
            traffic: Traffic::of_round_trips(ROUND_TRIPS / cpu),
            basis: Basis::Measurement,
            ..Need::default()
        }
    }

    /// Simulates the build.
    pub fn run(self, seed: u64) -> Outcome {
        let guess = Learned::default()
            .expect_or_guess(Program::new::<&str>(b"", &[]), &Settings::default());
        let mut simulation = Simulation {
            build: self,
            tasks: Vec::new(),
            compilers: vec![0; self.nodes],
            warm: Vec::new(),
            is_ready: vec![false; self.nodes],
            need: if self.is_first {
                guess
            } else {
                self.known_need()
            },
            given: Default::default(),
            now: 0.0,
            random: Random::new(seed),
        };
        let mut files = 0..self.files;
        loop {
            simulation.tasks.retain(|task| !task.stages.is_empty());
            let new = files.by_ref().take(self.jobs - simulation.tasks.len());
            simulation.tasks.extend(new.map(|_| Task::new(self.nodes)));
            if simulation.tasks.is_empty() {
                return simulation.outcome();
            }
            simulation.advance();
            (0..simulation.tasks.len()).for_each(|index| simulation.pass_events(index));
        }
    }
}

impl Task {
    fn new(nodes: usize) -> Task {
        let stages = [
            Stage::Use(Resource::Make, MAKE),
            Stage::Use(Resource::Home, DRIVER),
            Stage::Use(
                Resource::Daemon,
                DECISION + DECISION_PER_NODE * nodes as f64,
            ),
            Stage::Place,
        ];
        Task {
            stages: stages.into(),
            node: None,
        }
    }

    /// Index of the node whose cores it uses for `resource`.
    fn node_of(&self, resource: Resource) -> usize {
        self.node
            .filter(|_| resource == Resource::Cluster)
            .unwrap_or(HOME)
    }
}

impl Simulation {
    fn cores_of(&self, node: usize) -> u16 {
        match node {
            HOME => self.build.home_cores,
            _ => self.build.host_cores,
        }
    }

    /// Returns how much of its present stage each task does in a second.
    fn rates(&self) -> Vec<f64> {
        let mut users = [0.0; RESOURCES.len()];
        let uses = |task: &Task| match task.stages.front() {
            Some(Stage::Use(resource, _)) => Some(*resource),
            _ => None,
        };
        self.tasks
            .iter()
            .filter_map(uses)
            .for_each(|resource| users[resource as usize] += 1.0);
        let threads = |resource| match resource {
            Resource::Home | Resource::Cluster => 1.0,
            _ => 1.0 / users[resource as usize],
        };
        let mut runnable = vec![0.0; self.build.nodes];
        for task in &self.tasks {
            if let Some(resource) = uses(task) {
                runnable[task.node_of(resource)] += threads(resource);
            }
        }
        let rate = |task: &Task| {
            uses(task).map_or(1.0, |resource| {
                let node = task.node_of(resource);
                let share = (f64::from(self.cores_of(node)) / runnable[node]).min(1.0);
                self.build.speed * share * threads(resource)
            })
        };
        self.tasks.iter().map(rate).collect()
    }

    /// Lets time pass until a stage ends.
    fn advance(&mut self) {
        let rates = self.rates();
        let until_end = |(task, rate): (&Task, &f64)| match task.stages.front() {
            Some(Stage::Use(_, left) | Stage::Wait(left)) => left / rate,
            Some(Stage::AwaitReady(node)) if !self.is_ready[*node] => f64::INFINITY,
            _ => 0.0,
        };
        let passed = self
            .tasks
            .iter()
            .zip(&rates)
            .map(until_end)
            .fold(f64::INFINITY, f64::min);
        self.now += passed;
        for (task, rate) in self.tasks.iter_mut().zip(rates) {
            if let Some(Stage::Use(resource, _)) = task.stages.front() {
                self.given[*resource as usize] += passed * rate;
            }
            if let Some(Stage::Use(_, left) | Stage::Wait(left)) = task.stages.front_mut() {
                *left -= passed * rate;
                if *left < 1e-9 {
                    task.stages.pop_front();
                }
            }
        }
    }

    /// Handles the stages of a task that take no time.
    fn pass_events(&mut self, index: usize) {
        match self.tasks[index].stages.front() {
            Some(Stage::Place) => {
                let node = self.place();
                self.compilers[node] += 1;
                self.tasks[index] = Task {
                    stages: self.compile_on(node),
                    node: Some(node),
                };
            }
            Some(&Stage::Ready(node)) => {
                self.is_ready[node] = true;
                self.tasks[index].stages.pop_front();
            }
            Some(&Stage::AwaitReady(node)) if self.is_ready[node] => {
                self.tasks[index].stages.pop_front();
            }
            Some(Stage::Compiled) => {
                let task = &mut self.tasks[index];
                task.stages = [Stage::Use(Resource::Home, ASSEMBLER)].into();
                self.compilers[task.node.take().unwrap_or(HOME)] -= 1;
                self.need = self.build.known_need();
            }
            _ => {}
        }
    }

    fn compile_on(&mut self, node: usize) -> VecDeque<Stage> {
        let build = self.build;
        let cpu = build.seconds * self.random.around_one(0.1);
        if node == HOME {
            let stages = [
                Stage::Use(Resource::Tracer, TRACER_NEAR),
                Stage::Use(Resource::Cluster, cpu),
                Stage::Compiled,
            ];
            return stages.into();
        }
        let mut stages = VecDeque::from([Stage::Use(Resource::Tracer, TRACER_FAR)]);
        if !self.warm.contains(&NodeId(node as u64)) {
            self.warm.push(NodeId(node as u64));
            let misses = if build.is_first {
                COLD_ROUND_TRIPS
            } else {
                0.0
            };
            stages.extend([
                Stage::Use(Resource::Home, FIRST + misses * COLD_CALL),
                Stage::Use(Resource::Cluster, FIRST),
                Stage::Wait(misses * build.round_trip),
                Stage::Ready(node),
            ]);
        }
        stages.extend([
            Stage::AwaitReady(node),
            Stage::Use(Resource::Home, SERVING),
            Stage::Wait(ROUND_TRIPS * build.round_trip),
            Stage::Use(Resource::Cluster, cpu + HOSTING),
            Stage::Compiled,
        ]);
        stages
    }

    fn load(&self, node: usize) -> Load {
        let runnable = self.compilers[node] as f32;
        Load {
            speed: self.build.speed as f32,
            cores: self.cores_of(node),
            runnable,
            runnable_own: if node == HOME { runnable } else { 0.0 },
            ..Load::idle(NodeId(node as u64), 1 << 40)
        }
    }

    /// Returns the node for the next compiler.
    fn place(&mut self) -> usize {
        let now = Duration::from_secs_f64(self.now);
        let known = |node| Known {
            load: self.load(node),
            taken: now,
        };
        let is_waiting =
            |task: &&Task| matches!(task.stages.front(), Some(Stage::Use(Resource::Daemon, _)));
        let waiting = self.tasks.iter().filter(is_waiting).count() as u32;
        let start = Start {
            need: &self.need,
            job: Job {
                age: self.now,
                at_home: self.compilers[HOME].into(),
                hosts: &self.warm,
                warm: &self.warm,
                peers: waiting + self.compilers.iter().sum::<u32>(),
                is_parallel: true,
                ..Job::default()
            },
            rules: &Rules::default(),
            home: &self.load(HOME),
            lately: self.compilers[HOME].into(),
            known: &Vec::from_iter((1..self.build.nodes).map(known)),
            links: &Link::new(0.3, 1000.0),
            nodes: self.build.nodes,
            now,
        };
        match place(&start, &Settings::default(), &mut self.random).action {
            Action::Stay => HOME,
            Action::Go(NodeId(node)) => node as usize,
        }
    }

    fn outcome(&self) -> Outcome {
        let (build, mut given) = (self.build, self.given);
        given[Resource::Home as usize] += given[..Resource::Home as usize].iter().sum::<f64>();
        let busy = |resource: Resource| {
            given[resource as usize] / (self.now * build.speed * build.cores(resource))
        };
        let limit = RESOURCES
            .into_iter()
            .max_by(|a, b| busy(*a).total_cmp(&busy(*b)))
            .unwrap_or(Resource::Cluster);
        let alone = build.files as f64 * (MAKE + DRIVER + build.seconds + ASSEMBLER) / build.speed;
        Outcome {
            speed_up: alone / self.now,
            limit,
            busy: busy(limit),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_job_at_a_time_gains_nothing() {
        let outcome = Build {
            jobs: 1,
            ..Build::rack(false)
        }
        .run(1);
        assert!((0.95..1.02).contains(&outcome.speed_up), "{outcome:?}");
    }

    #[test]
    fn the_measured_speed_ups_of_eight_nodes_are_predicted_within_a_fifth() {
        let is_near = |predicted: f64, measured: f64| (predicted / measured - 1.0).abs() < 0.2;
        let [first, again] = [true, false].map(|is_first| Build::rack(is_first).run(1));
        assert!(
            is_near(first.speed_up, 4.4) && is_near(again.speed_up, 6.2),
            "{first:?} {again:?}"
        );
        assert!(
            first.speed_up < again.speed_up && again.limit == Resource::Cluster,
            "{again:?}"
        );
    }

    #[test]
    fn a_small_home_limits_short_compilers_but_not_long_ones() {
        let limit = |seconds| {
            Build {
                files: 600,
                ..Build::large(16, 1, seconds)
            }
            .run(1)
            .limit
        };
        assert_eq!([0.2, 5.0].map(limit), [Resource::Home, Resource::Cluster]);
    }
}
