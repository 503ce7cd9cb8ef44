//! The daemon's part in scheduling: it publishes offers, grants what jobs choose, and evicts.

pub(crate) mod evictor;
pub(crate) mod grants;
pub(crate) mod measure;
pub(crate) mod node_permissions;
pub(crate) mod offers;
pub(crate) mod other_moves;
pub(crate) mod own_load;
mod pace;
pub(crate) mod processes;
pub(crate) mod program_profiles;
