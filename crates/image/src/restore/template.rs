//! The process that holds a [`template`] on a host: a child of init with nothing but the windows and that
//! memory. It is stopped except while it forks a body.

use sys::ptrace;
use sys::window::Mailbox;

use crate::inject::batches::Maker;
use crate::page_runs;
use crate::precopy::{Areas, runs_of};
use crate::process_state::clocks::{self, Clocks};
use crate::restore::init::{
    CLONE_NEWTIME, Init, PLACES, end_all, give_birth, start_stub, wait_stopped, window_at,
};
use crate::restore::precopy_target::{Prepared, place_beside};
use crate::schema::PageRun;
use crate::{Image, ImageError, template};

/// The process of a template.
pub struct Zygote {
    /// Pid on this node; any process with the same rights may write its memory.
    pub pid: i32,
    /// By how much the clocks of its children are ahead of ours.
    clocks: Clocks,
    areas: Vec<PageRun>,
}

impl Zygote {
    /// Starts one with `pid` in the guests' namespace, and with memory in `areas`, which are [sound](crate::precopy::are_sound).
    ///
    /// # Errors
    /// The failed step; the process is dead and reaped.
    pub fn start(init: &mut Init, pid: i32, areas: &Areas) -> Result<Zygote, ImageError> {
        let mut mailbox = init.take_mailbox()?;
        let zygote = Zygote {
            pid: init.fork_with_pid(pid)?,
            clocks: init.clocks(),
            areas: runs_of(areas),
        };
        let made = zygote.during(&mut mailbox, |maker| {
            maker.unmap_all_but(&PLACES.map(window_at));
            maker.map_areas(areas);
            maker.run()
        });
        match made {
            Ok(()) => Ok(zygote),
            Err(error) => {
                zygote.discard();
                Err(error)
            }
        }
    }

    /// Forks the body for `image`, with the clocks of init's children. It keeps the mappings that have pages of
    /// [`Image::before`]. Also returns the pages in which it may have something of the template.
    ///
    /// # Errors
    /// The failed step; the unfinished body is dead and reaped.
    pub fn fork(
        &mut self,
        init: &Init,
        image: &Image,
    ) -> Result<(Prepared, Vec<PageRun>), ImageError> {
        let ranges = Vec::from_iter(image.mappings.iter().map(|m| (m.start, m.end)));
        let place = place_beside(&ranges, image.pid)?;
        let areas = template::inherited(image, &self.areas);
        let filled = page_runs::without(&runs_of(&areas), &image.pages);
        let (mut own, mailbox) = (init.take_mailbox()?, init.take_mailbox()?);
        let pid = self.during(&mut own, |maker| {
            if self.clocks != init.clocks() {
                maker.add(libc::SYS_unshare, &[CLONE_NEWTIME], "make a time namespace");
                maker.run()?;
                clocks::set_ahead(self.pid, init.clocks())
                    .map_err(ImageError::step("set the clocks", self.pid))?;
            }
            // Like every body it is a child of init, which reaps it.
            let flags = libc::CLONE_PARENT as u64;
            give_birth(
                self.pid,
                maker.place,
                maker.mailbox,
                0,
                flags,
                Some(image.pid),
            )
        })?;
        self.clocks = init.clocks();
        let mut kept = [&areas[..], &[window_at(place)]].concat();
        kept.sort_unstable();
        let body = Prepared::of(pid, place, mailbox, areas, |maker, _| {
            maker.unmap_all_but(&kept)
        })?;
        Ok((body, filled))
    }

    /// Has the process serve `mailbox` while it does some `work`.
    fn during<T>(
        &self,
        mailbox: &mut Mailbox,
        work: impl FnOnce(&mut Maker<'_>) -> Result<T, ImageError>,
    ) -> Result<T, ImageError> {
        start_stub(self.pid, PLACES[0], mailbox)?;
        let done = work(&mut Maker::new(self.pid, PLACES[0], mailbox));
        ptrace::interrupt_if_alive(self.pid);
        // ESRCH: it has been killed, which the main loop reports. What it has done stays done.
        let _ = wait_stopped(self.pid);
        done
    }

    /// Ends the process and waits for its end. Its bodies keep their pages.
    pub fn discard(self) {
        end_all(&[(self.pid, 0)]);
    }
}
