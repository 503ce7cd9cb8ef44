//! Restoration on a host: makes a body from an image, under the stub.
//!
//! A body is forked from init with the pid that the process has at home. It unmaps what it
//! inherited, makes the image's mappings in batches, gives up every right and installs the filter.
//! Then the window is removed, and the registers of the image are loaded. So the guest never sees
//! the window.

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::sync::Arc;

use reasons::Reason;
use sys::limits::{self, UNLIMITED};
use sys::pidfd;
use sys::ptrace;
use sys::seccomp::Listener;
use sys::userfault::Userfault;
use sys::window::Call;

use crate::ImageError;
use crate::inject::batches::Maker;
use crate::page_sums;
use crate::process_state::memory_locks::Held;
use crate::process_state::memory_policy::Place;
use crate::process_state::resend_signals::resend;
use crate::process_state::{memory_locks, own_filters, rlimits};
use crate::restore::init::{
    GEOMETRY, Init, SOCKET, THREAD_FLAGS, end_all, give_birth, start_stub, wait_stopped, window_at,
};
use crate::restore::precopy_target::{Prepared, place_beside};
use crate::restore::remove_window::{borrowed_instruction, unmap_from_outside};
use crate::restore::state::{Device, load_registers};
use crate::schema::{Image, MemorySettings, PageRun, SignalAction, Thread};

const SECCOMP_ALL_THREADS: u64 = 1 | 16; // TSYNC | TSYNC_ESRCH

/// A body, stopped before the first instruction of the image.
pub struct Body {
    /// Pid on this node.
    pub pid: i32,
    /// Threads: id on this node, id at home; the leader first.
    pub threads: Vec<(i32, i32)>,
    /// Receives the system calls of the body.
    pub listener: Listener,
    /// Serves the pages that arrive later, if there are any.
    pub userfault: Option<Userfault>,
}

impl Body {
    /// Ends the body, which has not run yet, and reaps it.
    pub fn discard(self) {
        end_all(&self.threads);
    }
}

/// Resources of a node that every body needs.
#[derive(Clone, Copy)]
pub struct Ground<'a> {
    /// The bodies' filter, from [`sys::seccomp::assemble`].
    pub filter: &'a [[u8; 8]],
    /// Whether calls are to be [traced](sys::seccomp::traced) instead of notified.
    pub is_traced: bool,
    /// Whether CPUID is to fault.
    pub faults_cpuid: bool,
    /// An open [`sys::userfault::DEVICE`]; without it no pages can arrive later.
    pub userfaults: Option<&'a Arc<File>>,
    /// Which memory locks (mlock) of the process are held here.
    pub locks: Held,
}

/// A process as it arrives from another node.
#[derive(Clone, Copy)]
pub struct Shipment<'a> {
    /// Image of the process.
    pub image: &'a Image,
    /// Contents of [`Image::pages`].
    pub pages: &'a [u8],
    /// Files for [`Image::files`], one each, and after them those for [`Image::shared`].
    pub files: &'a [Arc<File>],
}

impl Shipment<'_> {
    /// Checks that pages and files match the image. `came`: pages that arrived before it.
    fn check(&self, ground: Ground<'_>, came: &[PageRun]) -> Result<(), ImageError> {
        let image = self.image;
        let refuse = |why: &str| Err(ImageError::Refused(why.to_owned()));
        if ground.userfaults.is_none() && !image.later.is_empty() {
            return refuse("pages would arrive later, which this node cannot serve");
        }
        if self.pages.len() as u64 != image.page_bytes()
            || self.files.len() != image.files.len() + image.shared.len()
        {
            return refuse("pages or files do not match the image");
        }
        if crate::precopy::lacks_pages(image, came) {
            return refuse("pages are missing that should have arrived before the image");
        }
        Ok(())
    }
}

