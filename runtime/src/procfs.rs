//! Answers home's questions about bodies: their part of `/proc/PID`, proc_pid(5), and the recording of this runtime.

use std::borrow::Cow;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use image::capture::maps;
use protocol::messages::control;
use protocol::messages::procfs::{ANSWER_BYTES_MAX, Answer, BodyFile, Doing, PART_BYTES, Question};
use protocol::{Kind, LaneError, Sender};
use syscalls::row::Route;
use syscalls::wire::CALL_BYTES_MAX;

use crate::background::STACK_BYTES;
use crate::cpus;
use crate::guest::Thread;
use crate::supervisor::Supervisor;

/// Bits of a pagemap entry that hold the frame number in this node's memory.
const PAGE_FRAME: u64 = (1 << 55) - 1;

/// Opens a lane on which home asks, and starts the thread that answers.
pub(crate) fn start(supervisor: &Arc<Supervisor>) -> io::Result<()> {
    let supervisor = Arc::clone(supervisor);
    let serve = move || {
        if let Err(error) = serve(&supervisor) {
            tracing::debug!("answer questions about bodies: {error}");
        }
    };
    sys::thread::spawn("body-queries", STACK_BYTES, serve).map(drop)
}

fn serve(supervisor: &Supervisor) -> Result<(), LaneError> {
    let (mut sender, mut receiver) = supervisor.home.lane()?.split()?;
    sender.begin();
    sender.send(Kind::Inspect, 0)?;
    loop {
        let frame = receiver.recv()?;
        let (answer, bytes) = match frame.kind {
            Kind::AskBody => {
                let (question, data) = Question::decode(frame.payload)?;
                answer(supervisor, &question, data)
            }
            Kind::AskRecording => {
                whole(serde_json::to_vec(&recorder::recording()).unwrap_or_default())
            }
            Kind::AskCpus => {
                let answer = cpus::answer(&supervisor.threads, control::decode(frame.payload)?);
                whole(answer.to_string().into_bytes())
            }
            _ => return Err(LaneError::Refused("not a question")),
        };
        send(&mut sender, frame.request, answer, &bytes)?;
    }
}

fn whole(text: Vec<u8>) -> (Answer, Vec<u8>) {
    let answer = Answer {
        errno: 0,
        waits_at_home: false,
        bytes: text.len() as u64,
    };
    (answer, text)
}

fn send(sender: &mut Sender, request: u64, answer: Answer, bytes: &[u8]) -> Result<(), LaneError> {
    let (first, rest) = bytes.split_at(bytes.len().min(PART_BYTES));
    let out = sender.begin();
    answer.encode(out);
    out.extend_from_slice(first);
    sender.send(Kind::BodyAnswer, request)?;
    for part in rest.chunks(PART_BYTES) {
        sender.begin().extend_from_slice(part);
        sender.send(Kind::BodyAnswer, request)?;
    }
    Ok(())
}

fn answer(supervisor: &Supervisor, question: &Question, data: &[u8]) -> (Answer, Vec<u8>) {
    let thread = supervisor.threads.at_home(question.tid);
    let waits_at_home = thread
        .as_ref()
        .is_some_and(|it| it.call.request().is_some());
    let done = match &thread {
        Some(thread) => carry_out(supervisor, thread, question, data),
        None => Err(io::Error::from_raw_os_error(libc::ESRCH)),
    };
    let shows_state = matches!(question.file, BodyFile::Stat | BodyFile::Status);
    // After the text, which may show a sleep that was only the wait for a worker.
    let waits_at_home = waits_at_home
        || shows_state
            && thread
                .as_ref()
                .is_some_and(|thread| !may_sleep_here(thread));
    let is_in_traced_call =
        supervisor.settings.traces_calls && thread.is_some_and(|thread| thread.call.is_served());
    let (errno, bytes, text) = match done {
        Ok(Done::Read(text)) if is_in_traced_call => {
            (0, text.len() as u64, shown_asleep(question.file, text))
        }
        Ok(Done::Read(text)) => (0, text.len() as u64, text),
        Ok(Done::Wrote(bytes)) => (0, bytes as u64, Vec::new()),
        Err(error) => (error.raw_os_error().unwrap_or(libc::EIO), 0, Vec::new()),
    };
    let answer = Answer {
        errno,
        waits_at_home,
        bytes,
    };
    (answer, text)
}

