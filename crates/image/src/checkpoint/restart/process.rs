//! One process of a restarted job: its threads, its surroundings and its image.

use std::fs::File;
use std::sync::Arc;

use sys::window::Mailbox;
use sys::{ptrace, seccomp, vm};

use super::Resources;
use super::descriptors::{self, Parked};
use super::tree::Nursery;
use crate::ImageError;
use crate::capture::maps;
use crate::checkpoint::credentials::{Credentials, add_capset};
use crate::checkpoint::schema::{OpenFile, Process, SignalDriven};
use crate::deputy::{GEOMETRY, Standing, WINDOW_STRIDE};
use crate::inject::batches::Maker;
use crate::precopy::Came;
use crate::proc_files::proc_file;
use crate::process_state::register_room;
use crate::process_state::vdso::{self, Vdso};
use crate::restore::at_home::{DeputyThread, Returning};
use crate::restore::init::{THREAD_FLAGS, give_birth, start_stub};
use crate::schema::Image;

/// Lowest address for windows and for another kernel's vDSO: above those that migrations prefer.
const LOWEST_PLACE: u64 = 0x8_0000_0000;

/// What all processes of a job are restored with.
pub(super) struct Restoration<'a> {
    pub(super) resources: &'a Resources<'a>,
    pub(super) open: &'a [OpenFile],
    pub(super) signal_driven: &'a [SignalDriven],
    pub(super) credentials: &'a [(i32, Credentials)],
    pub(super) parked: &'a Parked,
    /// The saved vDSO and that of this kernel, if they differ.
    pub(super) vdsos: Option<(&'a [u8], &'a Vdso)>,
    /// The program that all processes have been forked from.
    pub(super) first_program: &'a str,
}

/// A thread that serves a mailbox of the window at an address.
type Served = (i32, u64, Mailbox);

