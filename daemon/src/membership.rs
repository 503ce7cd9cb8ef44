//! Who belongs to the cluster: keys, invitations, the list of members, and finding them.

pub mod admission;
pub(crate) mod discovery;
pub mod identity;
pub mod members;
pub(crate) mod own_address;
pub(crate) mod revocation;
pub mod shared_secret;
pub mod token;
