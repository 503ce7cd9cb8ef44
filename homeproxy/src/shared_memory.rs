//! Memory that processes share: on one host as copies, across hosts as paged objects. [`shared_files`] and [`coherence`] serve
//! the lanes; [`Attachers`] and [`Trials`] are features of the tracer.

mod attachers;
pub(crate) mod coherence;
mod gathering;
pub(crate) mod mapping_source;
pub(crate) mod shared_files;
pub(crate) mod spawned_pools;
mod trial;

pub(crate) use attachers::Attachers;
pub(crate) use gathering::Trials;