impl Restoration<'_> {
    /// Turns stopped process `pid` into `process`, whose image has mapped `files`. Afterwards all of its threads
    /// are stopped. Returns signals to send to it.
    pub(super) fn restore(
        &self,
        pid: i32,
        process: &mut Process,
        files: &[Arc<File>],
        nursery: &mut Nursery,
    ) -> Result<Vec<i32>, ImageError> {
        let count = process.image.threads.len().div_ceil(GEOMETRY.mailboxes);
        let places = free_places(&process.image, nursery.address, 1 + count);
        let former_vdso = (self.vdsos)
            .and_then(|(former, own)| own.replace(former, &mut process.image, places[0]));
        nursery.run(pid, |leader| {
            self.parked.hand_out(leader, &process.descriptors)?;
            self.set_program(leader, process)?;
            set_surroundings(leader, process)
        })?;
        let windows = nursery.map_windows(pid, &places[1..])?;
        let mut threads = self.make_threads(pid, process, &windows)?;
        let saved_ids: Vec<i32> = process.image.threads.iter().map(|of| of.tid).collect();
        let ids: Vec<i32> = threads.iter().map(|(tid, ..)| *tid).collect();
        let id_of = |saved| {
            saved_ids
                .iter()
                .position(|id| *id == saved)
                .map_or(saved, |at| ids[at])
        };
        renumber(&mut process.image, id_of);
        let image = &process.image;
        let own = threads
            .iter_mut()
            .map(|(tid, place, mailbox)| DeputyThread {
                tid: *tid,
                place: *place,
                mailbox,
            });
        let mut returning = Returning {
            threads: own.collect(),
            windows: places[1..].to_vec(),
        };
        // Of the zombies that have just ended again. The image has the signal if it was pending.
        returning.take_signals(1 << (libc::SIGCHLD - 1))?;
        let pages = process.pages.of(self.resources.file);
        returning.prepare(image, pages, files, None, &Came::default())?;
        replace_own_ids(image, &saved_ids);
        let first = &mut returning.threads[0];
        let mut leader = Maker::new(pid, first.place, first.mailbox);
        descriptors::complete(&mut leader, process, self.open)?;
        descriptors::drive_signals(&mut leader, process, (self.open, self.signal_driven), id_of)?;
        descriptors::lock(&mut leader, &process.descriptors)?;
        process.timers.set(&mut leader, id_of)?;
        for (thread, name) in returning.threads.iter_mut().zip(&process.names) {
            self.finish_thread(
                &mut Maker::new(thread.tid, thread.place, thread.mailbox),
                name,
            )?;
        }
        returning.count(&seccomp::counting())?;
        self.set_credentials(process.kin.pid, &mut returning)?;
        let signals = returning.enter(image)?;
        if let Some((address, code)) = former_vdso {
            ptrace::poke(pid, address, &code)
                .map_err(ImageError::step("write the former vDSO", pid))?;
        }
        // Earlier releases have saved the room that their own processor needed.
        let lines = maps::read(pid).map_err(ImageError::step("read the mappings", pid))?;
        register_room::enlarge(pid, std::iter::empty(), &lines)?;
        Ok(signals)
    }

    /// Has the threads of the process with the `saved` pid give up what they had given up. This comes last: the other
    /// steps may need it.
    fn set_credentials(&self, saved: i32, returning: &mut Returning<'_>) -> Result<(), ImageError> {
        let Some((_, wanted)) = self.credentials.iter().find(|(pid, _)| *pid == saved) else {
            return Ok(());
        };
        for thread in &mut returning.threads {
            let step = ImageError::step("read the credentials", thread.tid);
            let present = Credentials::of(thread.tid).map_err(step)?;
            wanted.set(
                &mut Maker::new(thread.tid, thread.place, thread.mailbox),
                &present,
            )?;
        }
        Ok(())
    }

    /// Sets what `/proc/PID/exe` and `/proc/PID/auxv` show. The kernel accepts another program only while the
    /// present one is not mapped.
    fn set_program(&self, leader: &mut Maker<'_>, process: &Process) -> Result<(), ImageError> {
        let pid = leader.tid;
        // This kernel may have less room for the vector.
        let own =
            proc_file(pid, "auxv").map_err(ImageError::step("read the auxiliary vector", pid))?;
        let mut auxiliary = process.auxiliary.clone();
        auxiliary.truncate(own.len() / 16);
        if let Some(last) = auxiliary.last_mut() {
            *last = [libc::AT_NULL, 0];
        }
        for [_, value] in auxiliary
            .iter_mut()
            .filter(|pair| pair[0] == libc::AT_SYSINFO_EHDR)
        {
            *value = vdso::place(&process.image).start;
        }
        let mut program = None;
        if process.program != self.first_program {
            let args = [lend_text(leader, process.program.as_bytes()), 0];
            leader.add(libc::SYS_open, &args, "open the program");
            program = Some(leader.run_for_result()? as u32);
        }
        leader.set_memory_layout(&process.image, auxiliary.as_flattened(), program);
        if let Some(number) = program {
            leader.add(libc::SYS_close, &[number.into()], "close the program");
        }
        leader.run()
    }

    /// Starts the leader in the first mailbox of `windows`, and has it clone the other threads.
    fn make_threads(
        &self,
        pid: i32,
        process: &Process,
        windows: &[Standing],
    ) -> Result<Vec<Served>, ImageError> {
        let mut threads: Vec<Served> = Vec::new();
        for (index, thread) in process.image.threads.iter().enumerate() {
            let Standing { window, address } = &windows[index / GEOMETRY.mailboxes];
            let no_mailbox = || ImageError::Refused("no free mailbox in the window".into());
            let mailbox = window.take_mailbox().ok_or_else(no_mailbox)?;
            let wanted = self.resources.keeps_ids.then_some(thread.tid);
            let tid = match threads.first_mut() {
                Some((_, place, leader)) => {
                    give_birth(pid, *place, leader, 0, THREAD_FLAGS, wanted)?
                }
                None => pid,
            };
            start_stub(tid, *address, &mailbox)?;
            threads.push((tid, *address, mailbox));
        }
        Ok(threads)
    }

    /// Names a thread. An ordinary user's gives up the capability by which ids were chosen.
    fn finish_thread(&self, thread: &mut Maker<'_>, name: &[u8]) -> Result<(), ImageError> {
        let at = lend_text(thread, &name[..name.len().min(15)]);
        thread.add(
            libc::SYS_prctl,
            &[libc::PR_SET_NAME as u64, at],
            "set the name",
        );
        if self.resources.keeps_ids && sys::process::ids().uid != 0 {
            add_capset(thread, [0; 3]);
        }
        thread.run()
    }
}

