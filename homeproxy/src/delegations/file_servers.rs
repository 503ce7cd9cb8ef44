//! Whether a path can be examined without waiting for a file server or an automounter.
//!
//! Paths are examined under the lock of all delegations, and some only because a program has used them before. So a server
//! has to answer a probe first, which a thread of its own makes. If it is silent, nothing is delegated there.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::mpsc::{self, Receiver, TryRecvError};
use std::time::{Duration, Instant};

use sys::file_systems::Class;
use sys::proc_text::mountinfo;
use sys::thread::SMALL_STACK_BYTES;

/// Longest wait for the answer to a probe.
const TIMEOUT: Duration = Duration::from_millis(500);
/// An answer holds for this multiple of its latency, and at least for this time.
const LATENCIES: u32 = 16;
const TERM_MIN: Duration = Duration::from_millis(20);

/// The mounts, the longest paths first; empty: they have to be read.
#[derive(Default)]
pub(super) struct FileServers(Vec<(PathBuf, Server)>);

enum Server {
    /// The mount needs none.
    Local,
    Automounter,
    AnswersUntil(Instant),
    /// The channel closes when it answers.
    Silent(Receiver<()>),
}

impl FileServers {
    pub(super) fn answer_for(&mut self, path: &Path) -> bool {
        if self.0.is_empty() {
            let server = |kind: &str| match kind {
                "autofs" => Server::Automounter,
                _ if Class::named(kind).is_local()
                    || ["proc", "sysfs", "devtmpfs"].contains(&kind) =>
                {
                    Server::Local
                }
                _ => Server::AnswersUntil(Instant::now()),
            };
            // A later mount hides an earlier one.
            self.0.extend(
                mountinfo::own()
                    .into_iter()
                    .rev()
                    .map(|of| (of.point, server(&of.kind))),
            );
            self.0
                .sort_by_key(|(point, _)| std::cmp::Reverse(point.as_os_str().len()));
        }
        let Some((point, server)) = self.0.iter_mut().find(|(point, _)| path.starts_with(point))
        else {
            return true;
        };
        match server {
            Server::Local => true,
            // Any lookup in its directory may mount something.
            Server::Automounter => path == point,
            Server::AnswersUntil(end) if Instant::now() < *end => true,
            Server::Silent(probe) if probe.try_recv() == Err(TryRecvError::Empty) => false,
            _ => {
                *server = probe(point.clone());
                matches!(server, Server::AnswersUntil(_))
            }
        }
    }
}

/// The threads that wait for a server.
static PROBES: AtomicUsize = AtomicUsize::new(0);

/// Whether a thread waits for a silent server. No signal ends that thread, so execve(2) would wait, too.
pub(crate) fn is_any_silent() -> bool {
    let waits = || PROBES.load(SeqCst) > 0;
    waits() && {
        std::thread::sleep(TIMEOUT);
        waits()
    }
}

/// No client answers statfs(2) from its cache.
fn probe(point: PathBuf) -> Server {
    let (since, (answered, answer)) = (Instant::now(), mpsc::channel());
    let ask = move || {
        PROBES.fetch_add(1, SeqCst);
        // An error is an answer too.
        let _ = nix::sys::statfs::statfs(&point);
        PROBES.fetch_sub(1, SeqCst);
        answered.send(())
    };
    // Without a thread the channel closes, and the next path tries again.
    let _ = sys::thread::spawn("probe-server", SMALL_STACK_BYTES, ask);
    match answer.recv_timeout(TIMEOUT) {
        Ok(()) => Server::AnswersUntil(Instant::now() + TERM_MIN.max(since.elapsed() * LATENCIES)),
        Err(_) => Server::Silent(answer),
    }
}
