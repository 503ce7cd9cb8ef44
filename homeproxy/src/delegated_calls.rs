//! Home's part in the calls that hosts answer themselves: it grants what they ask for, and applies their logs.

pub(crate) mod asks;
mod barrier;
pub(crate) mod log;
mod pipes;
pub(crate) mod replay;
mod view;
