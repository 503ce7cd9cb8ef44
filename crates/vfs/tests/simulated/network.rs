//! A network file system, on which another machine writes without any report, and a guest that is told of that now and then.
//!
//! Checked: an answer was true at some moment within the term, and since the guest was last informed.

use std::time::Duration;

use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use vfs::Server;
use vfs::attrs::Format;
use vfs::call::{Call, Query};
use vfs::client::Answer;
use vfs::client::{Isolation, NewsCount};
use vfs::messages::Op;

use super::disk::{Disk, Node, Tree};
use super::world::{PATHS, host};

const TERM: Duration = Duration::from_secs(1);

/// Returns how many calls the hosts have answered. `is_told`: their clients hear of what informs a guest.
pub(crate) fn run(seed: u64, steps: u32, is_told: bool) -> Result<usize, String> {
    let (mut random, mut server) = (
        Xoshiro256PlusPlus::seed_from_u64(seed),
        Server::new(Disk::new()),
    );
    server.files.term = Some(TERM);
    let (mut hosts, mut hits) = ([host(), host()], 0);
    // When each state has ended.
    let mut ends = Vec::new();
    for step in 0..steps {
        let (now, at) = (TERM / 400 * step, random.random_range(0..2));
        let (host, path) = (&mut hosts[at], PATHS[random.random_range(0..PATHS.len())]);
        host.caller.now = now;
        match random.random_range(0..if step < 50 { 2 } else { 200 }) {
            kind @ 0..4 => {
                let (disk, content) = (&mut server.files, vec![0; step as usize]);
                disk.is_silent = random.random_ratio(3, 4);
                match (kind, path, disk.now().find(path, true)) {
                    (2, ..) => disk.link(path, None),
                    (3, _, Ok(number)) => disk.rewrite(number, content),
                    (_, "/a" | "/a/d", _) => disk.link(path, Some(Node::Directory([].into()))),
                    (_, "/l", _) => disk.link(path, Some(Node::Symlink("/a/d".into()))),
                    _ => disk.link(path, Some(Node::File(content))),
                }
                ends.resize(disk.states.len() - 1, now);
            }
            4 => {
                host.known = ends.len();
                match (is_told, random.random()) {
                    (true, true) => host.client.inform(&host.caller, None),
                    (true, false) => {
                        host.caller.isolation = Isolation::SharedHere(NewsCount(step.into()))
                    }
                    (false, _) => {}
                }
            }
            5..70 => {
                host.log.extend(host.client.take_log());
                match host.log.pop_front() {
                    Some(Op::Want(want)) => server.miss(at as u64, &want, host.caller.rtt),
                    Some(Op::Stamp(stamp)) => server.stamp(at as u64, stamp),
                    _ => {}
                }
                for (at, batch) in server.take_batches() {
                    hosts[at as usize].batches.push_back((batch.updates, 0));
                }
            }
            70..140 => drop(
                host.batches
                    .pop_front()
                    .map(|(updates, _)| host.client.apply(0, updates)),
            ),
            _ => {
                let call = Call::Lookup {
                    base: libc::AT_FDCWD,
                    path: path.into(),
                    follows: true,
                    query: Query::Attrs(Format::Stat),
                };
                let answer = match host.client.answer(&host.caller, &call) {
                    Ok(Answer::Value(errno)) => Err(-errno as i32),
                    Ok(Answer::Output(_, attrs)) => Ok(attrs),
                    _ => continue,
                };
                let first = host
                    .known
                    .max(ends.partition_point(|end| *end + TERM < now));
                let agrees = |tree: &Tree| {
                    tree.find(path, true)
                        .map(|number| tree.attrs(number).encode(Format::Stat))
                        == answer
                };
                if !server.files.states[first..].iter().any(agrees) {
                    return Err(format!(
                        "step {step}: {path} has not been {answer:?} since state {first}"
                    ));
                }
                hits += 1;
            }
        }
    }
    Ok(hits)
}
