//! Why does a process run where it does? This file has the whole answer, and `mosps --why` prints it.
//!
//! `choose` goes through the rules in their order. If none applies, the process goes where it finishes soonest, by the
//! cost model in `cost.rs`. Options and obstacles are only data here.

use std::time::Duration;

use crate::cost::{self, Estimate};
use crate::explanation::{Decision, Figures, Why};
use crate::learned::Usage;
use crate::load::NodeId;
use crate::nodes::{Counts, Nodes};
use crate::program::Executable;
use crate::tuning::{LEAVE_ABOVE, LIFETIME, RISK};

/// What the user's options say about the processes of a job.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Options {
    /// Each new program gets a slot (`-j`, `--best`).
    pub places: bool,
    /// Programs start on hosts only as tasks: with all their children, and for good (`--tasks`).
    pub has_tasks: bool,
    /// Home has no slots (`--spare-home`).
    pub spares_home: bool,
    /// Running processes stay where they are (`--lock`).
    pub is_locked: bool,
    /// They use no host (`--home`).
    pub keeps_home: bool,
    /// The job's node, if that is a host: its programs start there unless they get slots (`--on`).
    pub node: Option<NodeId>,
    /// Processes that had to leave that node go back to it.
    pub returns: bool,
}

/// The circumstances of an execve.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Birth {
    /// The node of the process, if it is a guest.
    pub host: Option<NodeId>,
    /// Its clock cannot leave that node.
    pub is_stranded: bool,
    /// It has seccomp filters. At home it would get them from the kernel, and could never leave again.
    pub has_filters: bool,
    /// The program is the job's command, whose node is chosen already.
    pub is_command: bool,
    /// The program is proved to be a tool that starts the job's other programs.
    pub drives: bool,
}

impl Birth {
    /// Whether the program cannot start, or even wait, anywhere but on the host of its process.
    pub fn is_bound(&self) -> bool {
        self.is_stranded || self.has_filters
    }
}

/// What a program or a process has shown of itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Nature {
    Unknown,
    /// It starts others, and waits for them.
    Driver,
    /// It is short, or mostly makes system calls.
    Helper,
    Asleep,
    Computes,
}

/// The state of a running process.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Running {
    /// What keeps it where it is at present.
    pub(crate) obstacle: Option<Why>,
    /// Whether a node has been chosen for it before.
    pub(crate) has_slot: bool,
    /// Whether it has arrived too recently for its samples to tell.
    pub(crate) has_just_come: bool,
    /// Whether the pause after its last attempt to move still lasts.
    pub(crate) backs_off: bool,
    /// Whether it had to leave the job's node, and is worth taking back.
    pub(crate) is_displaced: bool,
    /// Whether the job's next programs will fill free slots.
    pub(crate) is_job_placing: bool,
    /// Whether its traffic has been counted on a host.
    pub(crate) is_measured: bool,
    /// Growth of its memory, in bytes a second.
    pub(crate) growth: f64,
    /// Share of its memory that compression spares.
    pub(crate) compressed_away: f64,
}

/// The occasion of a choice.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Stage {
    /// The job's command is about to start, and no host is ready for it. It maps so many bytes of `files`.
    Command {
        files: u64,
        is_measured: bool,
    },
    /// A process has executed a program.
    Program,
    Running(Running),
    /// A running process is to move for this reason, whatever that gains: it is evicted, or the user has asked.
    Ordered(Why),
}

/// A process that needs a node.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Request<'a> {
    pub(crate) stage: Stage,
    pub(crate) nature: Nature,
    pub(crate) executable: Option<Executable>,
    /// What it is expected to use from now on.
    pub(crate) usage: Usage,
    /// Its threads that compute.
    pub(crate) threads: f64,
    pub(crate) here: NodeId,
    /// Nodes that cannot have it.
    pub(crate) barred: &'a [NodeId],
    /// The slots that the job's other processes hold.
    pub(crate) taken: &'a Counts,
    /// The other workers of its pool, also those that sleep.
    pub(crate) pool: &'a Counts,
}

