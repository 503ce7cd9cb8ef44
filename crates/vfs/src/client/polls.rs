//! Polls that do not wait, of descriptors that are [idle](Kind::Idle). The runtimes of some languages make one every few milliseconds.

use super::fd_table::FdTable;
use super::{Answer, Shared};
use crate::messages::{Ask, Kind, Opened};

impl FdTable {
    /// Answers a poll of `fds` with nothing but `output`, if none of them is ready. `by_epoll`: they must be epoll sets.
    pub(super) fn poll(
        &mut self,
        shared: &Shared,
        fds: &[i32],
        by_epoll: bool,
        output: &[u8],
    ) -> Result<Answer, Ask> {
        if self.deferred.is_unconfirmed() {
            return Err(Ask::default());
        }
        let is_idle = |fd: i32| {
            let inode = self
                .description(fd)
                .and_then(|of| shared.dentries.inode(of.idle?));
            inode.is_some_and(
                |inode| matches!(inode.kind, Kind::Idle { is_epoll } if is_epoll || !by_epoll),
            )
        };
        if let Some(&fd) = fds.iter().find(|fd| !is_idle(**fd)) {
            let mut ask = self.miss(fd, 0);
            ask.file.iter_mut().for_each(|file| file.only_idle = true);
            return Err(ask);
        }
        for fd in fds {
            // A delegation that has paid is asked for again soon after its recall.
            self.meet(*fd).misses = self.meet(*fd).misses.saturating_sub(1);
        }
        Ok(Answer::Output(0, output.to_vec()))
    }

    /// Answers epoll_ctl(2) about a regular file or a directory, which only FUSE lets anybody poll.
    pub(super) fn watch(&mut self, shared: &Shared, epoll: i32, fd: i32) -> Result<Answer, Ask> {
        let is_local = self.file(fd).is_some_and(|file| {
            let is_watched = |id| shared.dentries.validity(id).is_none();
            file.kind == Opened::File
                && (file.credit.is_some() || file.inode.is_some_and(is_watched))
        });
        match is_local && self.description(epoll).is_some_and(|of| of.is_epoll) {
            true => Ok(Answer::Value(-i64::from(libc::EPERM))),
            false => Err(Ask::default()),
        }
    }
}
