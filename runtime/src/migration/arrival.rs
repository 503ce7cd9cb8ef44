//! A process that home wants to run here, before it has a body: its image, its files and its lanes.

use std::fs::File;
use std::sync::Arc;

use image::Image;
use image::process_state::clocks::Clocks;
use protocol::LaneError;
use protocol::messages::calls::ImageHeader;
use protocol::messages::control::BodyId;
use vfs::messages::Granted;

use crate::lanes::client::CallLane;
use crate::supervisor::Supervisor;

pub(crate) struct Arrival {
    /// What home has said of the process.
    pub(crate) header: ImageHeader,
    /// The process has paged objects, or the program before it could map them.
    pub(crate) is_apart: bool,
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
    /// Receives the image that home sends on `link`, and finds or fetches its files.
    pub(crate) fn receive(
        supervisor: &Supervisor,
        mut link: CallLane,
    ) -> Result<Arrival, LaneError> {
        let (header, mut image, mut pages) = link.receive_image()?;
        if let Some(number) = header.template {
            supervisor
                .templates
                .complete(number, &mut image, &mut pages)?;
        }
        let granted = link.take_granted().unwrap_or_default();
        let copy = |wanted| supervisor.files.copy_of(&mut link, wanted);
        let mut files = image.files.iter().map(copy).collect::<Result<_, _>>()?;
        supervisor
            .processor
            .replace_code(&supervisor.files.contents, &mut image, &mut files);
        let mut links = vec![link];
        let others = Vec::from_iter(image.threads[1..].iter().map(|thread| thread.tid));
        links.extend(supervisor.lanes.bound_to_each(&others)?);
        let is_apart = header.runs_apart || image.paged_objects().next().is_some();
        if is_apart {
            let coherence = supervisor.shared_memory.start_coherence()?;
            coherence.prepare(image.paged_objects());
        }
        Ok(Arrival {
            header,
            is_apart,
            granted,
            image,
            pages,
            files,
            links,
            seen: Clocks::default(),
            inherited_clocks: None,
        })
    }

    /// The body that is made of it.
    pub(crate) fn body(&self) -> BodyId {
        BodyId {
            pid: self.image.pid,
            number: self.image.placement,
        }
    }
}
