//! Makes the image of a body whose threads are all stopped.

use std::sync::Arc;

use image::capture::{self, Behind, StoppedThread, Surroundings, Unidentified, maps};
use image::process_state::shared_memory::Group;
use image::process_state::{guard_pages, rlimits, signal_frames, vdso};
use image::schema::{PendingSignal, READ_ONLY};
use image::{Image, ImageError};
use sys::thread::lock;

use crate::guest::Thread;
use crate::host_tid::HostTid;
use crate::supervisor::Supervisor;
use crate::tracer::body::Body;

/// Captures `body` with these `threads`. The processes of its `group` leave with it, and share its `memory`; the `others` stay.
pub(super) fn capture(
    supervisor: &Supervisor,
    body: &mut Body,
    threads: &[Arc<Thread>],
    (group, memory): (&[i32], &mut Group),
    others: &[HostTid],
) -> Result<Image, ImageError> {
    if supervisor.settings.survive {
        body.track_writes();
    }
    let (process, objects) = (&body.process, &supervisor.shared_memory.objects);
    // The memory would look as if the program itself watched it.
    objects.end_watch(process.outer);
    let mut stopped = Vec::new();
    for thread in threads {
        objects.end_mapping(thread.tid);
        stopped.push(StoppedThread {
            tid: thread.outer.raw(),
            at_home: thread.tid,
            unfinished: body.departure.held.get(&thread.outer).copied().flatten(),
        });
    }
    let has_group = group.len() > 1;
    let mut surroundings = Surroundings {
        identify: &mut |line| {
            let home = supervisor.files.local.home_of(line.inode, &line.name);
            home.ok_or(Unidentified::Shipped)
        },
        behind: &mut |line| {
            let apart = process.memory.apart();
            let is_read_only =
                apart.is_some_and(|apart| lock(&apart.read_only).contains(&line.start));
            match supervisor.shared_memory.number_of(line.inode) {
                Some(number) if is_read_only => Behind::Home(number | READ_ONLY),
                Some(number) => Behind::Home(number),
                None => Behind::Memory,
            }
        },
        watched: &watched_areas(body),
        group: has_group.then_some(memory),
        sharer: &|line| {
            others
                .iter()
                .map(|outer| outer.raw())
                .find(|id| maps::shares(*id, line))
        },
    };
    protocol::fault_injection::point("capture")
        .map_err(ImageError::step("inspect the threads", process.pid))?;
    let (tids, at_home) = (
        stopped.iter().map(|of| of.tid),
        &supervisor.processor.registers_at_home,
    );
    signal_frames::fit(process.outer.raw(), tids, at_home)?;
    let mut image = capture::running(&stopped, &mut surroundings)?;

    vdso::as_at_home(&mut image);
    if !supervisor.settings.guard_pages.here {
        guard_pages::put_back(&mut image);
    }
    if has_group {
        image.group = group.to_vec();
    }
    image.filters = process.filters.all();
    process.memory.complete_image(process.outer, &mut image)?;
    rlimits::make_whole(&mut image.limits, process.cpu_time.spent());
    image.asks_cpu_time = process.cpu_time.may_be_known(image.spent);
    process.signals.complete_image(&mut image.pending);
    for thread in threads {
        // The thread was about to receive this signal, and does so at home.
        if let Some(&info) = body.departure.signals.get(&thread.outer) {
            let tid = thread.tid;
            image.pending.push(PendingSignal { tid, info });
        }
    }
    Ok(image)
}

/// Returns the addresses that the runtime, and not the program, watches with a userfaultfd.
fn watched_areas(body: &Body) -> Vec<(u64, u64)> {
    let mut watched = Vec::new();
    if let Some(preceding) = &body.precopy {
        watched.extend_from_slice(preceding.outgoing.areas());
    }
    if let Some(apart) = body.process.memory.apart() {
        let paged = apart.areas(body.process.outer, 0, u64::MAX);
        watched.extend(paged.iter().map(|area| (area.start, area.end)));
    }
    if body.baseline.is_some() {
        watched.push((0, u64::MAX));
    }
    watched
}
