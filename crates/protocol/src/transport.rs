//! Authenticated, encrypted frames over TCP, and sealed datagrams.

pub mod compression;
pub(crate) mod connection;
pub mod datagram;
pub mod frame;
pub(crate) mod handshake;
pub(crate) mod keepalive;
pub mod key_bytes;
pub(crate) mod lane;
pub(crate) mod lasting;
pub(crate) mod outgoing;
pub(crate) mod receiver;
pub(crate) mod seal;
pub(crate) mod secret;
pub mod send_buffer;
pub(crate) mod sender;
pub(crate) mod traffic;
