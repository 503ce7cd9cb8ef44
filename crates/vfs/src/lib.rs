//! Files at a distance: home delegates rights over files to hosts, and recalls them.
//!
//! A host's [`Client`] answers a [`Call`](call::Call) if it holds every right that the call needs. Otherwise the call is
//! forwarded, and delegations come with the reply. Home's [`Server`] grants them, and recalls them when the file system
//! reports a change. What a host has done itself goes home in one numbered log.
//!
//! Two numbers keep the order: a request says after which entry of the log it is to be executed, and a reply or a signal
//! says after which batch of [`Update`](messages::Update)s it is to be delivered.
//!
//! Pure: no I/O, clock or thread. `docs/design/files.md` describes the model.

pub mod attrs;
pub mod call;
pub mod client;
pub mod listing;
pub mod messages;
pub mod observations;
pub mod path;
pub mod server;

pub use client::Client;
pub use server::Server;
