//! What the user learns of one process: statistics of its calls, and messages about calls that it could not make.

use std::collections::HashSet;
use std::sync::Mutex;
use std::time::Duration;

use protocol::messages::control::ToHome;
use reasons::{HomeCall, Reason};
use sys::thread::lock;

use crate::home::Home;
use crate::latency::{Calls, Outcome};

pub(crate) struct Reports {
    pid: i32,
    /// Calls since the last report to home. `None`: there are no statistics.
    calls: Option<Mutex<Calls>>,
    /// The calls about which the user has had a message.
    said: Mutex<HashSet<String>>,
}

impl Reports {
    pub(super) fn new(pid: i32, keeps_statistics: bool) -> Reports {
        Reports {
            pid,
            calls: keeps_statistics.then(Mutex::default),
            said: Mutex::default(),
        }
    }

    pub(super) fn fork(&self, child: i32) -> Reports {
        Reports::new(child, self.calls.is_some())
    }

    pub(crate) fn count_call(&self, nr: u32, outcome: Outcome, took: Duration) {
        if let Some(calls) = &self.calls {
            lock(calls).count(nr, outcome, took);
        }
    }

    /// Sends home the calls since the last report.
    pub(crate) fn send_statistics(&self, home: &Home) {
        let Some(calls) = &self.calls else { return };
        let calls = std::mem::take(&mut *lock(calls));
        for part in calls.parts(self.pid) {
            home.tell(&part);
        }
    }

    /// Tells the user, once, of a call that works only at home, where the process cannot go.
    pub(crate) fn say_remains(&self, home: &Home, what: &HomeCall, why: &Reason) {
        let outcome =
            format!("which works only at home, and cannot go there since {why}: answered ENOSYS");
        self.say_once(home, what, &outcome);
    }

    /// Tells the user, once, the `outcome` of a call that would have succeeded at home.
    pub(crate) fn say_once(&self, home: &Home, what: &HomeCall, outcome: &str) {
        if lock(&self.said).insert(what.to_string()) {
            let pid = self.pid;
            let text = format!("process {pid} calls {what}, {outcome} (run it with --home)");
            home.tell(&ToHome::Say { pid, text });
        }
    }
}
