//! A call's way to home and back.
//!
//! | file | holds |
//! |---|---|
//! | [`forward`] | the loop that sends a call, again or in pieces, until it is over |
//! | [`continuation`] | what decides each step of that loop. Pure |
//! | [`resumed`] | calls that a move interrupts: their rest on the next node |
//! | [`worker`] | one round trip |

mod continuation;
mod forward;
mod long_writes;
pub(crate) mod partial_message;
pub(crate) mod queries;
pub(crate) mod resumed;
mod socket_timeout;
pub(crate) mod terminal_signals;
pub(crate) mod worker;
