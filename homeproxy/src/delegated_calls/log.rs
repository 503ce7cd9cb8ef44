//! Applies the log of a host, in order, on the thread of its lane. Only a barrier waits for a deputy.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use protocol::fault_injection::{point, point_after_first};
use protocol::messages::batch;
use protocol::{Kind, LaneError, Receiver, Sender};
use reasons::Reason;
use sys::maps::MappedInode;
use sys::pidfd;
use sys::thread::{SMALL_STACK_BYTES, lock};
use vfs::messages::{DATA_MAX, DelegationId, DeputyCall, KEPT_MAX, Op, Update};
use vfs::path::PATH_MAX;

use super::pipes;
use crate::hosts::Host;
use crate::inbox::Order;
use crate::job::Job;
use crate::process::deputy::Deputy;
use crate::user_message;

/// Serves the lane for the log and the updates of `host`, until it ends.
pub(crate) fn serve(
    job: &Job,
    host: &Arc<Host>,
    (sender, mut receiver): (Sender, Receiver),
) -> Result<(), LaneError> {
    let stream = sender.stream();
    let send = host
        .outbox
        .connect(sender)
        .ok_or(LaneError::Refused("a second log"))?;
    let outbox = Arc::clone(&host.outbox);
    let io = |source| LaneError::Io {
        doing: "serve a log",
        source,
    };
    let mut serve = || {
        loop {
            let frame = receiver.recv()?;
            let ops: Vec<Op> = batch::decode(frame.payload)
                .ok()
                .filter(|_| frame.kind == Kind::Log)
                .ok_or(LaneError::Refused("a malformed log"))?;
            let count = ops.len() as u64;
            for op in ops {
                let tunnel = host.tunnel.get().copied().unwrap_or_default();
                let rtt = || {
                    sys::tcp::min_round_trip(stream.as_fd())
                        .unwrap_or_default()
                        .max(tunnel)
                };
                if !host.outbox.await_room() {
                    return Err(LaneError::Closed);
                }
                apply(job, host, op, rtt).map_err(LaneError::Refused)?;
            }
            host.outbox.applied.add(count);
        }
    };
    let sending = sys::thread::spawn("send-updates", SMALL_STACK_BYTES, move || send(&outbox));
    let served = sending.map_err(io).and_then(|_| serve());
    host.outbox.close();
    served
}

fn apply(
    job: &Job,
    host: &Arc<Host>,
    op: Op,
    rtt: impl Fn() -> Duration,
) -> Result<(), &'static str> {
    let (delegations, deputy) = (&job.delegations, |pid| job.deputies.deputy_at(host, pid));
    let file = |id| {
        let server = &lock(&delegations.state).server;
        server
            .is_known_to(host.number, id)
            .then(|| server.files.file(id))?
    };
    match op {
        Op::Want(want) if want.path.len() > 2 * PATH_MAX => return Err("a path that is too long"),
        Op::Want(_) if !host.may_resolve.load(SeqCst) => {
            return Err("its guests have fewer rights than the home proxy");
        }
        Op::Want(want) => delegations.grant(host, |server| server.miss(host.number, &want, rtt())),
        Op::Read { bytes, .. } if bytes > DATA_MAX => return Err("a read that is too long"),
        Op::Read {
            pid,
            id,
            offset,
            bytes,
        } => {
            deputy(pid).inspect(|deputy| deputy.traffic().add_bytes(bytes, 0));
            match file(id) {
                Some(file) => read(job, host, (id, &file), offset, bytes),
                None => delegations.with(|state| state.server.recall(id)),
            }
        }
        Op::Forget(id) => delegations.with(|state| state.server.forget(host.number, id)),
        Op::Write {
            pid,
            fd,
            offset,
            data,
        } => {
            if let Some(deputy) = deputy(pid) {
                deputy.traffic().add_bytes(0, data.len() as u64);
                let write = || write(job, &deputy, fd, offset, &data);
                deputy
                    .recovery()
                    .write(deputy.subject(), fd, (offset, &data), write);
            }
        }
        Op::ReturnCredit { pid, fd } => {
            drop(deputy(pid).inspect(|_| delegations.reservations.end(|key| *key == (pid, fd))))
        }
        Op::Map { pid, id, hash } if deputy(pid).is_some() => {
            let watcher = job.lease_breaks.watcher();
            if file(id)
                .and_then(|file| job.mapped.hold_again(pid, &file, &hash, watcher))
                .is_none()
            {
                let why = Reason::MappedFileWritten;
                job.inbox.order(Order::FileChanges { pid, why });
            }
            if deputy(pid).is_none() {
                // It was killed meanwhile.
                job.mapped.release_of(pid);
            }
        }
        Op::Unmap { pid, device, inode } => {
            let file = MappedInode { device, inode };
            if deputy(pid).is_some_and(|deputy| !deputy.recovery().postpones_unmap(file)) {
                job.mapped.unmap(pid, file);
            }
        }
        Op::Map { .. } => {}
        Op::Deputy { pid, call } => {
            let opened = match call {
                DeputyCall::Open { id, .. } => file(id),
                _ => None,
            };
            if let Some(deputy) = deputy(pid) {
                let queue = |call| deputy.replay().push(call, opened);
                deputy
                    .recovery()
                    .defer(deputy.subject(), call, queue)
                    .transpose()?;
            }
        }
        Op::Barrier => super::barrier::wait(job, host),
        Op::Observed { pid, report } => {
            let all = lock(&host.observations).resolve(report);
            if let Some(deputy) = deputy(pid) {
                deputy.recovery().note_reported(all);
            }
        }
        Op::Used { program, paths } => job.history.record(program, paths),
    }
    Ok(())
}

