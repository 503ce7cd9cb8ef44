//! The processes that have a [shadow](crate::shared::wire::ToHome::Shadow) at home. Home hears of their ends.

use foldhash::HashSet;
use sys::thread::lock;

use super::{Files, State};
use crate::shared::wire::{Identity, ToHome};

#[derive(Default)]
pub(super) struct Shadows {
    pids: HashSet<i32>,
    /// Whether a call waits for home's answer, and that answer.
    pub(super) is_asking: bool,
    answer: Option<Vec<Option<i32>>>,
}

impl Files {
    /// Returns the ids at home of these `processes`, unless home is away. One thread at a time calls it.
    pub(super) fn ask_for_shadows(&self, processes: Vec<Identity>) -> Option<Vec<Option<i32>>> {
        let returns = self.with(|state| {
            (state.shadows.is_asking, state.shadows.answer) = (true, None);
            (state.shadows.pids).extend(processes.iter().map(|process| process.pid));
            self.home.send(&ToHome::Shadow(processes));
            state.returns
        });
        let is_over = |state: &State| {
            state.shadows.answer.is_some()
                || state.is_lost
                || state.replica.is_alone()
                || state.returns != returns
        };
        let mut state = self.state.wait(&self.acknowledged, is_over);
        state.shadows.is_asking = false;
        state.shadows.answer.take()
    }

    /// Takes in home's answer.
    pub(crate) fn note_shadows(&self, ids: Vec<Option<i32>>) {
        lock(&self.state).shadows.answer = Some(ids);
        self.acknowledged.notify_all();
    }

    /// Tells home of all processes, which gives each a shadow.
    pub(crate) fn list_processes(&self) {
        let listed = self.processes.list();
        let mut state = lock(&self.state);
        (state.shadows.pids).extend(listed.iter().map(|process| process.pid));
        self.home.send(&ToHome::Processes(listed));
    }

    /// Tells home which of the processes with shadows have ended.
    pub(crate) fn report_exits(&self) {
        let mut gone = Vec::from_iter(lock(&self.state).shadows.pids.iter().copied());
        gone.retain(|pid| !self.processes.has(*pid));
        if !gone.is_empty() {
            // Under the lock, so that the messages about shadows keep their order.
            let mut state = lock(&self.state);
            gone.retain(|pid| state.shadows.pids.remove(pid));
            self.home.send(&ToHome::Exited(gone, state.replica.head()));
        }
    }
}
