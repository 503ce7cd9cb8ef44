//! A laptop with a large server, predicted from a run in which one process computed at a time, on the server.
//!
//! That run shows what the job's work costs there: time of a process, bytes on the link, and CPU time at home. The first
//! of these resources to run out limits the server's part. The laptop computes with what is left of its cores. The job is
//! assumed to have work for all cores from its beginning to its end.

use crate::sim::measured::{Machines, Measured};
use crate::slots::spare_work;

/// Rates of work, in cores that run the job without Homenode.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Prediction {
    /// The bound on the server's part by its cores, whose guests also wait for home.
    pub by_server: f64,
    /// The bound by the busier direction of the link.
    pub by_link: f64,
    /// The bound by the laptop's cores, which serve the guests.
    pub by_home: f64,
    /// The rate of both machines together.
    pub together: f64,
}

/// Predicts a `laptop` and a `server` of so many cores. `None`: `run` is not a repeated one on a server.
pub fn predict(run: &Measured, laptop: u32, server: u32) -> Option<Prediction> {
    let (Machines::Server(link), true) = (run.machines, run.is_repeated()) else {
        return None;
    };
    let rate = |units: u32, busy_seconds: f64| f64::from(units) * run.ideal_seconds / busy_seconds;
    let processes = server + spare_work(server);
    let by_server = rate(server, run.hosts_cpu).min(rate(processes, run.seconds));
    let by_link = rate(1, run.traffic.outbound / link.outbound)
        .min(rate(1, run.traffic.inbound / link.inbound));
    let by_home = rate(laptop, run.home_cpu);
    // Work that costs more to serve than to do stays at home.
    let saved = (1.0 - run.home_cpu / run.ideal_seconds).max(0.0);
    Some(Prediction {
        by_server,
        by_link,
        by_home,
        together: f64::from(laptop) + saved * by_server.min(by_link).min(by_home),
    })
}
