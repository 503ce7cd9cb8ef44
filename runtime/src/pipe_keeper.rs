//! The thread that deals with home for one shortcut, from its beginning to its end (`protocol::messages::pipes`).

use std::sync::Arc;
use std::time::{Duration, Instant};

use protocol::messages::fixed::Number;
use protocol::messages::pipes::{CAPACITY_MAX, End, Step};
use protocol::messages::with_data;
use protocol::{Fixed, Kind, Lane, LaneError};
use sys::thread::SMALL_STACK_BYTES;

use crate::guest::Process;
use crate::pipes::shortcut::Shortcut;
use crate::supervisor::Supervisor;

/// Time between two checks that the shortcut is still read, and that no stranger has written to the pipe.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Tries to give pipe `inode` a shortcut, without waiting for that.
pub(crate) fn start(supervisor: &Arc<Supervisor>, inode: u64) {
    let supervisor = Arc::clone(supervisor);
    let keep = move || {
        if let Err(error) = plan(&supervisor, inode) {
            tracing::debug!("pipe {inode} gets no shortcut: {error}");
        }
    };
    if let Err(error) = sys::thread::spawn("pipe", SMALL_STACK_BYTES, keep) {
        tracing::debug!("pipe {inode} gets no shortcut: {error}");
    }
}

fn plan(supervisor: &Supervisor, inode: u64) -> Result<(), LaneError> {
    let mut lane = supervisor.home.lane()?;
    Number::new(inode).encode(lane.begin());
    lane.send(Kind::Pipe, 0)?;
    let (ends, _): (Vec<End>, _) = with_data::decode(lane.recv()?.payload)?;
    let owner = |end: &End| Some(Arc::clone(&supervisor.threads.at_home(end.pid)?.process));
    let owners: Vec<Arc<Process>> = ends
        .iter()
        .map(owner)
        .collect::<Option<_>>()
        .unwrap_or_default();
    let shortcut = Arc::new(Shortcut::new(inode, ends));
    if owners.is_empty() || !supervisor.shortcuts.add(&shortcut) {
        return Ok(());
    }
    for owner in &owners {
        owner.shortcuts.add(&shortcut);
    }
    if let Err(error) = keep(supervisor, &shortcut, &mut lane) {
        // Nobody may go on as if the lost data had never been written. ESRCH: it has ended.
        for owner in &owners {
            let reason = reasons::Reason::Failed(format!(
                "data in its pipe are lost ({error}); run it with --no-write-behind"
            ));
            supervisor.home.tell_cannot(owner.body, reason);
            owner.outer.kill_if_alive();
        }
    }
    shortcut.set_over();
    for owner in &owners {
        owner.shortcuts.remove(&shortcut);
    }
    supervisor.shortcuts.remove(&shortcut);
    Ok(())
}

fn keep(supervisor: &Supervisor, shortcut: &Shortcut, lane: &mut Lane) -> Result<(), LaneError> {
    if !happens(|| shortcut.is_disturbed() || shortcut.may_open()) || shortcut.is_disturbed() {
        return Ok(());
    }
    let Some((capacity, content)) = ask(lane, Step::Take, &[])? else {
        return Ok(());
    };
    tracing::debug!(
        "pipe {} has a shortcut: {:?}",
        shortcut.inode,
        shortcut.ends
    );
    supervisor.files.delegations.with(vfs::Client::forget_idle);
    shortcut.open(capacity.min(CAPACITY_MAX), content);
    while !happens(|| shortcut.is_disturbed())
        && shortcut.take_was_read()
        && ask(lane, Step::Check, &[])?.is_some()
    {}
    let content = shortcut.close();
    protocol::fault_injection::point("pipe").map_err(|_| LaneError::Closed)?;
    let taken = ask(lane, Step::GiveBack, &content)?;
    taken
        .map(drop)
        .ok_or(LaneError::Refused("home has not taken it back"))
}

/// Waits until `is_so`, for one interval at most. Returns whether it is.
fn happens(is_so: impl Fn() -> bool) -> bool {
    let since = Instant::now();
    while !is_so() {
        let Some(left) = CHECK_INTERVAL.checked_sub(since.elapsed()) else {
            return false;
        };
        std::thread::park_timeout(left);
    }
    true
}

/// Returns the capacity and the data in home's answer; `None`: it refuses.
fn ask(lane: &mut Lane, step: Step, data: &[u8]) -> Result<Option<(usize, Vec<u8>)>, LaneError> {
    with_data::encode(&step, data, lane.begin())?;
    lane.send(Kind::Pipe, 0)?;
    let (capacity, content) = with_data::decode(lane.recv()?.payload)?;
    Ok((capacity > 0).then(|| (capacity, content.to_vec())))
}
