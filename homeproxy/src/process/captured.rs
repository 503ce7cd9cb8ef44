//! A process that has left home, until its body runs.

use image::Image;

/// Captured state of a process.
pub(crate) struct Captured {
    pub(crate) image: Image,
    pub(crate) contents: Contents,
}

/// Contents of an image's pages.
pub(crate) enum Contents {
    /// Read already, since the process does not have them any more.
    Bytes(Vec<u8>),
    /// Still in the deputy: [`super::deputy::Deputy::kept`].
    Kept,
}
