//! Tests with a host that the test plays itself, and of the layers of this crate.

pub(crate) mod hostile_host;
mod image_statistics;
mod layers;
