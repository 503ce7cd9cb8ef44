//! Capture, ship, rebuild: the one mechanism behind every movement.
//!
//! [`capture`] reads a stopped process into an [`Image`]; [`deputy`] turns what
//! is left of it into a deputy; [`restore`] makes a body from the image under
//! the stub of another node. All of it runs on the tracer's thread.

use reasons::Reason;

pub mod capacity;
pub mod capture;
pub mod checkpoint;
pub mod deputy;
pub mod inject;
pub mod interrupted_calls;
pub mod page_runs;
mod page_sums;
pub mod postcopy;
pub mod precopy;
pub mod proc_files;
pub mod process_state;
pub mod restore;
pub mod schema;
pub mod template;

pub use schema::Image;

/// Reason why a migration failed. The process is where it was before, unless it has ended.
#[derive(Debug, thiserror::Error)]
pub enum ImageError {
    /// A step on the process failed; usually it [has ended](ImageError::has_ended) meanwhile.
    #[error("{doing} of process {pid}: {source}")]
    Step {
        /// The failed step.
        doing: &'static str,
        /// Pid on this node.
        pid: i32,
        /// Cause.
        source: std::io::Error,
    },
    /// The process has something that cannot be restored elsewhere.
    #[error("process {pid} stays where it is: {reason}")]
    Stays {
        /// Pid on this node.
        pid: i32,
        /// Why.
        reason: Reason,
    },

    /// The image is damaged, of another version, or no image.
    #[error("image refused: {0}")]
    Refused(String),
}

impl ImageError {
    /// For `map_err`: names the step and the process.
    pub fn step(doing: &'static str, pid: i32) -> impl FnOnce(std::io::Error) -> ImageError {
        move |source| ImageError::Step { doing, pid, source }
    }

    /// Whether a thread was killed during the step. The main loop of its tracer learns of its end.
    pub fn has_ended(&self) -> bool {
        matches!(self, ImageError::Step { source, .. } if source.raw_os_error() == Some(libc::ESRCH))
    }

    /// Marks an error as harmless: nothing has changed in process `pid`, which resumes where it is unless it has ended.
    #[must_use]
    pub fn leaves_whole(self, pid: i32) -> ImageError {
        let reason = self.reason();
        ImageError::Stays { pid, reason }
    }

    /// Why the process stays because of this error.
    pub fn reason(&self) -> Reason {
        match self {
            ImageError::Stays { reason, .. } => reason.clone(),
            other => Reason::failed(other),
        }
    }
}