fn set_surroundings(leader: &mut Maker<'_>, process: &Process) -> Result<(), ImageError> {
    let at = lend_text(leader, &process.directory);
    leader.add(libc::SYS_chdir, &[at], "go to the working directory");
    let args = [u64::from(process.umask & 0o777)];
    leader.add(libc::SYS_umask, &args, "set the file mode mask");
    let args = [u64::from(process.personality)];
    leader.add(libc::SYS_personality, &args, "set the personality");
    if process.no_new_privileges {
        let args = [libc::PR_SET_NO_NEW_PRIVS as u64, 1, 0, 0, 0];
        leader.add(libc::SYS_prctl, &args, "forbid new privileges");
    }
    leader.run()
}

fn lend_text(maker: &mut Maker<'_>, text: &[u8]) -> u64 {
    maker.lend(&[text, &[0]].concat())
}

/// Finds `count` addresses, each with [`WINDOW_STRIDE`] bytes that neither `image` nor the window at `taken` uses.
/// If there is no room they lie beyond the address space, where mapping fails.
fn free_places(image: &Image, taken: u64, count: usize) -> Vec<u64> {
    let mut used: Vec<(u64, u64)> = image.mappings.iter().map(|m| (m.start, m.end)).collect();
    used.extend([(taken, taken + WINDOW_STRIDE), (u64::MAX, 0)]);
    used.sort_unstable();
    let (mut at, mut places) = (LOWEST_PLACE, Vec::new());
    for (start, end) in used {
        while places.len() < count && at + WINDOW_STRIDE <= start {
            places.push(at);
            at += WINDOW_STRIDE;
        }
        at = at.max(end.next_multiple_of(WINDOW_STRIDE));
    }
    places
}

/// Replaces the thread ids of an image.
fn renumber(image: &mut Image, id_of: impl Fn(i32) -> i32) {
    let of_signals = image.pending.iter_mut().map(|signal| &mut signal.tid);
    let of_threads = image.threads.iter_mut().map(|thread| &mut thread.tid);
    for id in of_signals.chain(of_threads).chain([&mut image.pid]) {
        *id = id_of(*id);
    }
}

/// Replaces the `saved` ids of threads that have new ones. C libraries keep a thread's id in the word that the
/// kernel clears at the thread's end.
fn replace_own_ids(image: &Image, saved: &[i32]) {
    for (thread, saved) in image.threads.iter().zip(saved) {
        let mut word = [0; 4];
        let is_read = vm::read(image.pid, thread.clear_tid, &mut word).is_ok();
        if is_read && word == saved.to_ne_bytes() {
            // Fails for read-only memory, where the kernel could not clear the word either.
            let _ = vm::write(image.pid, thread.clear_tid, &thread.tid.to_ne_bytes());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::tests::image;

    #[test]
    fn places_lie_between_mappings() {
        let place = |index| LOWEST_PLACE + index * WINDOW_STRIDE;
        let mut image = image(&[]);
        (image.mappings[2].start, image.mappings[2].end) = (place(1) + 4096, place(3) + 4096);
        assert_eq!(free_places(&image, place(5), 4), [0, 4, 6, 7].map(place));
    }
}
