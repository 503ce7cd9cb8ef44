//! The half at home of guests, as lanes, the tracer and its features share it. Data only: nothing here traces, or knows a feature.

pub(crate) mod captured;
pub(crate) mod deputies;
pub(crate) mod deputy;
pub(crate) mod former_body;
pub(crate) mod guest_clock;
pub(crate) mod kin;
pub(crate) mod new_program;
pub(crate) mod parts;
pub(crate) mod write_errors;
