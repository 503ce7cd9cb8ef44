//! How a process gets to another node. As in the product, the node is not asked, and home does the work.

use crate::node::Expected;
use crate::process::Fate;
use crate::world::{Event, Nanos, World, nanos};
use cluster::distance;
use cluster::link::Traffic;

impl World {
    /// Has `home` spend CPU `seconds` on a job, after its earlier such work. Processes that compute there give up half
    /// of their time for that. Returns when it is done.
    pub(crate) fn work_at_home(&mut self, home: u32, seconds: f64) -> Nanos {
        self.advance(home);
        let node = &mut self.nodes[home as usize];
        let power = node.machine.speed * f64::from(node.machine.cores);
        node.serves_until = node.serves_until.max(self.now) + nanos(seconds / power);
        node.serves_until
    }

    /// The same for the home proxy, which does not wait for a build's helpers.
    pub(crate) fn serve(&mut self, home: u32, seconds: f64) -> Nanos {
        self.advance(home);
        let begins = self.nodes[home as usize].serves_until.max(self.now);
        let takes = self.work_at_home(home, seconds) - begins;
        let node = &mut self.nodes[home as usize];
        node.proxy_until = node.proxy_until.max(self.now) + takes;
        node.proxy_until
    }

    /// Starts a program on node `to`, which may be its home.
    pub(crate) fn start_on(&mut self, process: u32, to: u32) {
        let p = &self.processes[process as usize];
        if to == p.job.home {
            return self.begin(to, process);
        }
        let takes = p.starting(to, &self.scenario.topology);
        self.send(
            process,
            to,
            takes,
            distance::serving(1.0, &Traffic::default()),
        );
    }

    /// Moves a process, if it runs.
    pub(crate) fn move_to(&mut self, process: u32, to: u32) {
        let from = self.processes[process as usize].node;
        if self.halt(from, process) {
            let p = &mut self.processes[process as usize];
            p.moves += 1;
            let (takes, costs) = (
                p.moving(from, to, &self.scenario.topology),
                distance::moving(p.memory(), None, None),
            );
            self.send(process, to, takes, costs);
        }
    }

    /// Begins a transfer that `takes` so many seconds with an idle home, and `costs` home so many.
    fn send(&mut self, process: u32, to: u32, takes: f64, costs: f64) {
        let p = &self.processes[process as usize];
        let (home, memory) = (p.job.home, p.claim());
        self.nodes[p.node as usize].in_flight.push(process);
        self.nodes[to as usize]
            .expected
            .push(Expected { process, memory });
        if let Some(omniscient) = &mut self.omniscient {
            omniscient.update(to, &self.nodes[to as usize]);
        }
        let lands = self.serve(home, costs).max(self.now + nanos(takes));
        self.push(lands, Event::Land(process, to));
    }

    /// Ends a transfer. If node `to` has failed, the process runs at home.
    pub(crate) fn land(&mut self, process: u32, to: u32) {
        let p = &self.processes[process as usize];
        self.nodes[p.node as usize]
            .in_flight
            .retain(|flight| *flight != process);
        self.nodes[to as usize]
            .expected
            .retain(|guest| guest.process != process);
        if p.fate == Fate::There {
            self.outcome.moved += 1;
            self.outcome.last_move = self.time().as_secs_f64();
            self.begin(
                if self.nodes[to as usize].alive {
                    to
                } else {
                    p.job.home
                },
                process,
            );
        }
    }
}
