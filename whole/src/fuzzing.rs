//! The targets of the decoders' fuzzer. Each takes any bytes.

use std::io::Write;

use replica::{Change, NodeId, Replica, Unmade};

use crate::shared::console::{FromLeader, ToLeader};
use crate::shared::wire::{Batch, ToHome, ToHost, Welcome, decode};

/// A message of either lane to home.
pub fn to_home(bytes: &[u8]) {
    drop(decode::<ToHome>(&mut { bytes }));
    drop(
        decode::<Batch>(&mut { bytes })
            .map(|it| it.changes.iter().filter_map(Change::subject).count()),
    );
}

/// A welcome and further messages of home. The replica takes in the updates, and is asked about their files.
pub fn to_host(mut bytes: &[u8]) {
    drop(decode::<ToHost>(&mut { bytes }));
    let Ok(welcome) = decode::<Welcome>(&mut bytes) else {
        return;
    };
    let mut replica = Replica::new(welcome.root);
    while let Ok(update) = decode(&mut bytes) {
        replica.update(update);
    }
    for id in (0..8).map(NodeId) {
        drop((
            replica.stat(id),
            replica.read(id, 0..4096),
            replica.path(id),
        ));
    }
    drop(replica.take(replica.head(), 4096, |_, _| false));
    drop(replica.salvage(Unmade::Unconfirmed, &[]));
}

/// A message of either direction of a console.
pub fn console(bytes: &[u8]) {
    drop((
        decode::<ToLeader>(&mut { bytes }),
        decode::<FromLeader>(&mut { bytes }),
    ));
}

/// A file of saved changes, behind its first line.
pub fn saved_changes(bytes: &[u8]) {
    if let Ok(mut file) = sys::memfd::create(c"saved")
        && file
            .write_all(&[crate::shared::saved::MAGICS[0], bytes].concat())
            .is_ok()
    {
        drop(crate::shared::saved::read(&file));
    }
}
