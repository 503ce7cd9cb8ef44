//! Addresses of peers: the results of the latest look-ups. The look-up itself is done elsewhere.
//! Values in, values out.

use std::collections::HashSet;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use crate::config::Peer;

/// Interval of look-ups for a name that has addresses, and for one that has none.
const AGAIN_AFTER: Duration = Duration::from_secs(30);
const RETRY_AFTER: Duration = Duration::from_secs(5);

/// A peer and its addresses.
#[derive(Debug)]
struct Known {
    peer: Peer,
    addresses: Vec<SocketAddr>,
    /// Reason why there are no newer ones.
    failure: Option<String>,
    /// Time of the next look-up; `None`: the peer is an address.
    due: Option<Duration>,
}

/// Addresses of all peers, in order.
#[derive(Debug)]
pub(super) struct Addresses {
    /// As that of those that have none of their own.
    port: u16,
    known: Vec<Known>,
}

impl Addresses {
    /// Peers that are addresses are known at once; names are due for a look-up.
    pub(super) fn new(peers: &[Peer], port: u16) -> Addresses {
        let known = peers.iter().map(|peer| {
            let literal = peer.literal(port);
            Known {
                peer: peer.clone(),
                addresses: literal.into_iter().collect(),
                failure: None,
                due: literal.is_none().then_some(Duration::ZERO),
            }
        });
        Addresses {
            port,
            known: known.collect(),
        }
    }

    /// At most `count` peers whose look-up is due, those first that have waited longest, each with
    /// its port and the number under which [`found`](Self::found) takes the result.
    pub(super) fn due(&self, count: usize, now: Duration) -> Vec<(usize, Peer, u16)> {
        let numbered = self.known.iter().enumerate();
        let waits = numbered.filter_map(|(at, known)| Some((known.due?, at)));
        let mut due: Vec<(Duration, usize)> = waits.filter(|(due, _)| *due <= now).collect();
        due.sort_unstable();
        due.truncate(count);
        let peer = |(_, at): (Duration, usize)| (at, self.known[at].peer.clone(), self.port);
        due.into_iter().map(peer).collect()
    }

    /// Takes in the result of a look-up. A peer keeps its old addresses if there are no new ones: a
    /// name server may be away for a moment, and every peer has to prove its identity anyway.
    /// Returns whether the addresses have changed.
    pub(super) fn found(
        &mut self,
        number: usize,
        found: io::Result<Vec<SocketAddr>>,
        now: Duration,
    ) -> bool {
        let Some(known) = self.known.get_mut(number) else {
            return false;
        };
        let mut is_new = false;
        let wait = match found {
            Ok(mut addresses) => {
                // A name server gives them in any order.
                addresses.sort_unstable();
                is_new = known.addresses != addresses;
                known.addresses = addresses;
                known.failure = None;
                AGAIN_AFTER
            }
            Err(error) => {
                let host = known.peer.host();
                known.failure = Some(format!("the address of {host}: {error}"));
                RETRY_AFTER
            }
        };
        known.due = Some(now.saturating_add(wait));
        is_new
    }

    /// At most `count` of all addresses, each once, in order.
    pub(super) fn all(&self, count: usize) -> Vec<SocketAddr> {
        let mut seen = HashSet::new();
        let all = self.known.iter().flat_map(|known| &known.addresses);
        let each = all.filter(|address| seen.insert(**address));
        each.take(count).copied().collect()
    }

    /// Reason why the look-up of a name has failed.
    pub(super) fn failure(&self) -> Option<&str> {
        self.known
            .iter()
            .rev()
            .find_map(|known| known.failure.as_deref())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seconds(n: u64) -> Duration {
        Duration::from_secs(n)
    }

    fn address(number: u8) -> SocketAddr {
        ([10, 0, 0, number], 7).into()
    }

    fn of(peers: &[&str]) -> Addresses {
        let peers: Vec<Peer> = peers
            .iter()
            .map(|text| Peer::parse(text).unwrap())
            .collect();
        Addresses::new(&peers, 7)
    }

    fn due(addresses: &Addresses, count: usize, now: u64) -> Vec<usize> {
        let due = addresses.due(count, seconds(now));
        due.into_iter().map(|(at, ..)| at).collect()
    }

    #[test]
    fn addresses_are_not_looked_up_and_names_only_now_and_then() {
        let mut addresses = of(&["10.0.0.1", "a", "10.0.0.3:7", "b"]);
        assert_eq!(addresses.all(9), [address(1), address(3)]);
        assert_eq!(due(&addresses, 9, 0), [1, 3]);
        let both = || Ok(vec![address(2), address(1)]);
        assert!(addresses.found(1, both(), seconds(0)));
        assert!(!addresses.found(1, both(), seconds(1)));
        let away = || Err(io::Error::other("nobody knows"));
        assert!(!addresses.found(3, away(), seconds(1)));
        assert_eq!(addresses.all(9), [1, 2, 3].map(address));
        assert_eq!(addresses.failure(), Some("the address of b: nobody knows"));
        assert!(due(&addresses, 9, 5).is_empty());
        assert_eq!(due(&addresses, 9, 6), [3]);
        assert!(!addresses.found(3, Ok(vec![]), seconds(6)));
        assert_eq!(addresses.failure(), None);
        assert_eq!(due(&addresses, 9, 31), [1]);
        // The name is looked up again soon, and keeps its addresses.
        assert!(!addresses.found(1, away(), seconds(31)));
        assert_eq!(addresses.all(9), [1, 2, 3].map(address));
        assert_eq!(addresses.all(2), [1, 2].map(address));
        assert_eq!(due(&addresses, 9, 36), [1, 3]);
    }

    #[test]
    fn of_many_names_some_are_looked_up_at_once_and_all_come_to_it() {
        let names: Vec<String> = (0..100).map(|n| format!("n{n}")).collect();
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        let mut addresses = of(&names);
        let mut seen = HashSet::new();
        for now in 0..25 {
            let due = due(&addresses, 4, now);
            assert_eq!(due.len(), 4);
            for at in due {
                addresses.found(at, Ok(vec![]), seconds(now));
                assert!(seen.insert(at), "{at} was looked up already");
            }
        }
    }
}
