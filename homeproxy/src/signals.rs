//! Signals of deputies: passed on to the body, deferred during a migration, or left pending at home.

pub(crate) mod deferred;
pub(crate) mod delivery;
pub(crate) mod pending;
