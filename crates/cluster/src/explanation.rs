//! Decisions, each with its reason and the figures that led to it: for `mosexec -v`, `mosps --why` and `mosctl events`.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::load::NodeId;

/// Reason of a decision. The names of those for a move are labels in the metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[expect(missing_docs, reason = "`Decision::reason` has the words for each")]
pub enum Why {
    // Objections to other nodes. Of several, the last in this order is told.
    NothingKnown,
    NoGuests,
    NotAllowed,
    NoMemory,
    NoGain,
    TooFar,
    // Options.
    Locked,
    KeptHome,
    MovesAreOff,
    JobNode,
    Inherited,
    // Obstacles.
    Stopped,
    InTransit,
    Bound,
    Tied,
    UsesTcp,
    // The process, and its job.
    Waits,
    Drives,
    Helper,
    Asleep,
    Unknown,
    JustCame,
    BacksOff,
    HasSlot,
    HomeIdle,
    Short,
    // Moves.
    Sooner,
    SparesHome,
    Forwarding,
    MemoryShort,
    Draining,
    HomeDrains,
}

/// Figures that led to a decision; 0 if they were not needed. Times are seconds.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct Figures {
    /// Threads that want a core here, for each core.
    pub load: f64,
    /// CPU time that the process is expected to need from now on, on a core of home.
    pub cpu: f64,
    /// Memory of the process in bytes.
    pub memory: u64,
    /// Free memory here in bytes.
    pub memory_free: u64,
    /// Round trips of the process as a guest, for each second of CPU time.
    pub round_trips: f64,
    /// Round-trip time of the link in question.
    pub round_trip: f64,
    /// Time until the process is done if it stays; infinite on a home that is spared.
    pub here: f64,
    /// Time until it is done on the best node found, with the move.
    pub there: f64,
    /// The part of `there` for the move.
    pub moving: f64,
    /// The part of `moving` in which its memory fills the link.
    pub sending: f64,
    /// Time that it and the others here gain by the move, if that took none.
    pub saved: f64,
    /// Other nodes that were considered.
    pub nodes: u32,
    /// Those of them on which the process cannot run.
    pub barred: u32,
}

/// A decision with its reason.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Decision {
    /// Where the process is to run. It may be there already.
    pub node: NodeId,
    /// The reason.
    pub why: Why,
    /// Figures that led to the decision.
    pub figures: Figures,
}

/// Runnable threads per core above which a node is called overloaded: what shows as 1.0 is not.
const OVERLOADED: f64 = 1.05;

impl Decision {
    /// Returns the reason as one clause for the user. `here` is the name of the node that the process is on.
    pub fn reason(&self, here: &str) -> String {
        let fixed = match self.why {
            Why::NothingKnown => "no load of the nodes is known yet",
            Why::NoGuests => "no other node that it may use accepts guests",
            Why::NotAllowed => "it cannot run on any other node",
            Why::NoMemory => "no other node has enough free memory",
            Why::NoGain => "no other node would finish it sooner without delaying others more",
            Why::TooFar => "the network would cost more time than another core saves",
            Why::Locked => "it is locked (--lock)",
            Why::KeptHome => "it was started with --home",
            Why::MovesAreOff => "the configuration has migrate = false",
            Why::JobNode => "its job runs there",
            Why::Inherited => "its program was executed there",
            Why::Stopped => "it is stopped",
            Why::InTransit => "it is moving, or about to",
            Why::Bound => "it needs this node at present",
            Why::UsesTcp => "it has a TCP socket, so it stays at home under --tasks",
            Why::Tied => "it is too slow apart from the processes that share its memory",
            Why::Waits => "its program waits for a slot",
            Why::Drives => "it starts other processes, and waits for them",
            Why::Helper => "serving it on another node would cost home about as much as running it",
            Why::Asleep => "it mostly sleeps",
            Why::Unknown => "the program is new, so it is measured where it is first",
            Why::JustCame => "it moved a moment ago",
            Why::BacksOff => "it pauses after its last attempt to move",
            Why::HasSlot => "its job starts further programs, which will take the free cores",
            Why::HomeIdle => return format!("{here} has idle cores"),
            Why::Short => "it may end before a move has paid",
            Why::Sooner => return self.figures.gain(here),
            Why::SparesHome => "it computes, and home is spared (--spare-home)",
            Why::Forwarding => "it forwards too many system calls",
            Why::MemoryShort => return format!("{here} is running out of memory"),
            Why::Draining => return format!("{here} is draining"),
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
        if self.here > 0.0 && self.here.is_finite() {
            write!(f, ", done in {:.2} s", self.here)?;
        }
        if self.there > 0.0 {
            write!(
                f,
                "; best other node: done in {:.2} s, with {:.3} s for the move",
                self.there, self.moving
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
        sending: 0.0,
        saved: 3.0,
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
                node: NodeId(7),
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
             6.00 s; best other node: done in 3.10 s, with 0.100 s for the move; RTT 2.00 ms; eligible nodes: 2 of 3"
        );
    }
}
