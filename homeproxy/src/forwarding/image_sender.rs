//! The image of a process on its way to a host.
//!
//! The image is fetched on its leader's lane, with the pages that must be there when the process
//! resumes. Where the host can do without some for a while, [`crate::lanes::pages`] sends those.

use std::borrow::Cow;
use std::sync::atomic::Ordering;

use image::postcopy::page_batch::CONTENT_BYTES_MAX;
use image::postcopy::source::Source;
use image::postcopy::working_set::split_later;
use image::process_state::mapped_files::FileIdentity;
use image::{Image, page_runs};
use paging::PagesError;
use protocol::messages::calls::{ImageHeader, ImageRequest};
use protocol::messages::control;
use protocol::{Frame, Kind, Sender};

use crate::forwarding::high_descriptors;
use crate::job::Job;
use crate::process::captured::{Captured, Contents};
use crate::process::deputy::Deputy;

/// Sends the image of `deputy` and the pages that come with it, as an answer to `frame`.
/// `ships` is told before how many bytes those are: the process may run, and be listed, as soon as they are there.
pub(crate) fn send_image(
    job: &Job,
    program: Option<u32>,
    ships: impl FnOnce(u64),
    deputy: &Deputy,
    captured: &Captured,
    frame: &Frame<'_>,
    sender: &mut Sender,
) -> Result<(), PagesError> {
    let is_kept = matches!(captured.contents, Contents::Kept);
    if is_kept {
        protocol::fault_injection::point("ship")?;
    }
    let mut image = Cow::Borrowed(&captured.image);
    let mut contents = match &captured.contents {
        Contents::Bytes(pages) => Some(Cow::Borrowed(&pages[..])),
        Contents::Kept => None,
    };
    let mut template = None;
    if image.departure != 0 && image.before.is_empty() {
        template = cut_template(job, deputy, &mut image, &mut contents);
        let request: ImageRequest = control::decode(frame.payload)?;
        if request.takes_pages_later && is_kept {
            split_later(image.to_mut(), job.later_bytes_min);
        }
    }
    deputy.kept().follow(&image.later);
    let refuse = |_| PagesError::Malformed("an image that cannot be encoded");
    let encoded = image.encode().map_err(refuse)?;
    let page_bytes = image.page_bytes();
    ships(encoded.len() as u64 + page_bytes);
    high_descriptors::find(deputy);
    let is_private = |file: &FileIdentity| job.privacy.is_private_now(file.path.as_ref());
    let header = ImageHeader {
        are_files_private: image.files.iter().map(is_private).collect(),
        image_bytes: encoded.len() as u64,
        last_signal: deputy.signals.load(Ordering::SeqCst),
        program,
        template,
        monotonic_ahead_ns: deputy.clock.monotonic_ahead_ns(),
        has_high_descriptors: high_descriptors::has_high(deputy),
        runs_apart: deputy.sharing_parent().is_some() || deputy.host.is_near(),
    };
    control::encode(&header, sender.begin())?;
    sender.queue(Kind::ImagePart, frame.request)?;
    send_parts(&encoded, frame, sender)?;
    if let Some(pages) = &contents {
        return send_parts(pages, frame, sender);
    }
    let pid = deputy.pid;
    let mut source = Source::new(pid, &image.pages);
    loop {
        let more = source
            .contents(sender.begin())
            .map_err(|source| PagesError::Read { pid, source })?;
        if !more {
            return Ok(());
        }
        sender.send_packed(Kind::ImagePart, frame.request)?;
    }
}

/// Takes the pages out of an image and its `contents` that a template on its host has. Returns the number of that.
fn cut_template(
    job: &Job,
    deputy: &Deputy,
    image: &mut Cow<'_, Image>,
    contents: &mut Option<Cow<'_, [u8]>>,
) -> Option<u64> {
    let (pid, host) = (deputy.pid, &deputy.host);
    let (template, equal) = match contents {
        Some(contents) => {
            let template = job.templates.current(pid, host)?;
            let equal = template.index.equal_in(&image.pages, contents);
            (template, equal)
        }
        None => job.templates.for_stopped((pid, &image.pages), host)?,
    };
    *contents = image::template::cut(image.to_mut(), &equal, contents.as_deref()).map(Cow::Owned);
    let (number, kib) = (template.number, page_runs::bytes(&equal) >> 10);
    tracing::info!("{kib} KiB of process {pid} are in a template");
    deputy.origin().set(template);
    Some(number)
}

fn send_parts(bytes: &[u8], frame: &Frame<'_>, sender: &mut Sender) -> Result<(), PagesError> {
    for part in bytes.chunks(CONTENT_BYTES_MAX) {
        sender.begin().extend_from_slice(part);
        sender.send_packed(Kind::ImagePart, frame.request)?;
    }
    Ok(sender.flush()?)
}
