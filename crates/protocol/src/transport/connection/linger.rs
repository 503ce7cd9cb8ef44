//! The end of a lasting connection. Its last frames, and the end itself, have to arrive even if an outage comes between.
//!
//! So a connection that is dropped lives on in a thread, which reads and discards until the other end has closed it too.

use std::mem::{replace, take};
use std::net::{Shutdown, TcpStream};
use std::os::fd::AsFd;
use std::sync::Arc;

use sys::thread::{SMALL_STACK_BYTES, spawn};

use super::{Again, Connection, Ending, Id, Phase, Reader, lock};
use crate::transport::outgoing::Outgoing;
use crate::{Kind, LaneError};

/// Whether the other end has dropped its lane, and the TCP connection is sound.
pub(super) fn is_dropped_by_peer(stream: &TcpStream) -> bool {
    sys::tcp::is_closed_by_peer(stream.as_fd()).unwrap_or(false)
}

impl Drop for Connection {
    fn drop(&mut self) {
        let Some(end) = self.end.take() else { return };
        let (id, mut state, lanes) = (self.id, lock(&self.state).clone(), Arc::clone(&end.lanes));
        if state.ending != Ending::InUse || lanes.is_closed() || is_dropped_by_peer(&state.stream) {
            return lanes.remove(&id);
        }
        // If a thread cannot be started, only the kernel tries to deliver the end.
        if state.phase == Phase::Closed {
            if let Some(again) = end.again {
                let _ = spawn("linger", SMALL_STACK_BYTES, move || {
                    drop(abandon(&again, id))
                });
            }
            return lanes.remove(&id);
        }
        // A client makes its lanes itself, so only a server needs the limit.
        let permit = lanes.permit_to_linger();
        if permit.is_none() && end.again.is_none() {
            return lanes.remove(&id);
        }
        state.ending = Ending::Dropped(None);
        let heir = Connection::new(Arc::clone(&state.stream), id);
        *lock(&heir.outgoing) = replace(
            &mut lock(&self.outgoing),
            Outgoing::new(Arc::clone(&state.stream)),
        );
        *lock(&heir.incoming) = take(&mut lock(&self.incoming));
        *lock(&heir.state) = state;
        heir.end.get_or_init(|| end);
        heir.shut_down_if_dropped();
        lanes.add(&heir);
        let _ = spawn("linger", SMALL_STACK_BYTES, move || {
            discard(&heir);
            drop(permit);
        });
    }
}

impl Connection {
    /// Ends the sending direction of the present TCP connection, if the lane has been dropped.
    pub(super) fn shut_down_if_dropped(&self) {
        let mut state = lock(&self.state);
        if matches!(state.ending, Ending::Dropped(_))
            && state.stream.shutdown(Shutdown::Write).is_ok()
        {
            state.ending = Ending::Dropped(Some(state.number));
        }
    }

    /// Whether that was done to the one with this number. It hangs up at an orderly end, too.
    pub(super) fn has_shut_down(&self, number: u64) -> bool {
        lock(&self.state).ending == Ending::Dropped(Some(number))
    }
}

fn discard(connection: &Arc<Connection>) {
    let (mut reader, mut room) = (Reader::of(connection), vec![0; 16 << 10]);
    // Fails only for a descriptor that is no socket.
    let _ = reader.stream().set_read_timeout(None);
    while matches!(
        reader.read(&mut room).map_err(|error| error.kind()),
        Ok(1..) | Err(std::io::ErrorKind::Interrupted)
    ) {}
}

/// Ends the server's part of a lane that this client has aborted, by asking for bytes that it cannot have. The server may have
/// seen only a reset, after which it would wait.
fn abandon(again: &Again, id: Id) -> Result<(), LaneError> {
    let mut lane = again()?;
    lane.begin()
        .extend(id.into_iter().chain(u64::MAX.to_le_bytes()));
    lane.send(Kind::Resume, u64::MAX)
}

#[test]
fn a_client_that_never_closes_keeps_only_so_many_lanes() -> std::io::Result<()> {
    use crate::transport::lasting::LINGERING_MAX;
    let (listener, lanes) = (std::net::TcpListener::bind("127.0.0.1:0")?, Arc::default());
    let mut pairs = Vec::new();
    for number in 0..LINGERING_MAX + 9 {
        let client = TcpStream::connect(listener.local_addr()?)?;
        let (server, mut id) = (Arc::new(listener.accept()?.0), Id::default());
        id[..8].copy_from_slice(&number.to_le_bytes());
        pairs.push((client, Arc::downgrade(&server)));
        Connection::new(server, id).last(super::End {
            again: None,
            lanes: Arc::clone(&lanes),
        })?;
    }
    let kept = pairs.iter().filter(|(_, server)| server.strong_count() > 0);
    assert_eq!(kept.count(), LINGERING_MAX);
    Ok(())
}
