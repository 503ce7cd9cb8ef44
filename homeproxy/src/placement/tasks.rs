//! `--tasks`: a program that gets a slot on a host runs there as a transaction. Its process executes mosexec instead,
//! and so keeps its pid, its descriptors and its parent.

mod keepers;
mod obstacles;

use std::collections::{HashMap, HashSet};
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cluster::choice::Birth;
use cluster::explanation::{Decision, Why};
use cluster::learned::Usage;
use cluster::link::Traffic;
use cluster::load::NodeId;
use cluster::nodes::Offer;
use cluster::program::{self, Executable};
use image::process_state::cpu_time::Spent;
use node::api::job_setup::{Confinement, Right};
use node::api::reason;
use node::api::task::{self, Code, End, Role, Task, Used};
use reasons::Reason;
use sys::invocation::Invocation;

use super::{HOME, Placement, node_id, number};
use crate::accounting::fact::Fact;
use crate::confined::Confined;
use crate::job::Job;
use crate::process::new_program::NewProgram;
use crate::process::parts::Parts;
use crate::tracer::{Core, Program, Start};
use keepers::Keepers;
use obstacles::Surroundings;

/// Most hosts on which a late task looks for an idle core.
const OTHERS_MAX: usize = 16;

/// The state of `--tasks`.
pub(super) struct Tasks {
    keepers: Keepers,
    surroundings: Surroundings,
    /// The directories in which the job builds programs.
    own_directories: Vec<PathBuf>,
    /// The hosts whose processors lack features of home's.
    lesser: Vec<NodeId>,
    /// The cores of the other hosts.
    cores: Vec<(u32, u32)>,
    /// The nodes that have fetched code since their last task has ended, and how many executables they still fetch.
    warming: HashMap<u32, u32>,
    /// The executables for which hosts have been prepared to take guests.
    pub(super) of_guests: HashSet<Executable>,
    /// The node of each process that stands for a task.
    away: HashMap<i32, u32>,
    /// Their executables. A parent may remove one as soon as its spawn has returned.
    executables: HashMap<i32, Arc<File>>,
    confined: Option<Arc<Confined>>,
    /// Why the present program of a process stays at home, and why the next one will.
    kept: HashMap<i32, String>,
    returned: HashMap<i32, String>,
}

impl Tasks {
    /// `None`: the job does not have the option.
    pub(super) fn of(job: &Arc<Job>) -> Option<Tasks> {
        let (options, command) = (job.setup.tasks?, job.setup.target);
        let directory = std::fs::read_link(format!("/proc/{command}/cwd")).unwrap_or("/".into());
        let own = [directory.clone(), std::env::temp_dir()].into_iter();
        Some(Tasks {
            keepers: Keepers::new(job, options, directory),
            surroundings: Surroundings::of(command),
            own_directories: own.filter(|it| it.parent().is_some()).collect(),
            lesser: Vec::new(),
            cores: Vec::new(),
            warming: HashMap::new(),
            of_guests: HashSet::new(),
            away: HashMap::new(),
            executables: HashMap::new(),
            confined: job.confined.clone(),
            kept: HashMap::new(),
            returned: HashMap::new(),
        })
    }

    pub(super) fn offered(&mut self, offers: &[Offer]) {
        let loads = || offers.iter().map(|offer| offer.load);
        let own = loads()
            .find(|load| load.node == HOME)
            .map(|load| load.features);
        let lesser =
            loads().filter(|load| own.unwrap_or_default().missing_in(load.features).0 != 0);
        self.lesser = lesser.map(|load| load.node).collect();
        let equals = loads().filter(|load| !self.lesser.contains(&load.node));
        self.cores = equals
            .map(|load| (number(load.node), load.cores.into()))
            .collect();
    }

    /// Returns the containers in which a late task of `node` may start, too.
    fn others(&self, node: u32) -> Vec<(String, u32)> {
        let others = self.cores.iter().filter(|(other, _)| *other != node);
        (others
            .filter_map(|(other, cores)| Some((self.keepers.container(*other)?, *cores)))
            .take(OTHERS_MAX))
        .collect()
    }

    /// Starts a container on `node`, and has it fetch the `code` of an executable.
    pub(super) fn prepare(&mut self, node: u32, executable: Executable, code: Code) {
        *self.warming.entry(node).or_default() += 1;
        self.keepers.prepare(node, executable, code);
    }

