//! A process that home wants to run here, before it has a body: its image, its files and its lanes.

use std::fs::File;
use std::sync::Arc;

use image::Image;
use image::process_state::clocks::Clocks;
use protocol::messages::calls::ImageHeader;
use protocol::messages::control::BodyId;
use vfs::messages::Granted;

use crate::lanes::client::CallLane;

pub(crate) struct Arrival {
    /// What home has said of the process.
    pub(crate) header: ImageHeader,
    /// The process has paged objects, or the program before it could map them.
    pub(crate) is_apart: bool,
    /// It runs only on CPUs whose numbers home has.
    pub(crate) needs_low_cpus: bool,
    /// Its view and its descriptors.
    pub(crate) granted: Granted,
    pub(crate) image: Image,
    pub(crate) pages: Vec<u8>,
    pub(crate) files: Vec<Arc<File>>,
    /// One for each thread of the image.
    pub(crate) links: Vec<CallLane>,
    /// Time of home's clocks that the process may have seen before it stopped there.
    pub(crate) seen: Clocks,
    /// The clock offsets of the guest that has executed this program.
    pub(crate) inherited_clocks: Option<Clocks>,
}

impl Arrival {
    /// The body that is made of it.
    pub(crate) fn body(&self) -> BodyId {
        BodyId {
            pid: self.image.pid,
            number: self.image.placement,
        }
    }
}
