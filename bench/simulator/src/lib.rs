//! The simulator: the policy of [`cluster`] on many nodes, from one seed.

pub mod ages;
pub mod build;
pub mod check;
mod distributions;
mod jobs;
pub mod measured;
pub mod members;
mod node;
mod omniscient;
pub mod policy;
mod process;
pub mod report;
pub mod scenario;
pub mod server;
pub mod svg;
pub mod topology;
mod transfer;
pub mod world;
