//! Which descriptors can be delegated as [idle](vfs::messages::Kind::Idle): those that only a call of some process makes ready.
//! A timer does that by itself, and a program that spins on a socket wants its data sooner than a recall would come.

use std::fs;
use std::os::fd::{AsFd, OwnedFd};

use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags};
use sys::pidfd;
use sys::proc_text::fdinfo::FdInfo;

use crate::process::deputy::Deputy;

/// Most descriptors in an epoll set.
const MEMBERS_MAX: usize = 16;

/// An epoll set that is ready whenever a descriptor of a guest is. Unlike a duplicate it keeps no pipe open.
pub(crate) struct Readiness {
    pub(super) set: OwnedFd,
    /// It is the guest's own.
    pub(super) is_epoll: bool,
}

impl Readiness {
    fn for_events(file: impl AsFd, events: EpollFlags) -> Option<Readiness> {
        let set = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC).ok()?;
        set.add(file, EpollEvent::new(events, 0)).ok()?;
        Some(Readiness {
            set: set.0,
            is_epoll: false,
        })
    }

    /// It is ready when the pipe that `writer` writes has no reader.
    pub(crate) fn of_broken_pipe(writer: impl AsFd) -> Option<Readiness> {
        Readiness::for_events(writer, EpollFlags::EPOLLERR)
    }

    pub(crate) fn of(deputy: &Deputy, fd: i32) -> Option<Readiness> {
        let pid = deputy.pid;
        let name = |fd: i32| {
            let link = fs::read_link(format!("/proc/{pid}/fd/{fd}")).ok()?;
            link.into_os_string().into_string().ok()
        };
        let is_passive = |fd| {
            name(fd).is_some_and(|name| name.starts_with("pipe:") || name == "anon_inode:[eventfd]")
        };
        let theirs = || pidfd::getfd(deputy.pidfd.as_fd(), fd).ok();
        if is_passive(fd) {
            return Readiness::for_events(theirs()?, EpollFlags::EPOLLIN);
        }
        (name(fd)? == "anon_inode:[eventpoll]").then_some(())?;
        let members = FdInfo::of(pid, fd).ok()?.interests()?;
        (members.len() <= MEMBERS_MAX && members.iter().all(|member| is_passive(member.fd)))
            .then_some(())?;
        Some(Readiness {
            set: theirs()?,
            is_epoll: true,
        })
    }
}