/// Returns the node of a new program if the circumstances prescribe one. Otherwise it is for [`choose`].
pub(crate) fn prescribe(birth: &Birth, nodes: &Nodes) -> Option<(NodeId, Why)> {
    let is_bound = birth.is_bound();
    Some(match birth.host {
        Some(host) if birth.is_stranded => (host, Why::Inherited),
        _ if birth.drives && !birth.is_command => (nodes.home, Why::Drives),
        _ if nodes.options.places && !birth.is_command && !is_bound => return None,
        Some(host) => (host, Why::Inherited),
        None => (nodes.options.node.unwrap_or(nodes.home), Why::JobNode),
    })
}

/// Decides where a process is to run.
pub(crate) fn choose(request: &Request<'_>, nodes: &Nodes, now: Duration) -> Decision {
    let figures = cost::figures(request, nodes);
    match by_rule(request, nodes) {
        Some((node, why)) => Decision { node, why, figures },
        None => soonest(request, nodes, figures, now),
    }
}

/// Returns the node that a rule prescribes, if one applies.
pub(crate) fn by_rule(request: &Request<'_>, nodes: &Nodes) -> Option<(NodeId, Why)> {
    let (options, here) = (&nodes.options, request.here);
    let is_home = here == nodes.home;
    let running = match request.stage {
        Stage::Ordered(_) => return None,
        Stage::Running(running) => Some(running),
        Stage::Command { .. } | Stage::Program => None,
    };
    if let Some(running) = running {
        match (running.obstacle, options.node) {
            (Some(obstacle), _) => return Some((here, obstacle)),
            (_, Some(node)) if running.is_displaced && is_home && !running.backs_off => {
                return Some((node, Why::JobNode));
            }
            _ if options.is_locked => return Some((here, Why::Locked)),
            _ if !nodes.terms.may_move => return Some((here, Why::MovesAreOff)),
            _ => {}
        }
    }
    // A guest that mostly waits may have left home by mistake, so it need not wait for long.
    let mostly_waits = cost::mostly_waits(request, nodes);
    let applies = |rule: fn(Running) -> bool| running.is_some_and(rule);
    let why = match request.nature {
        _ if options.keeps_home && is_home => Why::KeptHome,
        Nature::Driver => Why::Drives,
        Nature::Helper => Why::Helper,
        Nature::Asleep => Why::Asleep,
        // Hosts may be about to join, and a task could not move to them.
        Nature::Unknown if options.has_tasks => Why::Unknown,
        _ if is_home && !nodes.has_hosts() => Why::NoGuests,
        Nature::Unknown => Why::Unknown,
        _ if applies(|it| it.has_just_come) => Why::JustCame,
        _ if applies(|it| it.backs_off) && !mostly_waits => Why::BacksOff,
        _ if applies(|it| it.has_slot && it.is_job_placing) && !mostly_waits => Why::HasSlot,
        // A task cannot move to a faster core later. So only a limit of the user's own keeps it at an idle home.
        _ if options.has_tasks && nodes.terms.leave_above <= LEAVE_ABOVE => return None,
        _ if is_home && cost::is_home_idle(request, nodes) => Why::HomeIdle,
        _ => return None,
    };
    Some((here, why))
}

/// Returns why node `id`, on which the process is not, cannot take it.
fn bar(id: NodeId, request: &Request<'_>, nodes: &Nodes, now: Duration) -> Option<Why> {
    let is_host = id != nodes.home;
    match () {
        () if request.barred.contains(&id) || is_host && nodes.options.keeps_home => {
            Some(Why::NotAllowed)
        }
        () if is_host && !nodes.takes_guests(id, now) => Some(Why::NoGuests),
        () if !cost::has_memory(id, request, nodes) => Some(Why::NoMemory),
        _ => None,
    }
}

