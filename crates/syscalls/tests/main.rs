//! Tests of the table and of what follows from it, in one binary: each further one would have to be linked.

mod coverage;
mod marshal;
mod table;
mod trace;
