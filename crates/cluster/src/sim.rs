//! The simulator: many nodes, one seed.

pub mod admission;
pub mod ages;
pub mod build;
pub mod lease;
pub mod members;
mod messages;
mod node;
mod omniscient;
pub mod policy;
mod process;
pub mod report;
pub mod scenario;
pub mod svg;
pub mod topology;
pub mod world;