/// Makes a body from a shipment and returns it stopped. `prepared` is a body with the pages that
/// arrived before, and the list of those pages.
///
/// # Errors
/// The failed step; the unfinished body is dead and reaped.
pub fn rebuild(
    init: &mut Init,
    shipment: Shipment<'_>,
    ground: Ground<'_>,
    prepared: Option<(Prepared, Vec<PageRun>)>,
) -> Result<Body, ImageError> {
    let image = shipment.image;
    let (prepared, came) = prepared.unzip();
    let came = came.unwrap_or_default();
    let ranges: Vec<(u64, u64)> = image.mappings.iter().map(|m| (m.start, m.end)).collect();
    let place = shipment
        .check(ground, &came)
        .and_then(|()| match &prepared {
            Some(prepared) => prepared.check_place(&ranges, image.pid),
            None => place_beside(&ranges, image.pid),
        });
    let place = match place {
        Ok(place) => place,
        Err(error) => {
            if let Some(prepared) = prepared {
                prepared.discard();
            }
            return Err(error);
        }
    };
    let (pid, mailbox, areas) = match prepared {
        Some(prepared) => (prepared.pid, Some(prepared.mailbox), Some(prepared.areas)),
        None => (
            init.fork_with_pid(image.pid)?,
            init.window.take_mailbox(),
            None,
        ),
    };
    let mut builder = Builder {
        pid,
        place,
        threads: vec![(pid, image.pid)],
    };
    let made = match mailbox {
        Some(mut mailbox) => {
            let mut leader = Maker::new(pid, place, &mut mailbox);
            builder
                .begin(&mut leader, image, areas.as_deref(), &came)
                .and_then(|kept| builder.build(init, &mut leader, shipment, ground, &kept))
        }
        None => Err(ImageError::Refused("no free mailbox in the window".into())),
    };
    let threads = builder.threads;
    match made {
        Ok((listener, userfault)) => Ok(Body {
            pid,
            threads,
            listener,
            userfault,
        }),
        Err(error) => {
            end_all(&threads);
            Err(error)
        }
    }
}

/// An unfinished body.
struct Builder {
    pid: i32,
    place: u64,
    /// Threads that exist so far: id here, id at home.
    threads: Vec<(i32, i32)>,
}

impl Builder {
    /// Starts the stub and removes all memory but the window and the parts of the image that have
    /// arrived. Those are returned: the pages `came` in `areas`.
    fn begin(
        &self,
        leader: &mut Maker<'_>,
        image: &Image,
        areas: Option<&[(u64, u64)]>,
        came: &[PageRun],
    ) -> Result<Vec<PageRun>, ImageError> {
        if let Some(areas) = areas {
            return leader.fit(image, areas, came);
        }
        start_stub(self.pid, self.place, leader.mailbox)?;
        leader.unmap_all_but(&[window_at(self.place)]);
        Ok(Vec::new())
    }

    /// Calls are collected as long as none needs a result of another: each batch wakes the body and the tracer.
    fn build(
        &mut self,
        init: &Init,
        leader: &mut Maker<'_>,
        shipment: Shipment<'_>,
        ground: Ground<'_>,
        kept: &[PageRun],
    ) -> Result<(Listener, Option<Userfault>), ImageError> {
        let pid = self.pid;
        let step = move |doing| ImageError::step(doing, pid);
        let Shipment {
            image,
            pages,
            files,
        } = shipment;
        let device = ground.userfaults.filter(|_| !image.later.is_empty());
        let all: Vec<Arc<File>> = files.iter().chain(device).cloned().collect();
        let numbers = leader.receive_files(init.socket.as_fd(), SOCKET, &all)?;
        // No thread forks here before all pages have arrived.
        let device = device.and(numbers.last()).map(|number| Device {
            number: *number,
            tells_forks: false,
        });
        let userfault =
            leader.make_memory(image, pages.into(), &numbers, device, kept, Place::Host)?;
        if image.has_locks() {
            leader.run()?;
            // The final limit is set at the end.
            limits::raise(pid, limits::RLIMIT_MEMLOCK, UNLIMITED)
                .map_err(step("raise the limits"))?;
            memory_locks::restore(leader, image, ground.locks);
        }
        if ground.faults_cpuid {
            let args = [sys::cpuid::ARCH_SET_CPUID, 0];
            leader.add(libc::SYS_arch_prctl, &args, "make CPUID fault");
        }
        set_process_state(leader, image)?;
        self.make_threads(init, leader, &image.threads[1..])?;
        image.cpu_timers.arm(leader)?;
        finish_thread(leader, &image.threads[0]);
        let listener = self.install_filter(leader, ground)?;
        self.close_listener(leader, &listener)?;
        self.remove_window(image)?;
        for (thread, (tid, _)) in image.threads.iter().zip(&self.threads) {
            load_registers(*tid, thread).map_err(step("load the registers"))?;
        }
        let is_alone = self.threads.len() == 1;
        own_filters::restore(pid, &image.filters, is_alone, Some(&listener))?;
        limits::together(pid, || rlimits::apply(pid, image)).map_err(step("set the limits"))?;
        page_sums::check(image, pid);
        Ok((listener, userfault))
    }

    /// Clones the other threads; each restores its own state and stops.
    fn make_threads(
        &mut self,
        init: &Init,
        leader: &mut Maker<'_>,
        threads: &[Thread],
    ) -> Result<(), ImageError> {
        for thread in threads {
            leader.run()?;
            let tid = give_birth(
                self.pid,
                self.place,
                leader.mailbox,
                0,
                THREAD_FLAGS,
                Some(thread.tid),
            )?;
            self.threads.push((tid, thread.tid));
            let mut mailbox = init.take_mailbox()?;
            start_stub(tid, self.place, &mailbox)?;
            let mut maker = Maker::new(tid, self.place, &mut mailbox);
            finish_thread(&mut maker, thread);
            maker.run()?;
            ptrace::interrupt(tid).map_err(ImageError::step("stop a thread", tid))?;
            wait_stopped(tid)?;
        }
        Ok(())
    }

