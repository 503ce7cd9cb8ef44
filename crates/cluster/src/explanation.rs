//! Decisions, each with its reason and the figures that led to it: for `mosexec -v`, `mosps --why` and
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
    /// Its job places its processes, and has no much better slot for this one.
    HasSlot,
    /// The program has been placed, and has not computed for long enough to be worth a move.
    Short,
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

/// Runnable processes per core above which a node is called overloaded: what shows as 1.0 is not.
const OVERLOADED: f64 = 1.05;

impl Decision {
    pub(crate) fn stay(why: Why, figures: Figures) -> Decision {
        Decision {
            action: Action::Stay,
            why,
            figures,
        }
    }

    /// Returns the reason as one clause for the user. `here` is the name of the node that the process is on.
    pub fn reason(&self, here: &str) -> String {
        let fixed = match self.why {
            Why::Sooner => return self.figures.gain(here),
            Why::HomeIdle => return format!("{here} has idle cores"),
            Why::MemoryShort => return format!("{here} is running out of memory"),
            Why::Draining => return format!("{here} is draining"),
            Why::Locked => "it is locked (--lock)",
            Why::KeptHome => "it was started with --home",
            Why::NoGain => "no other node would finish it sooner",
            Why::TooFar => "the network would cost more time than another core saves",
            Why::Unknown => "the program is new, so it is measured at home first",
            Why::DearThere => "it would slow down other programs more on another node",
            Why::NothingKnown => "no other node has reported its load recently",
            Why::NotAllowed => "no other node is allowed (--nodes, or users in the configuration)",
            Why::Features => "the other nodes lack a CPU feature that it needs",
            Why::NoMemory => "no other node has enough free memory",
            Why::NoGuests => "no other node accepts guests",
            Why::Version => "the other nodes run another version of Homenode",
            Why::HasSlot => "its job has no much better slot for it",
            Why::Short => "it is a short program, which stays where it was placed",
            Why::JustCame => "it moved a moment ago",
            Why::OneInFlight => "another process is in transit to each better node",
            Why::Forwarding => "it forwards too many system calls",
            Why::HomeDrains => "its home is draining",
        };
        fixed.to_owned()
    }
}

impl Figures {
    /// Says what leaving node `here` gains.
    fn gain(&self, here: &str) -> String {
        let saved = self.here - self.there;
        let cause = if self.load > OVERLOADED {
            format!("{here} is overloaded ({:.1} per core)", self.load)
        } else if saved > 0.0 {
            "it finishes sooner there".to_owned()
        } else {
            format!("that frees a core on {here}")
        };
        match saved {
            10.0.. => format!("{cause}, about {saved:.0} s saved"),
            0.1.. => format!("{cause}, about {saved:.1} s saved"),
            _ => cause,
        }
    }
}

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mib = |bytes: u64| bytes >> 20;
        write!(
            f,
            "needs {:.2} s of CPU, {} MiB, {:.0} round trips/s; here: load {:.2} per core, {} MiB free",
            self.cpu,
            mib(self.memory),
            self.round_trips,
            self.load,
            mib(self.memory_free)
        )?;
        if self.here > 0.0 {
            write!(f, ", done in {:.2} s", self.here)?;
        }
        if self.there > 0.0 {
            write!(
                f,
                "; best other node: done in {:.2} s, with {:.3} s for the move; cost to other processes: \
                 {:.3} here, {:.3} there",
                self.there, self.moving, self.cost_here, self.cost_there
            )?;
        }
        if self.round_trip > 0.0 {
            write!(f, "; RTT {:.2} ms", self.round_trip * 1e3)?;
        }
        if self.nodes > 0 {
            let eligible = self.nodes.saturating_sub(self.barred);
            write!(f, "; eligible nodes: {eligible} of {}", self.nodes)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIGURES: Figures = Figures {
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
    };

    #[test]
    fn a_move_names_its_cause_and_only_a_real_gain() {
        for (load, here, expected) in [
            (
                2.0,
                6.0,
                "a is overloaded (2.0 per core), about 2.9 s saved",
            ),
            (
                3.12,
                15.0,
                "a is overloaded (3.1 per core), about 12 s saved",
            ),
            (2.0, 3.0, "a is overloaded (2.0 per core)"),
            (1.0, 6.0, "it finishes sooner there, about 2.9 s saved"),
            (1.0, 3.0, "that frees a core on a"),
        ] {
            let decision = Decision {
                action: Action::Go(NodeId(7)),
                why: Why::Sooner,
                figures: Figures {
                    load,
                    here,
                    ..FIGURES
                },
            };
            assert_eq!(decision.reason("a"), expected);
        }
    }

    #[test]
    fn figures_are_labelled() {
        assert_eq!(
            FIGURES.to_string(),
            "needs 3.00 s of CPU, 64 MiB, 0 round trips/s; here: load 2.00 per core, 1024 MiB free, done in \
             6.00 s; best other node: done in 3.10 s, with 0.100 s for the move; cost to other processes: 90.000 \
             here, 9.000 there; RTT 2.00 ms; eligible nodes: 2 of 3"
        );
    }
}