    /// That is done. Returns whether the container still takes jobs.
    pub(super) fn prepared(&mut self, node: u32) -> bool {
        self.warming
            .entry(node)
            .and_modify(|left| *left = left.saturating_sub(1));
        self.keepers.container(node).is_some()
    }

    /// Returns the traffic of a task that has ended on `node`, as far as the next is likely to have it, too.
    fn traffic(&mut self, node: u32, used: &Used) -> Traffic {
        let is_warm = !self.warming.contains_key(&node);
        self.warming
            .retain(|other, left| *other != node || *left > 0);
        Traffic {
            round_trips: if is_warm {
                used.round_trips as f64
            } else {
                0.0
            },
            outbound: if is_warm { used.sent_bytes as f64 } else { 0.0 },
            inbound: used.received_bytes as f64,
        }
    }

    /// Returns why the program of process `pid` is no task, if that is not for its speed.
    pub(super) fn why_kept(&self, pid: i32) -> Option<Reason> {
        self.kept.get(&pid).cloned().map(Reason::NoTask)
    }

    pub(super) fn forget(&mut self, pid: i32) {
        self.away.remove(&pid);
        self.executables.remove(&pid);
        self.kept.remove(&pid);
        self.returned.remove(&pid);
    }

    /// Returns how the slots know the `new` program of process `pid`, and whether the job may have built it. Such
    /// programs, as tests, often run only once, so those of one `parent` are judged by each other.
    fn identify(
        &self,
        pid: i32,
        parent: Option<Executable>,
        new: &NewProgram,
    ) -> (program::Program, bool) {
        let link = |name| std::fs::read_link(format!("/proc/{pid}/{name}")).unwrap_or_default();
        let file = match script(pid, new) {
            Some(path) => link("cwd").join(OsStr::from_bytes(&path)),
            None => link("exe"),
        };
        let is_own = self.own_directories.iter().any(|it| file.starts_with(it));
        let (file, of_parent) = (file.as_os_str().as_bytes(), format!("{parent:?}"));
        let family = if is_own { of_parent.as_bytes() } else { file };
        let arguments = new.arguments.get(1..).unwrap_or_default();
        (program::Program::of_task(family, file, arguments), is_own)
    }
}

/// Returns the path of the `new` program of process `pid`, if that is a script. The kernel has then put the path of the
/// interpreter and at most one option before it.
fn script(pid: i32, new: &NewProgram) -> Option<Vec<u8>> {
    let (interpreter, rest) = new.arguments.split_first()?;
    let may_be_script = interpreter.contains(&b'/') && !rest.is_empty();
    let path = may_be_script.then(|| sys::invocation::executed_path(pid).ok())??;
    rest.iter()
        .take(2)
        .any(|word| *word == path)
        .then_some(path)
}

/// Returns the file that process `pid` has executed, and takes what the kernel has added for a script out of its
/// `call`.
fn undo_interpreter(pid: i32, new: &NewProgram, call: &mut Invocation) -> Option<Vec<u8>> {
    let file = sys::invocation::executed_path(pid).ok()?;
    let path = Path::new(OsStr::from_bytes(&file));
    (!path.starts_with("/proc") && !path.starts_with("/dev")).then_some(())?;
    let named = std::fs::metadata(Path::new(&format!("/proc/{pid}/cwd")).join(path)).ok()?;
    let running = new.file.as_ref()?;
    if (named.dev(), named.ino()) != (running.dev(), running.ino()) {
        let script = 1 + call
            .arguments
            .iter()
            .skip(1)
            .position(|word| *word == file)?;
        call.arguments.drain(..script);
    }
    Some(file)
}

/// Opens the executable of process `pid`, for reading if it may: only then does a file server keep it.
fn hold_executable(pid: i32) -> Option<File> {
    let open = |flags| {
        File::options()
            .read(true)
            .custom_flags(flags)
            .open(format!("/proc/{pid}/exe"))
    };
    open(0).or_else(|_| open(libc::O_PATH)).ok()
}

fn writable(job: &Confinement) -> Vec<OsString> {
    let grants = job.grants.iter().filter(|(_, right)| *right == Right::All);
    grants.map(|(path, _)| path.clone()).collect()
}

