//! Gives any bytes to the decoders of frames, datagrams and files, and uses what they accept. None may panic, hang, or
//! allocate without bound.

use std::time::Duration;

use cluster::load::NodeId;
use cluster::load_gossip::Board;
use cluster::membership::{Membership, Peer, Timing};
use cluster::wire::{self, Datagram};
use image::checkpoint::file::{MAGIC, PREFIX_BYTES};
use image::checkpoint::schema::Checkpoint;
use image::process_state::mapped_files::{FileIdentity, Mappable};
use node::api::{daemon, job};
use protocol::Fixed;
use protocol::messages::supervisor_setup::RuntimeSetup;
use protocol::messages::{
    batch, coherence, control, file_parts, hello, map_query, pages, procfs, shared_objects, waited,
    with_data,
};
use protocol::transport::{compression, frame};
use syscalls::wire::WireCall;
use vfs::call::{Call, Command, Query};
use vfs::client::{Caller, Isolation, Options, SignalCount};
use vfs::messages::{Ask, Granted, Op, Update, Want};

/// The first byte of an input chooses among these.
const DECODERS: &[fn(&[u8])] = &[
    |bytes| drop(control::decode::<control::ToHome>(bytes)),
    |bytes| drop(control::decode::<control::ToHost>(bytes)),
    |bytes| drop(control::decode::<coherence::FromHome>(bytes)),
    |bytes| drop(control::decode::<coherence::FromHost>(bytes)),
    |bytes| drop(control::decode::<waited::Waited>(bytes)),
    |bytes| drop(control::decode::<Ask>(bytes)),
    |bytes| drop(batch::decode::<Op>(bytes)),
    // The history of a program.
    |bytes| drop(batch::decode::<Vec<Want>>(bytes)),
    |bytes| drop(file_parts::Part::decode(bytes)),
    |bytes| _ = bytes.first_chunk().map(hello::Id::decode),
    |bytes| _ = map_query::Asked::from_bytes(bytes),
    |bytes| drop(pages::Opening::decode(bytes)),
    |bytes| drop(pages::Areas::decode(bytes)),
    |bytes| drop(pages::Wanted::decode(bytes)),
    |bytes| drop(procfs::Question::decode(bytes)),
    |bytes| drop(procfs::Answer::decode(bytes)),
    |bytes| drop(image::schema::Image::decode(bytes)),
    |bytes| drop(image::postcopy::page_batch::open(bytes)),
    |bytes| drop(control::decode::<shared_objects::Changes>(bytes).map(|all| all.pieces().count())),
    |bytes| drop(control::decode::<Mappable>(bytes)),
    |bytes| drop(control::decode::<FileIdentity>(bytes)),
    |bytes| drop(serde_json::from_slice::<daemon::Request>(bytes)),
    |bytes| drop(serde_json::from_slice::<daemon::Reply>(bytes)),
    |bytes| drop(serde_json::from_slice::<job::Request>(bytes)),
    |bytes| drop(serde_json::from_slice::<job::Reply>(bytes)),
    |bytes| drop(serde_json::from_slice::<RuntimeSetup>(bytes)),
    record,
    call,
    datagram,
    updates,
    ::daemon::fuzzing::daemon_message,
    ::daemon::fuzzing::tunnel_packets,
    |bytes| drop(control::decode::<Result<(), reasons::Reason>>(bytes)),
    whole::fuzzing::to_home,
    whole::fuzzing::to_host,
    whole::fuzzing::console,
    whole::fuzzing::saved_changes,
];

/// Decodes one input of the fuzzer.
pub fn decode(input: &[u8]) {
    match input {
        _ if input.starts_with(&MAGIC) => checkpoint(input),
        [choice, bytes @ ..] => DECODERS[usize::from(*choice) % DECODERS.len()](bytes),
        [] => {}
    }
}

/// A record that has been decrypted.
fn record(bytes: &[u8]) {
    if let Ok((_, payload)) = frame::parse(bytes) {
        drop(compression::Unpacker::default().unpack(payload, &mut Vec::new()));
    }
}

fn call(bytes: &[u8]) {
    if let Ok(call) = WireCall::parse(bytes) {
        let mut data = vec![0; call.space_bytes()];
        let result = call.place(&mut data, 1 << 40)[5] as i64;
        call.collect(result, &data, &mut Vec::new());
    }
}

fn datagram(bytes: &[u8]) {
    let (node, now) = (NodeId(1), Duration::from_secs(1));
    match wire::datagram(bytes) {
        Ok(Datagram::Membership(message)) => {
            let me = Peer {
                node,
                address: ([127, 0, 0, 1], 1).into(),
                life: 1,
            };
            drop(Membership::new(me, Timing::lan(2), 0).receive(message, now));
        }
        Ok(Datagram::Loads(loads)) => _ = Board::new(node, 4, true).hear(&loads, now),
        _ => {}
    }
}

/// A host receives updates and the grants of a new process, which then uses a file.
fn updates(bytes: &[u8]) {
    let Ok((granted, rest)) = with_data::decode::<Granted>(bytes) else {
        return;
    };
    let mut client = vfs::Client::new(Options {
        is_on: true,
        resolves_paths: true,
        writes_back: true,
        may_expose: true,
    });
    client.apply(1, batch::decode::<Update>(rest).unwrap_or_default());
    let mut caller = Caller {
        table: 0,
        now: Duration::ZERO,
        rtt: Duration::ZERO,
        may_write: true,
        isolation: Isolation::Private(SignalCount(0)),
    };
    caller.table = client.arrive(&caller, 1, granted, None);
    for path in ["/", "/a", "a/../b"] {
        let open = Call::Lookup {
            base: -100,
            path: path.into(),
            follows: true,
            query: Query::Open(0),
        };
        let read = Call::Read {
            fd: 0,
            offset: None,
            bytes: 100,
        };
        let [list, close] = [Command::List(100), Command::Close].map(|it| Call::Descriptor(0, it));
        for call in [open, read, list, close] {
            drop(client.answer(&caller, &call));
        }
    }
}

/// Mends the lengths and the digest first: a file that is made to harm has the right ones.
fn checkpoint(bytes: &[u8]) {
    let mut file = bytes[..bytes.len().saturating_sub(blake3::OUT_LEN)].to_vec();
    if let Some(head) = file.get(16..PREFIX_BYTES).and_then(<[u8]>::first_chunk) {
        let pages = ((file.len() - PREFIX_BYTES) as u64).wrapping_sub(u64::from_le_bytes(*head));
        file[24..PREFIX_BYTES].copy_from_slice(&pages.to_le_bytes());
    }
    // Version 1 has the prefix at the front of the digest, later ones at its end.
    let front = if file.get(8) == Some(&1) {
        0
    } else {
        PREFIX_BYTES.min(file.len())
    };
    let digest = blake3::Hasher::new()
        .update(&file[front..])
        .update(&file[..front])
        .finalize();
    file.extend(digest.as_bytes());
    drop(Checkpoint::read(&mut file.as_slice(), file.len() as u64));
}