/// Whether a sleep of `thread` on this node is the program's own. In any other call it sleeps only if its deputy does.
fn may_sleep_here(thread: &Thread) -> bool {
    use libc::{SYS_clone, SYS_clone3, SYS_rt_sigtimedwait, SYS_vfork};
    let Ok(call) = sys::proc_text::read(format!("/proc/{}/syscall", thread.outer)) else {
        return true;
    };
    // proc_pid_syscall(5): a number, which is -1 outside of a call, or `running`.
    let Some(Ok(nr)) = call.split(' ').next().map(str::parse::<i64>) else {
        return false;
    };
    let row = u32::try_from(nr).ok().and_then(syscalls::row);
    row.is_none_or(|row| row.route == Route::Here)
        || [SYS_clone, SYS_clone3, SYS_vfork, SYS_rt_sigtimedwait].contains(&nr)
}

/// Shows a thread that is stopped for a [traced](sys::seccomp::traced) call as one that waits for a notification.
fn shown_asleep(file: BodyFile, mut text: Vec<u8>) -> Vec<u8> {
    let stopped: &[u8] = match file {
        BodyFile::Stat => b") t",
        BodyFile::Status => b"\nState:\tt",
        _ => return text,
    };
    if let Some(at) = text
        .windows(stopped.len())
        .rposition(|part| part == stopped)
    {
        text[at + stopped.len() - 1] = b'S';
    }
    text
}

enum Done {
    Read(Vec<u8>),
    Wrote(usize),
}

fn carry_out(
    supervisor: &Supervisor,
    thread: &Thread,
    question: &Question,
    data: &[u8],
) -> io::Result<Done> {
    let name = question.file.name();
    let path = match question.of_thread {
        true => format!(
            "/proc/{}/task/{}/{name}",
            thread.process.outer, thread.outer
        ),
        false => format!("/proc/{}/{name}", thread.outer),
    };
    match question.doing {
        Doing::Text => {
            let mut text = fs::read(path)?;
            if matches!(question.file, BodyFile::Maps | BodyFile::Smaps) {
                text = maps::at_home(&text, |inode, name| {
                    supervisor.files.local.home_of(inode, name)
                });
            }
            if question.file == BodyFile::Status {
                let own = thread.process.filters.count();
                text = with_filters(&text, own + 1);
            }
            text.truncate(ANSWER_BYTES_MAX as usize);
            Ok(Done::Read(text))
        }
        Doing::Read => {
            let mut bytes = vec![0; question.bytes.min(CALL_BYTES_MAX as u64) as usize];
            if question.file == BodyFile::Memory {
                await_pages(thread, question.position, &mut bytes);
            }
            let n = File::open(path)?.read_at(&mut bytes, question.position)?;
            bytes.truncate(n);
            if question.file == BodyFile::PageMap {
                hide_frames(&mut bytes);
            }
            Ok(Done::Read(bytes))
        }
        Doing::Write => {
            thread.process.memory.share();
            await_pages(thread, question.position, &mut vec![0; data.len()]);
            let file = File::options().write(true).open(path)?;
            file.write_at(data, question.position).map(Done::Wrote)
        }
    }
}

/// A text of `/proc/PID/status` that names `count` seccomp filters: those of the program and one
/// more, not those that all processes here have.
fn with_filters(status: &[u8], count: usize) -> Vec<u8> {
    const NAME: &str = "Seccomp_filters:";
    let status = String::from_utf8_lossy(status);
    let lines = status
        .split_inclusive('\n')
        .map(|line| match line.starts_with(NAME) {
            true => Cow::Owned(format!("{NAME}\t{count}\n")),
            false => Cow::Borrowed(line),
        });
    lines.collect::<String>().into_bytes()
}

/// Waits until the pages from `at` on have arrived: `/proc/PID/mem` ends at a missing page.
fn await_pages(thread: &Thread, at: u64, into: &mut [u8]) {
    // Ignore the error: the access to the file reports it.
    let _ = sys::vm::read(thread.outer.raw(), at, into);
}

/// Hides frame numbers, as the kernel does from unprivileged readers.
fn hide_frames(entries: &mut [u8]) {
    for entry in entries.as_chunks_mut::<8>().0 {
        let shown = u64::from_ne_bytes(*entry) & !PAGE_FRAME;
        *entry = shown.to_ne_bytes();
    }
}
