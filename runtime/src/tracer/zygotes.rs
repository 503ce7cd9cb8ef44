//! The processes that hold [templates](crate::templates).

use std::collections::HashMap;

use image::precopy::Areas;
use image::restore::init::Init;
use image::restore::precopy_target::Prepared;
use image::restore::template::Zygote;
use image::schema::PageRun;
use image::{Image, ImageError};
use paging::template::Memory;

use crate::host_tid::HostTid;

/// The zygotes, by the numbers of their templates.
#[derive(Default)]
pub(super) struct Zygotes(HashMap<u64, Zygote>);

impl Zygotes {
    /// Starts one with `pid` in the guests' namespace, and returns its memory.
    pub(super) fn start(
        &mut self,
        init: &mut Init,
        number: u64,
        pid: i32,
        areas: &Areas,
    ) -> Result<Memory, String> {
        self.end(number);
        let zygote = Zygote::start(init, pid, areas).map_err(|error| error.to_string())?;
        recorder::event!("zygote {}", zygote.pid);
        let memory = Memory::of(zygote.pid, areas);
        self.0.insert(number, zygote);
        memory.map_err(|error| format!("open its memory: {error}"))
    }

    /// See [`Zygote::fork`].
    pub(super) fn fork(
        &mut self,
        init: &Init,
        number: u64,
        image: &Image,
    ) -> Result<(Prepared, Vec<PageRun>), ImageError> {
        let gone = || ImageError::Refused("the memory of its siblings is gone".into());
        self.0.get_mut(&number).ok_or_else(gone)?.fork(init, image)
    }

    pub(super) fn end(&mut self, number: u64) {
        if let Some(zygote) = self.0.remove(&number) {
            zygote.discard();
        }
    }

    /// Forgets the zygote `outer`, if it is one: it has been killed and reaped.
    pub(super) fn ended(&mut self, outer: HostTid) {
        self.0.retain(|_, zygote| zygote.pid != outer.raw());
    }
}
