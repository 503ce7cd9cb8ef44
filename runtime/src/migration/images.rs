//! Images of processes that arrive.

use image::process_state::clocks::Clocks;
use protocol::LaneError;

use crate::arrival::Arrival;
use crate::lanes::client::CallLane;
use crate::supervisor::Supervisor;

/// Receives the image that home sends on `link`, and finds or fetches its files.
pub(crate) fn receive(supervisor: &Supervisor, mut link: CallLane) -> Result<Arrival, LaneError> {
    let (header, mut image, mut pages) = link.receive_image()?;
    if let Some(number) = header.template {
        supervisor
            .templates
            .complete(number, &mut image, &mut pages)?;
    }
    let granted = link.take_granted().unwrap_or_default();
    if header.are_files_private.len() != image.files.len() {
        return Err(LaneError::Refused("the header of another image"));
    }
    let copy = |(wanted, &is_private)| supervisor.files.copy_of(&mut link, wanted, is_private);
    let mut files: Vec<_> = (image.files.iter().zip(&header.are_files_private))
        .map(copy)
        .collect::<Result<_, _>>()?;
    let needs_low_cpus = supervisor.cpus.needs_low(&image, &files);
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
        needs_low_cpus,
        granted,
        image,
        pages,
        files,
        links,
        seen: Clocks::default(),
        inherited_clocks: None,
    })
}
