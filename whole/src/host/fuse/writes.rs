//! The kernel's write requests. Each goes on to [`Files::write`](crate::host::files::Files::write).

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use fuser::{OpenFlags, ReplyWrite, WriteFlags};
use replica::{NodeId, Refusal, Write};

use super::names::RUNTIME;
use super::{Server, errno};
use crate::shared::{clock, threads};

fn answer_write(reply: ReplyWrite, write: Write, result: Result<(), Refusal>) {
    match result {
        Ok(()) => reply.written(write.bytes as u32),
        Err(refusal) => reply.error(errno(refusal)),
    }
}

impl Server {
    pub(super) fn take_write(
        &self,
        (thread, id): (u32, NodeId),
        offset: u64,
        data: &[u8],
        (how, flags): (WriteFlags, OpenFlags),
        reply: ReplyWrite,
    ) {
        let is_of_mapping = how.contains(WriteFlags::FUSE_WRITE_CACHE);
        (self.files.mappings.are_used).fetch_or(is_of_mapping, SeqCst);
        let is_append = flags.0 & libc::O_APPEND != 0 && !is_of_mapping;
        let write = Write {
            offset: (!is_append).then_some(offset),
            bytes: data.len() as u64,
            is_of_mapping,
            author: self.files.actors.author(thread),
        };
        if how.contains(WriteFlags::FUSE_WRITE_KILL_SUIDGID) {
            // The write is refused for the same reason.
            let _ = self
                .files
                .call(|replica| replica.drop_privileges(id, clock::now()));
        }
        // This process writes while others wait for it, so it must not wait for home.
        let purpose = (thread != RUNTIME).then(|| self.files.purpose_of_write(id, offset, data));
        if let Some(purpose) = purpose.flatten() {
            let (files, data) = (Arc::clone(&self.files), data.to_vec());
            let write_it = move || {
                answer_write(
                    reply,
                    write,
                    files.write_pid_file((id, purpose), thread, write, &data),
                )
            };
            // Without a thread the reply is dropped, which fails the call.
            return drop(threads::spawn("pid-file", write_it));
        }
        match self.files.write(id, write, data) {
            Err(Refusal::Await(seq)) => {
                let (files, data) = (Arc::clone(&self.files), data.to_vec());
                // Without a thread the reply is dropped, which fails the call.
                let _ = threads::spawn("write", move || {
                    answer_write(reply, write, files.write_after(seq, id, write, &data))
                });
            }
            written => answer_write(reply, write, written),
        }
    }
}
