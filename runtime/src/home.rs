//! The connection to the home proxy: the control lane, and lanes that are opened to it.

mod ahead;
mod turns;
mod ways;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use anyhow::Context;
use protocol::messages::control::{self, BodyId, ToHome};
use protocol::messages::supervisor_setup::RuntimeSetup;
use protocol::{Kind, Lane, LaneError, Receiver, Sender};
use reasons::Reason;
use sys::thread::lock;

use crate::delegations::Delegations;
use crate::round_trip;
use ahead::Ahead;
pub(crate) use ways::Ways;

/// The home proxy, as this host reaches it.
pub(crate) struct Home {
    ways: Arc<Ways>,
    ahead: Arc<Ahead<Lane>>,
    control: Mutex<Sender>,
    /// Each message follows what is in their log.
    delegations: Arc<Delegations>,
    /// A message may wait in it for the next one.
    has_queued: AtomicBool,
}

impl Home {
    /// Opens the control lane.
    pub(crate) fn connect(
        setup: &RuntimeSetup,
        delegations: &Arc<Delegations>,
    ) -> anyhow::Result<(Home, Receiver)> {
        let ways = Arc::new(Ways::of(setup)?);
        let lane = ways.first_lane().map(minding_tunnel).and_then(Lane::split);
        let (sender, receiver) =
            lane.with_context(|| format!("connect to the home proxy at {ways}"))?;
        receiver.watch().context("watch the home proxy")?;
        round_trip::measure(sender.stream());
        let home = Home {
            ways,
            ahead: Ahead::new(),
            control: Mutex::new(sender),
            delegations: Arc::clone(delegations),
            has_queued: false.into(),
        };
        Ok((home, receiver))
    }

    /// Sends a message on the control lane. The large ones carry what guests have written to shared objects.
    pub(crate) fn send(&self, message: &ToHome) -> Result<(), LaneError> {
        recorder::event!("tell home {message:?}");
        let mut control = lock(&self.control);
        control::encode(message, control.begin())?;
        control.send_packed(Kind::Control, self.delegations.flush_soon())
    }

    /// Sends a message on the control lane. An error is only logged: it means that home is lost,
    /// which ends the runtime.
    pub(crate) fn tell(&self, message: &ToHome) {
        if let Err(error) = self.send(message) {
            tracing::debug!("send {message:?} to home: {error}");
        }
    }

    /// Starts the thread that tells home again and again that this runtime runs.
    pub(crate) fn start_heartbeat(self: &Arc<Self>) -> std::io::Result<()> {
        let home = Arc::clone(self);
        let beat = move || -> Result<(), LaneError> {
            loop {
                std::thread::sleep(protocol::contact::BEAT_EVERY);
                let mut control = lock(&home.control);
                control::encode(&ToHome::Heartbeat, control.begin())?;
                control.send(Kind::Control, 0)?;
            }
        };
        sys::thread::spawn("heartbeat", sys::thread::SMALL_STACK_BYTES, beat).map(drop)
    }

    /// Reports that `body` cannot be made, or cannot continue.
    pub(crate) fn tell_cannot(&self, body: BodyId, reason: Reason) {
        self.tell(&ToHome::Cannot { body, reason });
    }

    /// As [`tell`](Self::tell), for a message that another one follows soon: both wake home once. The caller
    /// has to [`flush`](Self::flush) before it waits.
    pub(crate) fn tell_with_next(&self, message: &ToHome) {
        recorder::event!("tell home {message:?}");
        let mut control = lock(&self.control);
        // An error means that home is lost, which ends the runtime.
        let _ = control::encode(message, control.begin())
            .and_then(|()| control.queue(Kind::Control, self.delegations.flush_soon()));
        self.has_queued.store(true, Ordering::SeqCst);
    }

    /// Sends such messages, if no other one has followed them.
    pub(crate) fn flush(&self) {
        if self.has_queued.swap(false, Ordering::SeqCst) {
            let _ = lock(&self.control).flush();
        }
    }

    /// Ends the lanes, and attempts to open more: home is lost.
    pub(crate) fn set_lost(&self) {
        self.ways.close();
    }

    /// Opens a lane that is bound to no thread.
    pub(crate) fn lane(&self) -> Result<Lane, LaneError> {
        let ways = Arc::clone(&self.ways);
        let open_ahead = move || ways.lane_ahead().ok();
        let ready = round_trip::is_long().then(|| self.ahead.take(open_ahead));
        let open = || self.ways.lane();
        ready.flatten().map_or_else(open, Ok).map(minding_tunnel)
    }
}

/// Tells `lane` of the tunnel to home, if there is one: its compression depends on that.
fn minding_tunnel(mut lane: Lane) -> Lane {
    if let Some(round_trip) = round_trip::TUNNEL.get() {
        lane.mind_tunnel(*round_trip);
    }
    lane
}