/// Sends content. A recall for a change during the read is in the same batch.
fn read(job: &Job, host: &Host, (id, file): (DelegationId, &File), offset: u64, bytes: u64) {
    let mut data = vec![0; bytes as usize];
    let read = file.read_exact_at(&mut data, offset);
    let end = offset.saturating_add(bytes);
    if (DATA_MAX + 1..=KEPT_MAX).contains(&end)
        && let Ok(meta) = file.metadata()
        && meta.len() == end
    {
        job.digests.note_sent(&meta);
    }
    job.delegations.grant(host, |server| match read {
        Ok(()) => server.push(host.number, Update::Data { id, offset, data }),
        // The guest's own read meets the error, or the new end.
        Err(_) => server.recall(id),
    });
}

/// Makes a write of a guest. After an error a [later call](crate::process::write_errors) fails, as on NFS.
fn write(job: &Job, deputy: &Deputy, fd: i32, offset: Option<u64>, data: &[u8]) {
    let Some(file) = file_of(job, deputy, fd) else {
        return;
    };
    // Credit ends behind the last write in the log, unless the process is killed first.
    if !job.delegations.reservations.has((deputy.pid, fd)) {
        if data.len() <= pipes::PIPE_BYTES_MAX as usize
            && pipes::is_pipe(&file)
            && let Err(error) = pipes::write(&file, data)
        {
            fail(job, deputy, fd, &error);
        }
        return;
    }
    let mut done = 0;
    while done < data.len() {
        let fault = point("write-back").and_then(|()| point_after_first("later-write-back"));
        let written = fault.and_then(|()| match offset {
            Some(offset) => file.write_at(&data[done..], offset.saturating_add(done as u64)),
            None => (&file).write(&data[done..]),
        });
        match written {
            Ok(bytes @ 1..) => done += bytes,
            Err(error) if lacks_room(error.raw_os_error()) && job.delegations.make_room() => {}
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return fail(job, deputy, fd, &error),
            Ok(0) => return fail(job, deputy, fd, &io::ErrorKind::WriteZero.into()),
        }
    }
}

/// Returns the open file that a logged operation changes. Without it the operation has failed.
fn file_of(job: &Job, deputy: &Deputy, fd: i32) -> Option<File> {
    let file = pidfd::getfd(deputy.pidfd.as_fd(), fd).map(File::from);
    file.inspect_err(|error| {
        // The process has been killed.
        if !matches!(error.raw_os_error(), Some(libc::ESRCH | libc::EBADF)) {
            fail(job, deputy, fd, error);
        }
    })
    .ok()
}

/// Whether a call has failed for lack of disk space.
pub(crate) fn lacks_room(errno: Option<i32>) -> bool {
    matches!(errno, Some(libc::ENOSPC | libc::EDQUOT))
}

fn fail(job: &Job, deputy: &Deputy, fd: i32, error: &io::Error) {
    job.delegations.revoke_credit();
    let errno = error.raw_os_error().unwrap_or(libc::EIO);
    let (pid, file) = (deputy.pid, pidfd::getfd(deputy.pidfd.as_fd(), fd));
    if job.write_errors.add(pid, file.ok().map(File::from), errno) {
        let name = std::fs::read_link(format!("/proc/{pid}/fd/{fd}")).unwrap_or_default();
        let text = format!(
            "process {pid} could not write {}: {error}; its write has returned already, so the file is incomplete. \
             With --no-write-behind the write itself fails",
            name.display()
        );
        user_message::write(pid, &text);
    }
}
