//! Calls that need home. Each is parked until the answer comes, and then repeated.

use std::sync::Arc;
use std::time::{Duration, Instant};

use replica::{NodeId, Refusal, Replica, Request, Space, Update};
use sys::thread::lock;

use super::{Files, Parked, SPACE_LASTS, State};
use crate::shared::wire::ToHome;

/// The time during which any call has waited for home's files.
#[derive(Default)]
pub(super) struct Waits {
    calls: usize,
    since: Option<Instant>,
    total: Duration,
    count: u64,
}

impl Files {
    /// Makes a `call` of the replica, as often as it needs home, and gives the result or an errno to `done`.
    pub(crate) fn serve<T>(
        self: &Arc<Self>,
        mut call: impl FnMut(&mut Replica) -> Result<T, Refusal> + Send + 'static,
        done: impl FnOnce(Result<T, i32>) + Send + 'static,
    ) {
        let answered = self.with(|state| match self.call_to_end(state, &mut call) {
            Ok(value) => Some((done, Ok(value))),
            Err(Refusal::Errno(errno)) => Some((done, Err(errno))),
            Err(Refusal::Denied(_)) => Some((done, Err(libc::EACCES))),
            Err(_) if state.is_lost => Some((done, Err(libc::EIO))),
            Err(Refusal::Miss(request)) => {
                self.ask(state, request).push(self.park_call(call, done));
                None
            }
            Err(Refusal::Await(seq)) => {
                self.want(state, seq);
                state.syncs.push((seq, self.park_call(call, done)));
                None
            }
        });
        if let Some((done, result)) = answered {
            done(result);
        }
    }

    /// Repeats a `call` at once for whose change home cannot be asked.
    fn call_to_end<T>(
        &self,
        state: &mut State,
        mut call: impl FnMut(&mut Replica) -> Result<T, Refusal>,
    ) -> Result<T, Refusal> {
        loop {
            match self.call_in(state, &mut call) {
                Err(Refusal::Await(_)) if state.replica.is_alone() => {}
                result => return result,
            }
        }
    }

    pub(super) fn park_call<T>(
        &self,
        call: impl FnMut(&mut Replica) -> Result<T, Refusal> + Send + 'static,
        done: impl FnOnce(Result<T, i32>) + Send + 'static,
    ) -> Parked {
        self.park(move |files, answer| match answer {
            Ok(()) => files.serve(call, done),
            Err(errno) => done(Err(errno)),
        })
    }

    /// Gives the size of a file's mount to `done`.
    pub(crate) fn measure(
        self: &Arc<Self>,
        id: NodeId,
        done: impl FnOnce(Result<Space, i32>) + Send + 'static,
    ) {
        let state = lock(&self.state);
        let mount = state.replica.attr(id).ok().map(|attr| attr.mount);
        let measured = mount.and_then(|mount| state.measured.get(&mount));
        let mut is_due = measured.is_none_or(|at| at.elapsed() > SPACE_LASTS);
        // Home may lack the file itself, if a job has just made it or anybody has removed it.
        let above = state.replica.places_upwards(id).map(|place| place.dir);
        let is_on_mount =
            |dir: &NodeId| state.replica.attr(*dir).ok().map(|attr| attr.mount) == mount;
        let root = above.take_while(is_on_mount).last().unwrap_or(id);
        is_due &= state.replica.attr(root).is_ok_and(|attr| attr.nlink > 0);
        drop(state);
        let space =
            move |replica: &mut Replica| match std::mem::take(&mut is_due) && !replica.is_alone() {
                true => Err(Refusal::Miss(Request::Volume(root))),
                false => replica.examine(id).and_then(|_| replica.space(id)),
            };
        self.serve(space, done);
    }

    /// Sends a request unless it is under way. Returns the calls that wait for it.
    pub(crate) fn ask<'a>(&self, state: &'a mut State, request: Request) -> &'a mut Vec<Parked> {
        state.parked.entry(request).or_insert_with_key(|request| {
            self.home.send(&ToHome::Request(request.clone()));
            Vec::new()
        })
    }

    /// Counts the time until `again` is called as a wait for home.
    pub(crate) fn park(
        &self,
        again: impl FnOnce(&Arc<Files>, Result<(), i32>) + Send + 'static,
    ) -> Parked {
        let mut waits = lock(&self.waits);
        (waits.calls, waits.count) = (waits.calls + 1, waits.count + 1);
        waits.since.get_or_insert_with(Instant::now);
        Box::new(move |files, answer| {
            let mut waits = lock(&files.waits);
            waits.calls -= 1;
            if waits.calls == 0
                && let Some(since) = waits.since.take()
            {
                waits.total += since.elapsed();
            }
            drop(waits);
            again(files, answer);
        })
    }

    /// Returns the time for which calls have waited for home, and their number.
    pub(crate) fn waits(&self) -> (Duration, u64) {
        let waits = lock(&self.waits);
        (
            waits.total + waits.since.map_or(Duration::ZERO, |since| since.elapsed()),
            waits.count,
        )
    }

    /// Ends the requests that are `answered`.
    pub(crate) fn resume(
        self: &Arc<Self>,
        answered: impl Fn(&Request) -> bool,
        answer: Result<(), i32>,
    ) {
        let calls = Vec::from_iter(
            lock(&self.state)
                .parked
                .extract_if(|request, _| answered(request)),
        );
        calls
            .into_iter()
            .flat_map(|(_, calls)| calls)
            .for_each(|call| call(self, answer));
    }

    pub(crate) fn update(self: &Arc<Self>, update: Update) {
        let answer = match update {
            Update::Entries {
                dir,
                is_complete: true,
                ..
            } => Some((dir, Ok(()))),
            Update::Unlisted(dir, errno) => Some((dir, Err(errno))),
            _ => None,
        };
        self.with(|state| {
            let is_diverted = matches!(update, Update::Diverted(..));
            if let Update::Volume(mount, _) = update {
                state.measured.insert(mount, Instant::now());
            }
            state.replica.update(update);
            if is_diverted {
                // Home lets nothing pass until it has the file again.
                self.want(state, state.replica.last_refresh());
            }
        });
        if let Some((dir, answer)) = answer {
            let is_answered =
                |request: &Request| answer.is_err() || !matches!(request, Request::Volume(_));
            self.resume(
                |request| request.dir() == dir && is_answered(request),
                answer,
            );
        }
    }

    /// Fails all calls that need home, also later ones.
    pub(crate) fn lose_home(self: &Arc<Self>) {
        let syncs = self.with(|state| {
            state.is_lost = true;
            std::mem::take(&mut state.syncs)
        });
        self.acknowledged.notify_all();
        syncs
            .into_iter()
            .for_each(|(_, call)| call(self, Err(libc::EIO)));
        self.resume(|_| true, Err(libc::EIO));
        self.chunks
            .lose_home()
            .into_iter()
            .for_each(|call| call(self, Err(libc::EIO)));
    }
}
