//! Lookups that are in flight with a request for their delegation. Guests that miss the same path meanwhile wait for that
//! reply, so 80 compilers that miss one header cause one request.

use std::time::Duration;

use foldhash::HashMap;

use super::{Caller, Client, TableId};
use crate::messages::Want;

/// Time, besides two round trips, after which the others stop waiting: the call may block, as the open of a FIFO does.
const TIMEOUT: Duration = Duration::from_millis(100);

/// For each path, the table that has asked, and until when others wait.
#[derive(Default)]
pub(super) struct PendingLookups(HashMap<Want, (TableId, Duration)>);

impl PendingLookups {
    pub(super) fn add(&mut self, want: Want, caller: &Caller) {
        let deadline = caller.now + 2 * caller.rtt + TIMEOUT;
        self.0.insert(want, (caller.table, deadline));
    }

    /// Returns for how long the reply about `want` is still worth waiting for.
    pub(super) fn time_left(&self, want: &Want, now: Duration) -> Option<Duration> {
        let (_, deadline) = self.0.get(want)?;
        deadline.checked_sub(now).filter(|left| !left.is_zero())
    }

    /// Ends the lookups of `table`. Returns whether it had any.
    pub(super) fn end(&mut self, table: TableId) -> bool {
        let before = self.0.len();
        self.0.retain(|_, (asker, _)| *asker != table);
        self.0.len() < before
    }
}

impl Client {
    /// Whether the lookup that an [`Answer::Pending`](super::Answer::Pending) names is still in flight.
    pub fn is_pending(&self, want: &Want) -> bool {
        self.shared.pending.0.contains_key(want)
    }
}

#[cfg(test)]
mod tests {
    use syscalls::effects::Effect;

    use super::*;
    use crate::call::{Call, Query};
    use crate::client::{Answer, Forwarded, Isolation, Options, SignalCount};
    use crate::messages::{Granted, View};

    const RTT: Duration = Duration::from_millis(10);

    fn guest(client: &mut Client, pid: i32) -> Caller {
        let caller = Caller {
            table: 0,
            now: Duration::ZERO,
            rtt: RTT,
            may_write: false,
            isolation: Isolation::Private(SignalCount(0)),
        };
        let view = View {
            ids: Some([0; 2]),
            cwd: None,
        };
        let granted = Granted {
            view: Some(view),
            ..Granted::default()
        };
        let table = client.arrive(&caller, pid, granted, None);
        Caller { table, ..caller }
    }

    fn open(path: &str) -> Call {
        Call::Lookup {
            base: libc::AT_FDCWD,
            path: path.into(),
            follows: true,
            query: Query::Open(0),
        }
    }

    #[test]
    fn a_second_miss_waits_until_the_first_has_ended_or_takes_too_long() {
        let mut client = Client::new(Options {
            is_on: true,
            resolves_paths: true,
            ..Options::default()
        });
        let [first, second] = [1, 2].map(|pid| guest(&mut client, pid));
        let header = open("/a.h");
        let ask = client.answer(&first, &header).expect_err("a miss");
        let forwarded = Forwarded {
            effect: Effect::Opens,
            named: Vec::new(),
            call: Some(&header),
        };
        let ticket = client.begin(&first, forwarded, &ask);

        let Ok(Answer::Pending(want, left)) = client.answer(&second, &header) else {
            panic!("the second miss does not wait");
        };
        assert_eq!((left, client.is_pending(&want)), (2 * RTT + TIMEOUT, true));
        assert!(
            client
                .answer(
                    &Caller {
                        now: left,
                        ..second
                    },
                    &header
                )
                .is_err()
        );
        assert!(client.answer(&second, &open("/other.h")).is_err());

        // Home has granted nothing, so the second has to ask by itself.
        assert!(client.end(&first, ticket, Some(3), None));
        assert!(!client.is_pending(&want));
        assert!(client.answer(&second, &header).is_err());
    }
}
