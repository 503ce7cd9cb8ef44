//! Having a runtime started on a host, and taking lanes.

use std::io::Read;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Child;
use std::time::Duration;

use anyhow::Context;
use node::api::daemon::{Client, Reply, Request};
use node::api::job::HOME_NODE;
use node::api::server::Serving;
use node::supervisor_process;
use protocol::Secret;
use protocol::messages::supervisor_setup::RuntimeSetup;

use crate::shared::setup::Way;
use crate::shared::wire;

/// The limits for the connections of lanes. Any machine may try to connect, but only the peer knows the secret.
pub(crate) const GREETINGS: Serving = Serving {
    name: "lane",
    stack_bytes: sys::thread::SMALL_STACK_BYTES,
    at_once: 64,
    of_one_address: 16,
};

/// A runtime that is starting.
pub(crate) struct Starting {
    /// `None`: a daemon has started it.
    pub(crate) child: Option<Child>,
    /// Its standard error.
    pub(crate) log: Box<dyn Read + Send>,
    /// The round-trip time of the ssh connection, if there is one.
    pub(crate) tunnel: Option<Duration>,
}

/// Returns the setup of a container whose lanes lead to this address of `home`.
pub(crate) fn setup(home: SocketAddr, secret: &Secret) -> RuntimeSetup {
    let ids = sys::process::ids();
    RuntimeSetup {
        version: cluster::load::JOBS_VERSION,
        whole: Some(wire::VERSION),
        ..RuntimeSetup::new(home, secret.to_hex(), HOME_NODE + 1, (ids.uid, ids.gid))
    }
}

/// Starts the runtime on a `host`, or among the `programs` of this machine.
pub(crate) fn start(
    (way, host): (&Way, &str),
    programs: &Path,
    setup: RuntimeSetup,
    is_confined: bool,
) -> anyhow::Result<Starting> {
    if *way == Way::Embedded {
        let (child, log) = supervisor_process::start(programs, &setup)?;
        return Ok(Starting {
            child: Some(child),
            log: Box::new(log.context("its runtime has no log")?),
            tunnel: None,
        });
    }
    let start = Request::Start {
        node: host.to_owned(),
        setup: Box::new(setup),
        confined: is_confined,
    };
    let (reply, log) = Client::of_job(way.daemon())?.ask_and_listen(&start)?;
    Ok(Starting {
        child: None,
        log: Box::new(log),
        tunnel: match reply {
            Reply::Tunnel(round_trip) => Some(round_trip),
            _ => None,
        },
    })
}
