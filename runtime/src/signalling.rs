//! Signals into the body.
//!
//! All signals for a guest arrive at its deputy, and home passes them on. The runtime [sends](inject) a plain
//! signal into the body. At its delivery the tracer puts the original details in place. A signal
//! does not wake a thread that waits in a forwarded call, so that call is [interrupted](due) at home.

mod due;
mod held;
mod inject;
pub(crate) mod interrupts;

pub(crate) use due::{interrupt_if_due, is_due, is_sent_and_due, poll_arrivals};
pub(crate) use held::{take_at_home, take_pending};
pub(crate) use inject::{forget_taken, inject, inject_from_home, prepare_exit};
