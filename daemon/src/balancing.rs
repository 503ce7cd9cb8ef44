//! Where programs start and which processes move: the samples, and the orders.

pub(crate) mod balancer;
pub(crate) mod core_demand;
pub(crate) mod measure;
mod moves_of_jobs;
pub(crate) mod node_permissions;
pub(crate) mod own_load;
mod pace;
pub(crate) mod placement;
pub(crate) mod process_samples;
pub(crate) mod program_profiles;