/// Chooses the node on which the process finishes soonest. Among equals it is the emptiest.
fn soonest(request: &Request<'_>, nodes: &Nodes, mut figures: Figures, now: Duration) -> Decision {
    let here = request.here;
    let staying = cost::estimate(here, request, nodes);
    let is_forced = request.barred.contains(&here)
        // A home without memory is the last resort of a new program.
        || !request.is_running() && !cost::has_memory(here, request, nodes);
    // Preparing far more cores than home can feed would only cost its time.
    let unfed = request.executable.filter(|executable| {
        !request.is_running() && request.pool.is_empty() && nodes.has_enough_for(*executable)
    });
    let is_wanted = |id: &NodeId| *id != here && unfed.is_none_or(|it| nodes.has_begun(*id, it));
    let mostly_waits = cost::mostly_waits(request, nodes);
    let (mut objection, mut best) = (Why::NothingKnown, None::<Estimate>);
    for id in nodes.ids().filter(is_wanted) {
        figures.nodes += 1;
        if let Some(why) = bar(id, request, nodes, now) {
            figures.barred += 1;
            objection = objection.max(why);
        } else if let Some(there) = cost::estimate(id, request, nodes) {
            match staying {
                _ if is_forced => {}
                Some(staying) if there.is_dear(&staying) && !mostly_waits => {
                    objection = objection.max(Why::NoGain);
                    continue;
                }
                Some(staying) if there.beats(&staying) => {}
                Some(staying) if there.is_too_far(&staying) => {
                    objection = Why::TooFar;
                    continue;
                }
                Some(_) => {
                    objection = objection.max(Why::NoGain);
                    continue;
                }
                None => continue,
            }
            best = Some(best.filter(|best| best.precedes(&there)).unwrap_or(there));
        }
    }
    let Some(best) = best else {
        return Decision {
            node: here,
            why: objection,
            figures,
        };
    };
    let why = match request.stage {
        Stage::Ordered(why) => why,
        _ if !cost::has_memory(here, request, nodes) && !request.is_running() => Why::MemoryShort,
        _ if here == nodes.home && nodes.options.spares_home => Why::SparesHome,
        _ if best.node == nodes.home && mostly_waits => Why::Forwarding,
        _ => Why::Sooner,
    };
    Decision {
        node: best.node,
        why,
        figures: best.add_to(figures, staying.filter(|_| !is_forced)),
    }
}

/// Returns how many of the first `moves` of one pool, at most, save more time together than they take. Each also waits for the
/// memory of those before it, and none may end later than the pool would without any move.
///
/// A pool that `may_end` at any moment would then lose the time of a move. It risks only a share of its age, which grows with its gain.
pub(crate) fn paying<'a>(moves: impl Iterator<Item = &'a Figures>, may_end: bool) -> usize {
    let (mut saved, mut queued, mut paying, mut first) = (0.0, 0.0, 0, None);
    for (count, figures) in (1..).zip(moves) {
        let first: &Figures = first.get_or_insert(figures);
        let gain = first.here / (first.there - first.moving) - 1.0;
        let is_safe = !may_end || figures.moving + queued <= RISK * gain * first.here / LIFETIME;
        saved += figures.saved - figures.moving - queued;
        if saved > 0.0 && figures.there + queued <= first.here && is_safe {
            paying = count;
        }
        queued += figures.sending;
    }
    paying
}

impl Request<'_> {
    /// Whether the process has its memory already.
    pub(crate) fn is_running(&self) -> bool {
        matches!(self.stage, Stage::Running(_) | Stage::Ordered(_))
    }

    /// Returns the memory that the process adds to `node`. The first worker of a pool brings what all have in common.
    pub(crate) fn memory_on(&self, node: NodeId) -> u64 {
        match self.pool.on(node) > 0.0 {
            true => self.usage.memory.saturating_sub(self.usage.inherited),
            false => self.usage.memory,
        }
    }
}

#[cfg(test)]
mod tests;
