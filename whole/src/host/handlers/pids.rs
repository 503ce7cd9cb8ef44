//! `kill(pid, 0)`, by which a program tests whether the process in a pid file lives. That may be one at home.

use std::io;

use sys::proc_text;
use sys::seccomp::watch::{Action, Row, When};

use crate::host::calls::{Call, Verdict};
use crate::host::processes::Processes;
use crate::host::questions::Questions;
use crate::shared::error;
use crate::shared::wire::Question;

pub(crate) const ROW: Row = (libc::SYS_kill, When::Is(1, 0), Action::Notify);

/// Returns the number of pid namespaces in which a thread has an id.
fn depth(thread: i32) -> usize {
    proc_text::numbers_field::<i32>(&proc_text::status(thread), "NSpid:").len()
}

/// Serves that call.
pub(crate) fn serve(
    call: &Call<'_>,
    processes: &Processes,
    questions: &Questions,
) -> io::Result<Verdict> {
    let pid = call.argument(0) as i32;
    // A namespace that the job has made has no ids of home natively, either.
    let is_nested = || depth(call.thread()) > depth(std::process::id().cast_signed()) + 1;
    if pid <= 0 || processes.has(pid) || is_nested() {
        return Ok(Verdict::Proceed);
    }
    let answer = questions.ask(Question::Lives(pid), |_, answer| answer);
    call.await_result(&answer, false)?
        .map(|_| Verdict::Done)
        .map_err(error)
}