    /// Installs the filter, behind the calls that have been collected.
    fn install_filter(
        &self,
        leader: &mut Maker<'_>,
        ground: Ground<'_>,
    ) -> Result<Listener, ImageError> {
        let step = |doing| ImageError::step(doing, self.pid);
        let (filter, mut flags) = match ground.is_traced {
            // Without SPEC_ALLOW such old kernels slow the process down by mitigations of speculation.
            true => (
                &*sys::seccomp::traced::filter(ground.filter),
                libc::SECCOMP_FILTER_FLAG_SPEC_ALLOW,
            ),
            false => (ground.filter, libc::SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV),
        };
        let program = leader.lend(filter.as_flattened());
        // struct sock_fprog.
        let at = leader.lend_words(&[filter.len() as u64, program]);
        flags |= libc::SECCOMP_FILTER_FLAG_NEW_LISTENER;
        if self.threads.len() > 1 {
            flags |= SECCOMP_ALL_THREADS;
        }
        leader.add(libc::SYS_seccomp, &[1, flags, at], "install the filter");
        let fd = leader.run_for_result()?;
        let process = pidfd::open(self.pid).map_err(step("open the new process"))?;
        let listener =
            pidfd::getfd(process.as_fd(), fd as i32).map_err(step("fetch the listener"))?;
        let mut listener = Listener::new(listener);
        listener.is_traced = ground.is_traced;
        Ok(listener)
    }

    /// Makes the body close its own end of the listener: the first call under the filter.
    fn close_listener(
        &self,
        leader: &mut Maker<'_>,
        listener: &Listener,
    ) -> Result<(), ImageError> {
        let doing = "close the new process's descriptors";
        let call = Call::new(libc::SYS_close_range, &[0, u64::from(u32::MAX), 0]);
        match leader.run_notified(call, listener, doing)? {
            0 => Ok(()),
            result => Err(ImageError::step(doing, self.pid)(io::Error::other(
                format!("result {result}"),
            ))),
        }
    }

    /// Stops the leader and removes the window.
    fn remove_window(&self, image: &Image) -> Result<(), ImageError> {
        let pid = self.pid;
        ptrace::interrupt(pid).map_err(ImageError::step("stop the new process", pid))?;
        wait_stopped(pid)?;
        let at = borrowed_instruction(pid, image).ok_or(ImageError::Stays {
            pid: image.pid,
            reason: Reason::NoSyscallInstruction,
        })?;
        let mut stops = Vec::new();
        unmap_from_outside(pid, at, self.place, GEOMETRY.bytes() as u64, &mut stops)?;
        // ESRCH: the body has ended, which the next wait reports.
        let _ = resend(pid, &stops);
        Ok(())
    }
}

/// Adds the last calls of a thread: it restores its state, and drops its capabilities.
fn finish_thread(maker: &mut Maker<'_>, thread: &Thread) {
    /// _LINUX_CAPABILITY_VERSION_3 of capset(2).
    const VERSION: u64 = 0x2008_0522;
    // A new thread has no signal stack, and for the kernel that differs from a disabled one.
    if thread.altstack[2] != 0 {
        maker.set_signal_stack(thread);
    }
    maker.set_thread_state(thread);
    let at = maker.lend_words(&[VERSION, 0, 0, 0]);
    maker.add(libc::SYS_capset, &[at, at + 8], "drop capabilities");
}

fn set_process_state(leader: &mut Maker<'_>, image: &Image) -> Result<(), ImageError> {
    let mut name = [0; 16];
    let length = image.comm.len().min(15);
    name[..length].copy_from_slice(&image.comm[..length]);
    let args = [libc::PR_SET_NAME as u64, leader.lend(&name)];
    leader.add(libc::SYS_prctl, &args, "set the name");
    let args = [0, u64::from(u32::MAX), 0];
    leader.add(libc::SYS_close_range, &args, "close descriptors");
    let args = [libc::PR_SET_NO_NEW_PRIVS as u64, 1, 0, 0, 0];
    leader.add(libc::SYS_prctl, &args, "forbid new privileges");
    // Init ignores SIGCHLD, and the body has inherited that. SIGKILL has no disposition, so there is room for one more.
    let of_children = SignalAction {
        signal: libc::SIGCHLD,
        action: [0; 4],
    };
    leader.set_actions(&[&[of_children][..], &image.actions].concat());
    if image.settings == MemorySettings::default() {
        return Ok(());
    }
    // Errors of these settings are ignored, those of the calls before must not be.
    leader.run()?;
    image.settings.set(leader)
}
