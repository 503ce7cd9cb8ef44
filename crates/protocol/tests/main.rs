//! Tests of connections with both of their ends, in one binary: each further one would have to be linked.

mod control;
mod lasting;
mod loopback;
mod tamper;
