//! The protocol between home and host. A *lane* is the encrypted connection between one body thread
//! and its deputy thread.
//!
//! A lane is one TCP connection at a time, served by one blocking thread at each end. The runtime connects,
//! the home proxy accepts; afterwards both ends are equal. Both send a sequence of frames,
//! each sealed into one record:
//!
//! ```text
//!   4 bytes   length of the sealed part in bytes, little-endian; authenticated, not secret
//!   n bytes   sealed: 24-byte header, then the payload (AES-256-GCM)
//!  16 bytes   authentication tag (counted in the length)
//! ```
//!
//! A Noise handshake makes the keys of each connection from the job's [`Secret`] and ephemeral keys of both ends, one
//! key per direction. The nonce is the number of the record in its direction and is never sent: a record that is
//! altered, repeated, left out or moved does not open, and the connection is dropped.
//!
//! | folder or file | concept |
//! |---|---|
//! | `transport/frame.rs` | header, kinds, limits |
//! | `transport/handshake.rs`, `transport/secret.rs` | greeting, proof of the job's secret, version check |
//! | `transport/lane.rs`, `transport/sender.rs`, `transport/receiver.rs` | a lane and its two directions |
//! | `transport/seal.rs`, `transport/compression.rs` | encryption and compression of frames |
//! | `transport/connection.rs`, `transport/outgoing.rs` | going on over another TCP connection when one is lost |
//! | `transport/lasting.rs` | all such lanes to one node |
//! | `transport/keepalive.rs` | noticing that a connection is lost |
//! | `contact.rs` | how long a silent node is waited for |
//! | `window.rs` | how many bytes may be in flight |
//! | `transport/datagram.rs` | sealed datagrams between nodes |
//! | `messages/` | payloads, one file for each feature |
//! | `fault_injection.rs`, `log.rs` | faults on demand for tests; the form of log lines |
//!
//! This crate knows no system call, and interprets no payload. It starts a thread only for a lane that has none.

pub mod contact;
mod error;
pub mod fault_injection;
pub mod log;
pub mod messages;
pub mod transport;
pub mod window;

pub use error::LaneError;
pub use messages::fixed::Fixed;
pub use transport::connection::Again;
pub use transport::frame::{
    Frame, FrameHeader, Kind, MAGIC, PAYLOAD_BYTES_MAX, PAYLOAD_START, VERSION,
};
pub use transport::handshake::HANDSHAKE_TIMEOUT;
pub use transport::lane::{Closer, Lane};
pub use transport::lasting::LastingLanes;
pub use transport::receiver::Receiver;
pub use transport::secret::Secret;
pub use transport::sender::Sender;
pub use transport::traffic::Traffic;
