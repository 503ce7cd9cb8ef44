//! The processes at home that jobs connect to. One of them may take the job's work, as Gradle's daemon or sccache's
//! does. Then the host only waits, and the user has to know.

use std::path::PathBuf;
use std::sync::Mutex;
use std::time::Duration;

use foldhash::{HashMap, HashSet};
use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};
use procfs::net::TcpState;
use socket2::Socket;
use sys::proc_text::{self, stat::Field, stat::Stat};
use sys::thread::lock;

use crate::shared::sockets::Addresses;

/// Most servers that are followed.
const SERVERS_MAX: usize = 256;
/// Less CPU time is not worth a word.
const REMARKED_FROM: Duration = Duration::from_secs(2);
/// The unit of times in `/proc`, on x86-64.
const TICK_MILLIS: u64 = 10;

/// What a connection knows of its peer.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Server {
    Process(i32),
    Port(u16),
}

#[derive(Default)]
pub(super) struct Servers(Mutex<Followed>);

#[derive(Default)]
struct Followed {
    seen: HashSet<Server>,
    /// The CPU time of each process at its first connection.
    before: HashMap<i32, Duration>,
}

impl Server {
    /// `None`: the peer of the `socket` has none of home's `addresses`.
    pub(super) fn of(socket: &Socket, addresses: &Addresses) -> Option<Server> {
        match socket.peer_addr().ok()?.as_socket() {
            Some(peer) => addresses
                .is_local(peer.ip().to_canonical())
                .then_some(Server::Port(peer.port())),
            None => Some(Server::Process(
                getsockopt(socket, PeerCredentials).ok()?.pid(),
            )),
        }
    }

    fn pid(self) -> Option<i32> {
        let port = match self {
            Server::Process(pid) => return Some(pid),
            Server::Port(port) => port,
        };
        let listener = proc_text::tcp_sockets()
            .find(|it| it.state == TcpState::Listen && it.local_address.port() == port)?;
        let listener = PathBuf::from(format!("socket:[{}]", listener.inode));
        proc_text::processes().find(|pid| proc_text::links(*pid).any(|(_, link)| link == listener))
    }
}

/// Returns the name of a process, and its CPU time with that of the children that it has waited for.
fn usage(pid: i32) -> Option<(String, Duration)> {
    let text = proc_text::read(format!("/proc/{pid}/stat")).ok()?;
    let stat = Stat::of(&text);
    let fields = [
        Field::UserTicks,
        Field::SystemTicks,
        Field::ChildrenUserTicks,
        Field::ChildrenSystemTicks,
    ];
    let ticks: u64 = fields
        .into_iter()
        .filter_map(|field| stat.get::<u64>(field))
        .sum();
    Some((
        stat.name()?.to_owned(),
        Duration::from_millis(ticks * TICK_MILLIS),
    ))
}

impl Servers {
    /// Records that a job has connected to a server.
    pub(super) fn note(&self, server: Server) {
        let mut followed = lock(&self.0);
        let is_new = followed.seen.len() < SERVERS_MAX && followed.seen.insert(server);
        drop(followed);
        if is_new
            && let Some((pid, (_, cpu))) = server.pid().and_then(|pid| Some((pid, usage(pid)?)))
        {
            lock(&self.0).before.entry(pid).or_insert(cpu);
        }
    }

    /// Returns a line for each server that has computed more than a job with this `cpu` time, and begins anew.
    pub(super) fn take_remarks(&self, cpu: Duration) -> Vec<String> {
        let remark = |(pid, before): (i32, Duration)| {
            let (name, now) = usage(pid)?;
            let used = now
                .checked_sub(before)
                .filter(|used| *used > cpu.max(REMARKED_FROM))?;
            Some(format!(
                "{name} (pid {pid}) on this machine has served the job, with {:.0} s of CPU time: if it is the job's \
                 daemon, stop it, so that the job starts one on the host",
                used.as_secs_f64()
            ))
        };
        std::mem::take(&mut *lock(&self.0))
            .before
            .into_iter()
            .filter_map(remark)
            .collect()
    }
}