/// Returns the invocation of the mosexec that stands for a `task`.
fn for_mosexec(task: Task, file: &[u8], call: Invocation) -> Invocation {
    let variable = |name: &str, value: &[u8]| [name.as_bytes(), b"=", value].concat();
    let role = serde_json::to_vec(&Role::Task(task)).unwrap_or_default();
    let own = [variable(task::ROLE, &role), variable(task::FILE, file)];
    let of_task = call
        .environment
        .iter()
        .map(|entry| variable(task::VARIABLE, entry));
    Invocation {
        environment: own.into_iter().chain(of_task).collect(),
        arguments: call.arguments,
    }
}

impl Placement {
    /// Whether a `decision` makes a program a task.
    pub(super) fn is_task(&self, decision: &Decision) -> bool {
        self.tasks.is_some() && decision.node != HOME && decision.why != Why::Inherited
    }

    pub(super) fn stands_for_task(&self, pid: i32) -> bool {
        self.tasks
            .as_ref()
            .is_some_and(|tasks| tasks.away.contains_key(&pid))
    }

    /// Tells the slots of a new program. Returns where it starts, unless it needs a slot.
    pub(super) fn executed_for_task(
        &mut self,
        program: &Program,
        birth: &Birth,
    ) -> Option<Decision> {
        let (pid, new, tasks) = (program.pid(), &program.new, self.tasks.as_mut()?);
        let slots = self.sampler.slots();
        let parent = slots
            .parent(pid)
            .and_then(|parent| slots.executable(parent));
        let (known_as, is_own) = tasks.identify(pid, parent, new);
        let has_returned = tasks.away.contains_key(&pid);
        let returned = tasks.returned.remove(&pid);
        tasks.forget(pid);
        // It may have been compiled for home's processor.
        let unfit = if is_own {
            tasks.lesser.clone()
        } else {
            Vec::new()
        };
        if has_returned {
            self.sampler.report(|slots, _| slots.withdraw(pid));
        }
        let decision = self.sampler.executed(pid, new, birth, Some(known_as));
        self.sampler.report(|slots, _| {
            slots.restrain(pid, None, unfit);
        });
        if let Some(why) = obstacles::of_kind(new) {
            self.sampler.report(|slots, _| slots.keep_at_home(pid));
            self.keep(pid, why.to_owned());
        } else if has_returned {
            self.keep(
                pid,
                returned.unwrap_or("its host could not run it".to_owned()),
            );
        }
        decision
    }

    /// Keeps the present program of process `pid` at home, and tells the user `why`.
    fn keep(&mut self, pid: i32, why: String) {
        self.sampler.report(|slots, _| slots.bind(pid));
        self.narrator
            .say_of(pid, || format!("stays at home: {why}"));
        let name = sys::proc_text::read(format!("/proc/{pid}/comm")).unwrap_or_default();
        self.ledger.record(
            pid,
            Fact::NoTask {
                name: name.trim_end(),
                why: &why,
            },
        );
        self.tasks.as_mut().map(|tasks| tasks.kept.insert(pid, why));
    }

    /// Starts a program on the host of its slot. If it cannot run there, it waits for a slot at home.
    pub(super) fn start_task(&mut self, core: &mut Core, program: Program, decision: &Decision) {
        let (pid, node) = (program.pid(), number(decision.node));
        // A guest may have executed it.
        let program = match program.deputy() {
            Some(_) => core.keep_waiting(program),
            None => program,
        };
        let checked = self.check_task(&program, node);
        let (container, file, mut call) = match checked {
            Ok(checked) => checked,
            Err(why) => {
                self.keep(pid, why);
                self.sampler.report(|slots, _| slots.put_back(pid));
                return self.keep_waiting(core, program);
            }
        };
        let jobs = self.parallelism.as_mut();
        let (limit, told) = jobs.map_or((None, None), |all| {
            (all.limit(pid), all.starts(pid, Some(node)))
        });
        if let Some(told) = &told {
            call.environment.clone_from(&told.environment);
        }
        let is_script = call.arguments.len() < program.new.arguments.len();
        let executable = (!is_script)
            .then(|| hold_executable(pid))
            .flatten()
            .map(Arc::new);
        let confined = self.tasks.as_ref().and_then(|it| it.confined.as_ref());
        if let Some((job, file)) = confined.zip(executable.as_ref()) {
            job.supervisor.admit_to_file(file);
        }
        let task = Task {
            executable: executable.as_deref().map(File::as_raw_fd),
            writable: self.setup.confinement.as_ref().map(writable),
            proxy: std::process::id().cast_signed(),
            container,
            usual: self.sampler.slots().usual_time(pid),
            others: (self.tasks.as_ref()).map_or_else(Vec::new, |it| it.others(node)),
            threads: self
                .sampler
                .slots()
                .threads_on(decision.node)
                .min(limit.unwrap_or(u32::MAX)),
        };
        let name = self.hosts.nodes.name(node);
        let why = || reason::of(decision, &self.hosts.nodes.name(number(HOME)));
        self.narrator
            .say_of(pid, || format!("is placed on {name}: {}", why()));
        let mosexec = format!("{}/mosexec", self.setup.programs);
        let stands = core.stand_in(
            &program,
            node,
            mosexec.as_bytes(),
            &for_mosexec(task, &file, call),
        );
        if let Some(tasks) = self.tasks.as_mut().filter(|_| stands.is_ok()) {
            tasks.away.insert(pid, node);
            tasks.executables.extend(executable.map(|file| (pid, file)));
            self.helpers.insert(pid);
        }
        let told = told.filter(|_| stands.is_err());
        let start = Start {
            at: stands.and(Err(Reason::IsTask(name))),
            stops_at_end: true,
        };
        core.start(program, start, |_| (told, Parts::default()));
    }

