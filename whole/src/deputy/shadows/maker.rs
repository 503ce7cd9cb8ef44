//! The parent of all shadows: a small child of the deputy, which has no threads and so can fork. Only a parent hears of
//! SIGKILL and SIGSTOP.

use std::ffi::CString;
use std::io::{self, PipeReader, PipeWriter, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;

use foldhash::HashSet;
use nix::poll::PollFlags;
use nix::sys::prctl;
use nix::sys::signal::Signal;
use nix::unistd::{Pid, getpid, getppid};
use serde::{Deserialize, Serialize};
use sys::process::{self, Side};
use sys::signal_sets::{self, Pending};

use crate::shared::{local, threads};

/// Each is answered when it has been carried out: the first with the id, if the fork succeeds.
#[derive(Serialize, Deserialize)]
pub(super) enum Order {
    /// Makes a shadow with this name, or else with that of its parent.
    Make(Option<String>),
    End(Vec<i32>),
}

/// Starts the process. Returns the socket for its orders, and the pipe for [`next_signals`]. It ends with that socket.
pub(super) fn start() -> io::Result<(UnixStream, PipeReader)> {
    let ((own, orders), (reader, signals)) = (UnixStream::pair()?, io::pipe()?);
    if let Side::Parent(_) = process::fork()? {
        return Ok((own, reader));
    }
    signal_sets::ignore(0);
    signal_sets::block(u64::MAX);
    let run = || -> io::Result<()> {
        prctl::set_name(c"homenode-shadow")?;
        process::place(orders.as_fd(), 0)?;
        process::place(signals.as_fd(), 1)?;
        process::discard(2..3)?;
        process::close_from(3);
        let orders = io::stdin().as_fd().try_clone_to_owned()?;
        serve(
            &orders.into(),
            &io::stdout().as_fd().try_clone_to_owned()?.into(),
        )
    };
    process::exit_now(run().is_err().into())
}

/// Waits for signals that shadows have got, and returns each behind the id of its shadow. None: the pipe has ended.
pub(super) fn next_signals(mut pipe: &PipeReader) -> Vec<(i32, i32)> {
    let mut reports = [[[0; 4]; 2]; 1024];
    let bytes = pipe
        .read(reports.as_flattened_mut().as_flattened_mut())
        .unwrap_or(0);
    let read = reports.iter().take(bytes / size_of_val(&reports[0]));
    read.map(|words| words.map(i32::from_ne_bytes).into())
        .collect()
}

fn report(mut pipe: &PipeWriter, (id, signal): (i32, i32)) {
    // EAGAIN: thousands of signals wait already, and the kernel would merge them, too.
    let _ = pipe.write([id, signal].map(i32::to_ne_bytes).as_flattened());
}

fn serve(orders: &UnixStream, deputy: &PipeWriter) -> io::Result<()> {
    // The deputy may be waiting for an answer instead of reading.
    rustix::fs::fcntl_setfl(deputy, rustix::fs::OFlags::NONBLOCK)?;
    let changes = Pending::open(signal_sets::of(libc::SIGCHLD))?;
    // Their signals pass through here, so that no SIGCONT overtakes a stop.
    let ((of_shadows, to_parent), mut shadows) = (io::pipe()?, HashSet::default());
    loop {
        let files = [orders.as_fd(), of_shadows.as_fd(), changes.as_fd()];
        let [order, signal, _] = threads::poll(files.map(|fd| Some((fd, PollFlags::POLLIN))), None);
        if !signal.is_empty() {
            (next_signals(&of_shadows).into_iter()).for_each(|signal| report(deputy, signal));
        }
        changes.take();
        while let Ok(Some((id, status))) = signal_sets::changed_child() {
            let is_gone = !libc::WIFSTOPPED(status) && shadows.remove(&id);
            report(
                deputy,
                (
                    id,
                    if is_gone {
                        libc::SIGKILL
                    } else {
                        libc::SIGSTOP
                    },
                ),
            );
        }
        if order.is_empty() {
            continue;
        }
        let made = match local::receive(orders)?.0 {
            Order::Make(name) => make(name, &to_parent).ok(),
            Order::End(mut ids) => {
                ids.retain(|id| {
                    shadows.remove(id) && signal_sets::kill(*id, libc::SIGKILL).is_ok()
                });
                ids.into_iter()
                    .try_for_each(|id| process::wait_for(id).map(drop))?;
                None
            }
        };
        shadows.extend(made);
        local::send(orders, &made, &[])?;
    }
}

fn make(name: Option<String>, to_parent: &PipeWriter) -> io::Result<i32> {
    let (parent, own_name) = (getpid(), prctl::get_name()?);
    // Before the fork: a program may look at the name as soon as it has the id.
    let name = name.and_then(|name| CString::new(name).ok());
    prctl::set_name(name.as_ref().unwrap_or(&own_name))?;
    let made = process::fork().map(|side| match side {
        Side::Parent(id) => id,
        Side::Child => process::exit_now(be_shadow(parent, to_parent).is_err().into()),
    });
    prctl::set_name(&own_name)?;
    made
}

fn be_shadow(parent: Pid, to_parent: &PipeWriter) -> io::Result<()> {
    prctl::set_pdeathsig(Signal::SIGKILL)?;
    let pending = Pending::open(u64::MAX)?;
    // The parent may have ended before the first line.
    while getppid() == parent {
        threads::poll([Some((pending.as_fd(), PollFlags::POLLIN))], None);
        (pending.take().iter()).for_each(|signal| report(to_parent, (getpid().as_raw(), *signal)));
    }
    Ok(())
}
