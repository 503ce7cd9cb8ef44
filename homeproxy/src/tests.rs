//! Tests with a host that the test plays itself.

pub(crate) mod hostile_host;
mod image_statistics;
