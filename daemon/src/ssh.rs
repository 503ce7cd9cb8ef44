//! The cluster of `mosexec --ssh`: a star of ssh connections, which lasts as long as its job, or lingers for the next one.
//!
//! mosexec starts a daemon at home (`home.rs`), which runs ssh for each host (`command.rs`, `connect.rs`). A shell script there
//! (`start.sh`, behind `via.sh` under `--via`) fetches the programs unless it has them (`bundle.rs`), and starts the
//! host's daemon (`host.rs`). A tunnel over standard input and output (`tunnel.rs`) carries the connections of both
//! daemons and of the job, and the host's load in place of gossip.

mod bundle;
mod command;
mod connect;
mod dialling;
mod farewell;
pub(crate) mod home;
pub(crate) mod host;
mod kept_programs;
mod prompts;
pub(crate) mod session;
mod tunnel;

use std::net::{Ipv4Addr, TcpListener};

use anyhow::{Context, bail};
use serde::{Deserialize, Serialize};

use crate::membership::identity::PublicKey;
pub use command::{assist, run_script};

/// What the two daemons say to each other.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
enum Message {
    /// The host's first one.
    Hello {
        key: PublicKey,
        /// Home's address, as the host's sshd sees it.
        home: Option<std::net::IpAddr>,
        /// Why no guest can run there.
        unable: Option<String>,
    },
    /// The host's load vector, as a datagram of gossip.
    Load(Vec<u8>),
    /// To the host: the job is over.
    Bye,
}

/// Plays the part that the first of these `words` names.
///
/// # Errors
/// It cannot begin.
pub fn run(words: &[String]) -> anyhow::Result<()> {
    let key = |text: &str| PublicKey::try_from(text.to_owned()).map_err(anyhow::Error::msg);
    match Vec::from_iter(words.iter().map(String::as_str))[..] {
        ["home", job] => home::run(&serde_json::from_str(job)?),
        ["check", digest, ref names @ ..] => bundle::check(digest, names),
        ["host", home, number] => host::run(key(home)?, number, host::Loss::Awaited),
        ["sandbox", home, number] => host::run(key(home)?, number, host::Loss::Brief),
        ["step", home, number] => host::run(key(home)?, number, host::Loss::Final),
        ["resume", home, number] => host::resume(key(home)?, number),
        _ => bail!("this mode of mosd is for mosexec --ssh only"),
    }
}

fn listen_on_loopback() -> anyhow::Result<TcpListener> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0));
    let listener = listener.context("listen on 127.0.0.1: bring the loopback interface up")?;
    // Many threads open their lanes at once.
    nix::sys::socket::listen(&listener, nix::sys::socket::Backlog::MAXCONN)?;
    Ok(listener)
}
