//! Answers calls about a [small file](crate::files::small_files) by what home has said with its last answer.

use sys::thread::lock;
use syscalls::path_looks;
use syscalls::read_only::TCGETS;
use syscalls::row::Row;

use crate::forwarding::client::Link;
use crate::forwarding::remote_call::Worker;
use crate::guest::Thread;

impl Worker {
    /// Returns the result of a call; `None`: home has to make it.
    pub(super) fn answer_small_file(
        &mut self,
        thread: &Thread,
        row: &Row,
        args: &[u64; 6],
    ) -> Option<i64> {
        let (nr, fd) = (i64::from(row.nr), args[0] as i32);
        match nr {
            libc::SYS_read | libc::SYS_lseek | libc::SYS_close | libc::SYS_fcntl => {
                self.change_small_file(thread, row, args)
            }
            libc::SYS_ioctl if args[1] as u32 == TCGETS => {
                let (mut link, step) = (lock(&thread.link), thread.process.step());
                link.as_mut()?.opened.position(fd, step)?;
                Some(-i64::from(libc::ENOTTY))
            }
            libc::SYS_fstat | libc::SYS_newfstatat => {
                let (mut link, step) = (lock(&thread.link), thread.process.step());
                let (opened, memory) = (&mut link.as_mut()?.opened, thread.memory());
                opened.position(fd, step)?;
                opened.status(
                    fd,
                    step,
                    &memory,
                    path_looks::status_place(row, args, &memory)?,
                )
            }
            _ => None,
        }
    }

    /// Answers a call that may change the descriptor. Home is told later.
    fn change_small_file(&mut self, thread: &Thread, row: &Row, args: &[u64; 6]) -> Option<i64> {
        let (turn, fd) = (self.supervisor.hold_turn(thread), args[0] as i32);
        let step = thread.process.step();
        let mut link = lock(&thread.link);
        let Link {
            opened,
            foretold,
            reader,
            ..
        } = link.as_mut()?;
        let inode = opened.inode(fd);
        let result = match i64::from(row.nr) {
            libc::SYS_lseek => {
                let is_own = turn.is_some() && thread.process.ahead.is_private(fd);
                let known = lock(&thread.state).descriptors.seek(args);
                match known.filter(|_| is_own) {
                    Some((from, to)) if from == to as u64 => return Some(to.into()),
                    Some((_, to)) => {
                        reader.begins_anew(fd);
                        opened.seek(fd, to)
                    }
                    None if (args[1], args[2] as i32) == (0, libc::SEEK_CUR) => {
                        return opened.position(fd, step);
                    }
                    None => return None,
                }
            }
            _ if turn.is_none() => return None,
            libc::SYS_read => opened.read(step, &thread.memory(), args)?,
            libc::SYS_fcntl => opened
                .flag(step, args)
                .inspect(|_| foretold.forget_descriptor(fd, inode))?,
            _ => {
                opened.takes(fd).then_some(())?;
                let files = (&self.supervisor.home, &*self.supervisor.streams);
                self.effects.begin(files, thread, row, args);
                opened.close(fd);
                foretold.forget_descriptor(fd, inode);
                0
            }
        };
        self.supervisor.streams.owes(&opened.debt);
        Some(result)
    }
}
