//! Bodies that wait for their images while pre-copied pages arrive.

use std::sync::Arc;
use std::sync::mpsc::Sender;

use image::Image;
use image::precopy::Areas;
use image::restore::precopy_target::{self, Prepared};
use image::schema::PageRun;
use paging::precopy::Incoming;

use crate::tracer::Tracer;

/// A waiting body.
pub(crate) struct Waiting {
    departure: u64,
    prepared: Prepared,
    received: Arc<Incoming>,
}

impl Waiting {
    /// Pid on this node.
    pub(crate) fn outer(&self) -> i32 {
        self.prepared.pid
    }
}

impl Tracer {
    /// Makes a waiting body, with room in `areas`.
    pub(crate) fn prepare(
        &mut self,
        pid: i32,
        departure: u64,
        areas: Areas,
        done: &Sender<Result<Arc<Incoming>, String>>,
    ) {
        let is_here = self.process(pid).is_some() || self.prepared.contains_key(&pid);
        let made = match is_here {
            true => Err("its previous copy on that node has not exited yet".to_owned()),
            false => self
                .set_clocks(departure)
                .and_then(|()| precopy_target::prepare(&mut self.init, pid, areas))
                .map_err(|error| error.to_string()),
        };
        let made = made.and_then(|prepared| match Incoming::by(prepared.pid) {
            Ok(received) => Ok((prepared, Arc::new(received))),
            Err(error) => {
                prepared.discard();
                Err(format!("open its memory: {error}"))
            }
        });
        let made = made.map(|(prepared, received)| {
            let waiting = Waiting {
                departure,
                prepared,
                received: Arc::clone(&received),
            };
            self.prepared.insert(pid, waiting);
            received
        });
        // An error means that the lane is closed: the body is not needed.
        if done.send(made).is_err() {
            self.unprepare(pid, departure);
        }
    }

    /// Discards the waiting body of this departure, unless it runs by now.
    pub(crate) fn unprepare(&mut self, pid: i32, departure: u64) {
        if self
            .prepared
            .get(&pid)
            .is_some_and(|waiting| waiting.departure == departure)
            && let Some(waiting) = self.prepared.remove(&pid)
        {
            waiting.received.close();
            waiting.prepared.discard();
        }
    }

    /// A waiting body has ended and is reaped.
    pub(crate) fn prepared_ended(&mut self, outer: i32) {
        let own = |_: &i32, waiting: &mut Waiting| waiting.prepared.pid == outer;
        for (_, waiting) in self.prepared.extract_if(own) {
            waiting.received.close();
        }
    }

    /// Takes the waiting body for `image`, and the pages that have arrived. A body for another
    /// image of the same process is discarded.
    pub(crate) fn prepared_for(&mut self, image: &Image) -> Option<(Prepared, Vec<PageRun>)> {
        let waiting = self.prepared.remove(&image.pid)?;
        let came = waiting.received.close();
        if waiting.departure != image.departure {
            waiting.prepared.discard();
            return None;
        }
        Some((waiting.prepared, came))
    }
}
