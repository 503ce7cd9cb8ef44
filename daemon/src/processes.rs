//! The processes of all jobs on this machine, as `mosps`, `mostop` and the web page show them and act on them.

pub mod actions;
pub mod rows;
pub mod sample;