    /// Returns the container on `node`, and the file and the invocation of a program that can run there.
    fn check_task(
        &self,
        program: &Program,
        node: u32,
    ) -> Result<(String, Vec<u8>, Invocation), String> {
        let pid = program.pid();
        let tasks = self.tasks.as_ref().ok_or("the job has no tasks")?;
        let container = tasks.keepers.container(node).ok_or("its host is lost")?;
        let mut call = Invocation {
            arguments: program.new.arguments.clone(),
            environment: Vec::new(),
        };
        call.read_environment(pid)
            .map_err(|error| format!("its environment is hidden: {error}"))?;
        tasks.surroundings.check(pid, &call)?;
        let file =
            undo_interpreter(pid, &program.new, &mut call).ok_or("no path leads to its file")?;
        Ok((container, file, call))
    }

    /// Takes in [`Request::TaskEnded`](crate::inbox::Request::TaskEnded).
    pub(crate) fn end_task(&mut self, pid: i32, end: &End) {
        let Some(node) = self
            .tasks
            .as_ref()
            .and_then(|tasks| tasks.away.get(&pid).copied())
        else {
            return;
        };
        let host = self.hosts.nodes.name(node);
        let why = match end {
            End::Ran(used) => return self.account_for(pid, node, used),
            End::Dropped(dropped, cpu) => {
                self.sampler
                    .report(|slots, _| slots.drop_task(pid, dropped.is_by_rule));
                self.ledger.record(pid, Fact::TaskDropped(*cpu));
                format!("dropped on {host}: {}", dropped.why)
            }
            End::Lost => {
                self.sampler
                    .report(|slots, now| slots.failed(node_id(node), now));
                format!("{host} was lost")
            }
        };
        self.tasks
            .as_mut()
            .map(|tasks| tasks.returned.insert(pid, why));
    }

    fn account_for(&mut self, pid: i32, node: u32, used: &Used) {
        // Before its parent hears of the end: on NFS an open file keeps its directory from being removed.
        self.tasks
            .as_mut()
            .map(|tasks| tasks.executables.remove(&pid));
        self.sampler.report(|slots, _| slots.commit(pid));
        let spent = Spent::of_rusage(used.usage);
        self.accounts.used(pid, spent);
        self.ledger
            .record(pid, Fact::Computed { node, used: spent });
        self.ledger.record(pid, Fact::TaskEnded(used));
        let usage = Usage {
            cpu: spent.total_ns() as f64 / 1e9,
            memory: spent.counts.peak_bytes,
            traffic: (self.tasks.as_mut())
                .map_or_else(Traffic::default, |it| it.traffic(node, used)),
            ..Usage::default()
        };
        self.sampler.ends(pid, usage, 0, false);
    }

    /// Takes in [`Request::KeeperEnded`](crate::inbox::Request::KeeperEnded).
    pub(crate) fn lose_container(&mut self, node: u32) {
        if let Some(tasks) = &mut self.tasks {
            tasks.keepers.forget(node);
            tasks.warming.remove(&node);
        }
        self.sampler
            .report(|slots, now| slots.failed(node_id(node), now));
    }
}
