//! Decisions, each with its reason and the figures that led to it: for `mosps --why` and
//! `mosctl events`.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::load::NodeId;

/// Action for a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    /// The process stays, or starts, where it is.
    Stay,
    /// The process goes to this node.
    Go(NodeId),
}

/// Reason of a decision.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Why {
    /// The user has locked it where it is.
    Locked,
    /// The user wants it at home.
    KeptHome,
    /// The home node has cores to spare.
    HomeIdle,
    /// Nothing else would be sooner, all costs included.
    NoGain,
    /// Other nodes have free cores, but the network would cost more than those gain.
    TooFar,
    /// The program is unknown, so it begins at home.
    Unknown,
    /// The process would be done sooner elsewhere, but slow others there more than it slows others
    /// here.
    DearThere,
    /// Nothing recent is known of any other node.
    NothingKnown,
    /// Known nodes are not among those it may run on.
    NotAllowed,
    /// Known nodes lack a CPU feature it needs.
    Features,
    /// Known nodes have not enough memory.
    NoMemory,
    /// Known nodes take no (more) guests.
    NoGuests,
    /// Known nodes speak another version of the protocol.
    Version,
    /// The process has only just arrived.
    JustCame,
    /// One process is in transit to each node that would be better.
    OneInFlight,
    /// The process goes where it is done sooner.
    Sooner,
    /// The process goes because memory runs out here.
    MemoryShort,
    /// The process goes home because it forwards too many calls.
    Forwarding,
    /// The process goes because this node takes no guests any more.
    Draining,
    /// The process goes home, or stays there, because home drains.
    HomeDrains,
}

impl Why {
    /// The reason in words, to follow the name of a process.
    pub fn words(self) -> &'static str {
        match self {
            Why::Locked => "is locked by its user",
            Why::KeptHome => "is kept at home by its user",
            Why::HomeIdle => "stays: home has cores to spare",
            Why::NoGain => "stays: it would not be done sooner elsewhere",
            Why::TooFar => "stays: the network would cost more than another core gains",
            Why::Unknown => "stays: it is unknown, and is watched at home first",
            Why::DearThere => "stays: elsewhere it would slow other programs more",
            Why::NothingKnown => "stays: no recent figures of other nodes",
            Why::NotAllowed => "stays: it may not run on any known node",
            Why::Features => "stays: known nodes lack a CPU feature that it needs",
            Why::NoMemory => "stays: known nodes have not enough memory",
            Why::NoGuests => "stays: known nodes take no guests",
            Why::Version => "stays: known nodes run another version",
            Why::JustCame => "stays: it has only just arrived",
            Why::OneInFlight => "stays: one process is in transit to each better node",
            Why::Sooner => "goes: it is done sooner there",
            Why::MemoryShort => "goes: memory runs out here",
            Why::Forwarding => "goes home: it forwards too many calls",
            Why::Draining => "goes: this node takes no more guests",
            Why::HomeDrains => "belongs at home, which drains",
        }
    }
}

/// Figures that led to a decision; 0 if they were not needed.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize, Deserialize)]
pub struct Figures {
    /// Processes that want a core here, for each core.
    pub load: f64,
    /// CPU time that the process is expected to need from now on, in seconds at reference speed.
    pub cpu: f64,
    /// Memory of the process in bytes.
    pub memory: u64,
    /// Free memory here in bytes.
    pub memory_free: u64,
    /// Round trips of the process as a guest, for each second of CPU time.
    pub round_trips: f64,
    /// Round-trip time of the link in question, in seconds.
    pub round_trip: f64,
    /// Seconds until the process is done if it stays.
    pub here: f64,
    /// Seconds until the process is done on the best node found, migration included.
    pub there: f64,
    /// Seconds of `there` for the migration.
    pub moving: f64,
    /// Cost to other processes here.
    pub cost_here: f64,
    /// Cost to other processes there.
    pub cost_there: f64,
    /// Nodes that were considered.
    pub nodes: u32,
    /// Considered nodes on which the process cannot run.
    pub barred: u32,
}

/// A decision with its reason.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Decision {
    /// Action for the process.
    pub action: Action,
    /// Reason of the action.
    pub why: Why,
    /// Figures that led to the decision.
    pub figures: Figures,
}

impl fmt::Display for Decision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Figures {
            load,
            cpu,
            memory,
            memory_free,
            round_trips,
            round_trip,
            here,
            there,
            moving,
            cost_here,
            cost_there,
            nodes,
            barred,
        } = self.figures;
        let mib = |bytes: u64| bytes >> 20;
        write!(f, "{}", self.why.words())?;
        if let Action::Go(node) = self.action {
            write!(f, " (to node {node})")?;
        }
        write!(
            f,
            ": {cpu:.2} s of CPU, {} MiB, {round_trips:.0} round trips a second; here {load:.2} runnable processes \
             per core, {} MiB free",
            mib(memory),
            mib(memory_free)
        )?;
        if round_trip > 0.0 {
            write!(f, ", RTT {:.2} ms", round_trip * 1e3)?;
        }
        if here > 0.0 {
            write!(f, ", done in {here:.2} s")?;
        }
        if there > 0.0 {
            write!(
                f,
                "; on the best node in {there:.2} s, {moving:.3} s of them for the move; cost to others \
                 {cost_there:.3} there, {cost_here:.3} here"
            )?;
        }
        if nodes > 0 {
            write!(f, "; {nodes} nodes considered, {barred} of them barred")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_decision_reads_as_a_sentence() {
        let decision = Decision {
            action: Action::Go(NodeId(7)),
            why: Why::Sooner,
            figures: Figures {
                load: 2.0,
                cpu: 3.0,
                memory: 64 << 20,
                memory_free: 1 << 30,
                here: 6.0,
                there: 3.1,
                moving: 0.1,
                cost_here: 90.0,
                cost_there: 9.0,
                nodes: 3,
                barred: 1,
                round_trips: 0.0,
                round_trip: 0.002,
            },
        };
        assert_eq!(
            decision.to_string(),
            "goes: it is done sooner there (to node 7): 3.00 s of CPU, 64 MiB, 0 round trips a second; \
             here 2.00 runnable processes per core, 1024 MiB free, RTT 2.00 ms, done in 6.00 s; on the best node \
             in 3.10 s, 0.100 s of them for the move; cost to others 9.000 there, 90.000 here; 3 \
             nodes considered, 1 of them barred"
        );
    }
}
