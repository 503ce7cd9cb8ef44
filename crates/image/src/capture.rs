//! Capture: reads a stopped process into an [`Image`].

mod mappings;
pub mod maps;
pub(crate) mod memory_survey;
mod obstacles;
pub mod optional_ring;
pub(crate) mod pagemap;
pub mod peak_memory;
mod threads;

use std::fs::File;

use reasons::Reason;
use sys::proc_text::set_field;
use sys::proc_text::stat::{Field, Stat};
use sys::ptrace;

use crate::ImageError;
use crate::capture::mappings::add_mappings;
pub use crate::capture::mappings::{Behind, Surroundings, Unidentified};
use crate::capture::maps::Line;
use crate::capture::memory_survey::Survey;
pub use crate::capture::obstacles::{may_be_captured, may_leave};
use crate::capture::obstacles::{refuse_foreign, refuse_personality};
pub use crate::capture::threads::StoppedThread;
use crate::capture::threads::capture_threads;
use crate::inject::Loan;
use crate::page_sums;
use crate::postcopy::source::Source;
use crate::proc_files::{proc_file, proc_string};
use crate::process_state::mapped_files::{self, Digests};
use crate::process_state::memory_locks::Right;
use crate::process_state::registers::{from_words, to_words};
use crate::process_state::{extended_registers, register_room, rlimits, vdso};
use crate::schema::{FileIdentity, Image, MmFields, SignalAction, Thread, VERSION};

/// Captures process `pid`, which the tracer has stopped right after an execve: it has one thread,
/// no handlers, and nothing registered with the kernel yet.
///
/// Injects no call into the process, so the image lacks its CPU time. `is_counted`: see
/// [`may_leave`].
///
/// # Errors
/// [`ImageError::Stays`] with the reason why this program cannot run elsewhere.
pub fn after_exec(pid: i32, digests: &Digests, is_counted: bool) -> Result<Image, ImageError> {
    let status = proc_string(pid, "status").map_err(ImageError::step("read the status", pid))?;
    refuse_foreign(pid, &status, is_counted)?;
    // This comes second, because the kernel itself gives READ_IMPLIES_EXEC to some 32-bit programs.
    refuse_personality(pid)?;
    new_program(pid, &status, digests)
}

/// As [`after_exec`], for a process that stays at home, where it keeps its personality.
///
/// # Errors
/// [`ImageError::Stays`] with the reason why this program cannot be captured.
pub fn after_exec_at_home(pid: i32, digests: &Digests) -> Result<Image, ImageError> {
    let status = proc_string(pid, "status").map_err(ImageError::step("read the status", pid))?;
    refuse_foreign(pid, &status, false)?;
    new_program(pid, &status, digests)
}

/// Captures a process that has just executed a program. `status` is its `/proc/PID/status`.
fn new_program(pid: i32, status: &str, digests: &Digests) -> Result<Image, ImageError> {
    let step = |doing| ImageError::step(doing, pid);
    let regs = ptrace::registers(pid).map_err(step("read the registers"))?;
    let lines = maps::read(pid).map_err(step("read the mappings"))?;
    let mut image = empty(pid, pid)?;
    image.actions = ignored_signals(status);
    image.threads.push(Thread {
        tid: pid,
        registers: to_words(&regs),
        xstate: extended_registers::of(pid).map_err(step("read the extended registers"))?,
        mask: ptrace::signal_mask(pid).map_err(step("read the signal mask"))?,
        altstack: [0, libc::SS_DISABLE as u64, 0],
        ..Thread::default()
    });
    let mut surroundings = Surroundings {
        // A file that is deleted, replaced or unreadable is part of the program, which nobody may
        // write: its pages can be sent.
        identify: &mut |line| match at_home(line, digests) {
            Ok((identity, _)) => Ok(identity),
            Err(_) => Err(Unidentified::Shipped),
        },
        // A program that has just been executed has no shared memory yet.
        behind: &mut |_| Behind::Memory,
        sharer: &|_| None,
        group: None,
        watched: &[],
    };
    add_mappings(&mut image, pid, Survey::of(lines), None, &mut surroundings)?;
    Ok(image)
}

/// Opens the file behind a mapping of a process that runs at home, and returns its identity for
/// other nodes.
///
/// # Errors
/// No file with this content is left, or the process may write it through the mapping.
pub fn at_home(line: &Line, digests: &Digests) -> std::io::Result<(FileIdentity, File)> {
    if line.shared && line.has(b"mw") {
        return Err(std::io::Error::other("it is shared and can be written"));
    }
    let file = mapped_files::open(&line.name)?;
    let identity = FileIdentity::of(&file, digests)?;
    if identity.mapped() != line.mapped() {
        return Err(std::io::Error::other("another file has this name now"));
    }
    Ok((identity, file))
}

