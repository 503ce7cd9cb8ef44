//! The features of the tracer that concern shared memory. The memory itself is kept by two services: on one host as copies
//! ([`shared_files`](crate::shared_files)), and across hosts as paged objects ([`coherence`](crate::coherence)).

mod attachers;
mod gathering;
pub(crate) mod spawned_pools;
mod trial;

pub(crate) use attachers::Attachers;
pub(crate) use gathering::Trials;
