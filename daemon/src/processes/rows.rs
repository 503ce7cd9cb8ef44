//! The processes of a job's listing, each with the facts about its job.

use std::collections::HashMap;

use nix::unistd::{Uid, User};
use node::api::job::{Kept, Listing, Process};
use serde::Serialize;

/// A process with the facts about its job.
#[derive(Debug, Serialize)]
pub struct Row {
    /// The process as its job lists it.
    #[serde(flatten)]
    pub process: Process,
    /// Name of its user.
    pub user: String,
    /// Name of its home node.
    pub home: String,
    /// Restriction by the user.
    pub kept: Kept,
    /// CPU time divided by the age of the process, in per cent of a core.
    pub percent_cpu: f64,
    /// Calls forwarded in a second.
    pub forwarded_per_second: f64,
}

/// One row for each process.
pub fn rows(listing: Listing, names: &mut Names) -> Vec<Row> {
    let Listing {
        home,
        kept,
        processes,
        ..
    } = listing;
    processes
        .into_iter()
        .map(|process| Row {
            user: names.of(process.uid),
            home: home.clone(),
            kept,
            percent_cpu: per(process.cpu * 100.0, process.age),
            forwarded_per_second: per(process.calls as f64, process.stay),
            process,
        })
        .collect()
}

/// Rate in units a second. Less than a tenth of a second counts as a tenth: it says nothing yet.
pub(super) fn per(amount: f64, seconds: f64) -> f64 {
    amount / seconds.max(0.1)
}

/// Names of users.
#[derive(Default)]
pub struct Names(HashMap<u32, String>);

impl Names {
    /// Name of user `uid`, or the number of one without a name.
    pub fn of(&mut self, uid: u32) -> String {
        let name = self.0.entry(uid).or_insert_with(|| {
            let user = User::from_uid(Uid::from_raw(uid)).ok().flatten();
            user.map_or_else(|| uid.to_string(), |user| user.name)
        });
        name.clone()
    }
}