/// Captures a running process whose `threads` are all stopped by the tracer; the leader is the
/// first of them. Each thread makes a few calls for that.
///
/// The image of a thread that was interrupted in a call contains its restart code: where the thread
/// resumes, the kernel makes the call again.
///
/// # Errors
/// [`ImageError::Stays`] with the reason why the process cannot migrate; the threads are
/// unchanged.
pub fn running(
    threads: &[StoppedThread],
    surroundings: &mut Surroundings<'_>,
) -> Result<Image, ImageError> {
    let Some(leader) = threads.first() else {
        return Err(ImageError::Refused("a process without threads".into()));
    };
    let pid = leader.tid;
    let step = |doing| ImageError::step(doing, pid);
    for thread in threads {
        let regs = ptrace::registers(thread.tid).map_err(step("read the registers"))?;
        // The registers show neither the original call nor what is left of it.
        if regs.orig_rax as i64 == libc::SYS_restart_syscall && (regs.rax as i64) < 0 {
            let reason = Reason::InRestartedCall(thread.tid);
            return Err(ImageError::Stays { pid, reason });
        }
    }
    let status = proc_string(pid, "status").map_err(step("read the status"))?;
    let lines = maps::read(pid).map_err(step("read the mappings"))?;
    for thread in threads {
        if vdso::leave(pid, thread.tid, &lines)?.is_inside {
            let reason = Reason::InVdso(thread.at_home);
            return Err(ImageError::Stays { pid, reason });
        }
    }
    register_room::enlarge(pid, threads.iter().map(|thread| thread.tid), &lines)?;
    let loan = Loan::of(pid, &lines)?;
    let mut image = empty(pid, leader.at_home)?;
    let (looked, survey) = memory_survey::during(pid, &lines, || {
        capture_threads(&mut image, pid, threads, loan, &status)
    });
    looked?;
    let holds_tiles = |thread: &&Thread| extended_registers::hold_tiles(&thread.xstate);
    if let Some(thread) = image.threads.iter().find(holds_tiles) {
        let reason = Reason::Amx(thread.tid);
        return Err(ImageError::Stays { pid, reason });
    }
    let survey = survey.map_err(step("read the mappings"))?;
    add_mappings(&mut image, pid, survey, Some(loan), surroundings)?;
    if cfg!(debug_assertions) {
        image.sums = page_sums::of(&image, pid).map_err(step("read the memory"))?;
    }
    Ok(image)
}

/// Creates an image without threads and mappings of process `pid`, whose pid at home is `at_home`.
fn empty(pid: i32, at_home: i32) -> Result<Image, ImageError> {
    let step = |doing| ImageError::step(doing, pid);
    Ok(Image {
        version: VERSION,
        pid: at_home,
        comm: comm(pid).map_err(step("read the name"))?,
        mm: mm_fields(pid).map_err(step("read the memory layout"))?,
        limits: rlimits::of(pid).map_err(step("read the limits"))?,
        lock_right: Right::of_process(pid).map_err(step("read the status"))?,
        ..Image::default()
    })
}

fn comm(pid: i32) -> std::io::Result<Vec<u8>> {
    let mut comm = proc_file(pid, "comm")?;
    comm.pop_if(|last| *last == b'\n');
    Ok(comm)
}

/// Reads the layout of the memory. Right after an execve the heap is empty,
/// so its end is its start.
fn mm_fields(pid: i32) -> std::io::Result<MmFields> {
    let stat = proc_string(pid, "stat")?;
    let stat = Stat::of(&stat);
    let field = |field| stat.get(field).unwrap_or(0);
    Ok(MmFields {
        start_code: field(Field::StartCode),
        end_code: field(Field::EndCode),
        start_data: field(Field::StartData),
        end_data: field(Field::EndData),
        start_brk: field(Field::StartBrk),
        brk: field(Field::StartBrk),
        start_stack: field(Field::StartStack),
        arg_start: field(Field::ArgStart),
        arg_end: field(Field::ArgEnd),
        env_start: field(Field::EnvStart),
        env_end: field(Field::EnvEnd),
    })
}

/// Returns the ignored signals: execve resets all other dispositions.
fn ignored_signals(status: &str) -> Vec<SignalAction> {
    const SIG_IGN: u64 = 1;
    let set = set_field(status, "SigIgn:").unwrap_or(0);
    (1..=64)
        .filter(|signal| set >> (signal - 1) & 1 == 1)
        .map(|signal| SignalAction {
            signal,
            action: [SIG_IGN, 0, 0, 0],
        })
        .collect()
}

/// Appends the contents of the pages of `image` to `into`. They are read from process `pid`, of
/// which it was captured.
pub fn pages(image: &Image, pid: i32, into: &mut Vec<u8>) -> Result<(), ImageError> {
    let mut source = Source::new(pid, &image.pages);
    while source
        .contents(into)
        .map_err(ImageError::step("read the memory", pid))?
    {}
    Ok(())
}

/// Moves the threads of a process that resumes after its capture out of a restartable sequence, to its abort
/// handler, as in `image`: the capture has ended that sequence.
///
/// # Errors
/// A thread has ended.
pub fn leave_sequences(image: &Image) -> std::io::Result<()> {
    for thread in &image.threads {
        let (mut regs, rip) = (
            ptrace::registers(thread.tid)?,
            from_words(&thread.registers).rip,
        );
        if regs.rip != rip {
            regs.rip = rip;
            ptrace::set_registers(thread.tid, &regs)?;
        }
    }
    Ok(())
}
