//! What a job has made in temporary directories, whether it has that open or not. A reboot or the job's own clean-up removes it.

mod put_back;
mod save;

pub(super) use put_back::{Made, reset};
pub(super) use save::save;
