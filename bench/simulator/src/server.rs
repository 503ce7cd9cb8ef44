//! A laptop with a large server, predicted from a run in which all of a job's compilers or workers were on the server.
//!
//! That run shows what the job's work costs there: time of a process, bytes on the link, and CPU time at home. The first
//! of these resources to run out limits the server's part. The laptop computes with what is left of its cores. A
//! [wide](Machines::Wide) run also shows the busiest thread and the critical path, which limit both together.

use crate::measured::{Machines, Measured, Width};
use cluster::slots::spare_work;

/// Rates of work, in cores that run the job without Homenode. A bound that has not been measured is infinite.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Prediction {
    /// The bound on the server's part by its cores, whose guests also wait for home.
    pub by_server: f64,
    /// The bound by the busier direction of the link.
    pub by_link: f64,
    /// The bound by the laptop's cores, which serve the guests.
    pub by_home: f64,
    /// The bound on both machines by the busiest thread that serves the job.
    pub by_thread: f64,
    /// The bound on both by the job's critical path.
    pub by_path: f64,
    /// The rate of both machines together.
    pub together: f64,
    /// The rate of the laptop alone.
    pub alone: f64,
}

impl Prediction {
    /// The speed-up over the laptop.
    pub fn speed_up(&self) -> f64 {
        self.together / self.alone
    }
}

/// Predicts a `laptop` and a `server` of so many cores. `None`: `run` is not a repeated one on a server.
pub fn predict(run: &Measured, laptop: u32, server: u32) -> Option<Prediction> {
    let (link, process_seconds) = match run.machines {
        _ if !run.is_repeated() => return None,
        Machines::Rack { .. } => return None,
        Machines::Server(link) => (link, run.seconds),
        Machines::Wide(link) => (
            link,
            run.hosts_cpu + run.traffic.round_trips * link.round_trip,
        ),
    };
    let rate = |units: u32, busy_seconds: f64| f64::from(units) * run.ideal_seconds / busy_seconds;
    let serial = |seconds: fn(&Width) -> f64| rate(1, run.width.as_ref().map_or(0.0, seconds));
    let processes = server + spare_work(server, 0.0);
    let by_server = rate(server, run.hosts_cpu).min(rate(processes, process_seconds));
    let by_link = rate(1, run.traffic.outbound / link.outbound)
        .min(rate(1, run.traffic.inbound / link.inbound));
    let by_home = rate(laptop, run.home_cpu);
    let (by_thread, by_path) = (serial(Width::busiest), serial(|width| width.span));
    // Work that costs more to serve than to do stays at home.
    let saved = (1.0 - run.home_cpu / run.ideal_seconds).max(0.0);
    let by_cores = f64::from(laptop) + saved * by_server.min(by_link).min(by_home);
    Some(Prediction {
        by_server,
        by_link,
        by_home,
        by_thread,
        by_path,
        together: by_cores.min(by_thread).min(by_path),
        alone: serial(|width| width.native_span).min(laptop.into()),
    })
}
