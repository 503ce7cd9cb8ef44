//! Page faults that another process serves: `userfaultfd(2)`, `ioctl_userfaultfd(2)`.
#![allow(unsafe_code, reason = "raw userfaultfd system calls")]

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd};
use std::sync::OnceLock;

/// Device that makes descriptors which also serve faults within the kernel, for every user who may
/// open it. Linux 6.1.
pub const DEVICE: &str = "/dev/userfaultfd";
/// `ioctl` on [`DEVICE`]: a new descriptor for the caller's own memory.
pub const IOC_NEW: u64 = 0xaa00;

const UFFD_API: u64 = 0xaa;
const UFFDIO_API: libc::Ioctl = 0xc018_aa3f_u32 as libc::Ioctl;
const UFFDIO_REGISTER: libc::Ioctl = 0xc020_aa00_u32 as libc::Ioctl;
const UFFDIO_WAKE: libc::Ioctl = 0x8010_aa02_u32 as libc::Ioctl;
const UFFDIO_COPY: libc::Ioctl = 0xc028_aa03_u32 as libc::Ioctl;
const UFFDIO_ZEROPAGE: libc::Ioctl = 0xc020_aa04_u32 as libc::Ioctl;
const UFFDIO_WRITEPROTECT: libc::Ioctl = 0xc018_aa06_u32 as libc::Ioctl;
const FEATURE_WP_SHARED: u64 = 1 << 12;
const REGISTER_MODE_MISSING: u64 = 1;

const FEATURE_EVENT_FORK: u64 = 1 << 1;
const FEATURE_EVENT_REMAP: u64 = 1 << 2;
const FEATURE_EVENT_REMOVE: u64 = 1 << 3;
const FEATURE_EVENT_UNMAP: u64 = 1 << 6;

const REGISTER_MODE_WP: u64 = 2;
const FEATURE_WP_UNPOPULATED: u64 = 1 << 13;
const FEATURE_WP_ASYNC: u64 = 1 << 15;

const MESSAGE_BYTES: usize = 32;

/// Events of memory whose pages may be missing.
#[derive(Debug)]
pub enum Event {
    /// A thread waits for this page.
    Fault {
        /// Address that it touched.
        address: u64,
        /// Whether it is about to write there.
        writes: bool,
    },
    /// The process has forked: the child's memory, with the same pages missing.
    Fork(Userfault),
    /// A range has moved, mremap(2).
    Remap {
        /// From here.
        from: u64,
        /// To here.
        to: u64,
        /// Bytes.
        length: u64,
    },
    /// The content of a range is given up, madvise(2), or the range itself,
    /// munmap(2): what is touched there is new.
    Remove {
        /// First byte.
        start: u64,
        /// After the last one.
        end: u64,
    },
}

/// The memory of one process, as far as it was registered. When the last
/// descriptor for it is closed, pages that are still missing are zeros.
#[derive(Debug)]
pub struct Userfault {
    fd: OwnedFd,
}

/// Opens [`DEVICE`], if the kernel has it and this user may.
pub fn device() -> io::Result<File> {
    File::options().read(true).write(true).open(DEVICE)
}

/// Whether this process may receive fork events: that needs CAP_SYS_PTRACE.
pub fn tells_forks(device: &File) -> bool {
    let flags = libc::O_CLOEXEC | libc::O_NONBLOCK;
    // SAFETY: no pointers are passed.
    let fd = unsafe { libc::ioctl(device.as_raw_fd(), IOC_NEW as libc::Ioctl, flags) };
    let Ok(fd) = crate::check(fd) else {
        return false;
    };
    // SAFETY: the kernel has just given us this descriptor.
    let fd = unsafe { OwnedFd::from_raw_fd(fd as i32) };
    Userfault::enable(fd, true).is_ok()
}

impl Userfault {
    /// Takes a descriptor that the process has made for itself, not blocking, and negotiates the
    /// events with the kernel. `with_forks` needs CAP_SYS_PTRACE.
    ///
    /// # Errors
    /// `EPERM`, `EINVAL`: the kernel lacks part of it.
    pub fn enable(fd: OwnedFd, with_forks: bool) -> io::Result<Userfault> {
        let mut features = FEATURE_EVENT_REMAP | FEATURE_EVENT_REMOVE | FEATURE_EVENT_UNMAP;
        if with_forks {
            features |= FEATURE_EVENT_FORK;
        }
        // struct uffdio_api: api, features, ioctls.
        let mut api = [UFFD_API, features, 0u64];
        let userfault = Userfault { fd };
        userfault.ioctl(UFFDIO_API, &mut api)?;
        Ok(userfault)
    }

    /// Takes a descriptor that the process has made for itself with [`WRITE_WATCH_FLAGS`], for its shared
    /// memory. It reports faults only. Linux 5.19.
    ///
    /// # Errors
    /// `EINVAL`: the kernel cannot protect shared memory.
    pub fn enable_shared(fd: OwnedFd) -> io::Result<Userfault> {
        let userfault = Userfault { fd };
        userfault.ioctl(UFFDIO_API, &mut [UFFD_API, FEATURE_WP_SHARED, 0])?;
        Ok(userfault)
    }

    /// Reports faults on holes and on protected pages of this range from now on; it must be a shared mapping
    /// of a file in memory that is open for writing.
    pub fn register_shared(&self, start: u64, bytes: u64) -> io::Result<()> {
        let mode = REGISTER_MODE_MISSING | REGISTER_MODE_WP;
        self.ioctl(UFFDIO_REGISTER, &mut [start, bytes, mode, 0])
    }

    /// Protects a range against writes, or ends that and wakes the threads that wait to write.
    ///
    /// # Errors
    /// `ENOENT`: the range is not registered, or, before Linux 6.4, not within one mapping. `ESRCH`: the
    /// process has gone.
    pub fn protect(&self, start: u64, bytes: u64, is_protected: bool) -> io::Result<()> {
        self.ioctl(
            UFFDIO_WRITEPROTECT,
            &mut [start, bytes, u64::from(is_protected)],
        )
    }

    /// Another descriptor for the same memory.
    pub fn try_clone(&self) -> io::Result<Userfault> {
        let fd = self.fd.try_clone()?;
        Ok(Userfault { fd })
    }

    /// Reports faults on missing pages of this range from now on; it must be private anonymous
    /// memory.
    pub fn register(&self, start: u64, bytes: u64) -> io::Result<()> {
        // struct uffdio_register: range, mode, ioctls.
        self.ioctl(
            UFFDIO_REGISTER,
            &mut [start, bytes, REGISTER_MODE_MISSING, 0],
        )
    }

    /// Puts whole pages in place and wakes the threads that wait for them. Returns the number of
    /// bytes put there; fewer than given if a page was present already.
    ///
    /// # Errors
    /// `EEXIST`: the first page is present. `EAGAIN`: the memory is being changed; read the event
    /// first. `ENOENT`: the pages do not lie within one registered mapping. `ESRCH`: the process
    /// has gone.
    pub fn copy(&self, at: u64, pages: &[u8]) -> io::Result<usize> {
        let source = pages.as_ptr() as u64;
        // struct uffdio_copy: dst, src, len, mode, copy.
        let mut copy = [at, source, pages.len() as u64, 0, 0];
        let result = self.ioctl(UFFDIO_COPY, &mut copy);
        installed(result, copy[4])
    }

    /// As [`Userfault::copy`], with zeros.
    pub fn zero(&self, at: u64, bytes: u64) -> io::Result<usize> {
        // struct uffdio_zeropage: range, mode, zeropage.
        let mut zero = [at, bytes, 0, 0];
        let result = self.ioctl(UFFDIO_ZEROPAGE, &mut zero);
        installed(result, zero[3])
    }

    /// Wakes threads that wait for pages of this range: they fault again.
    pub fn wake(&self, start: u64, bytes: u64) -> io::Result<()> {
        self.ioctl(UFFDIO_WAKE, &mut [start, bytes])
    }

    /// The next event, if there is one.
    ///
    /// # Errors
    /// The descriptor cannot be read: its process has gone.
    pub fn event(&self) -> io::Result<Option<Event>> {
        let mut words = [0u64; MESSAGE_BYTES / 8];
        // SAFETY: `words` is a live local of `MESSAGE_BYTES`.
        let n = unsafe {
            libc::read(
                self.fd.as_raw_fd(),
                words.as_mut_ptr().cast(),
                MESSAGE_BYTES,
            )
        };
        match crate::check(n as i64) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(None),
            Err(error) => return Err(error),
            Ok(n) if n as usize != MESSAGE_BYTES => {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            Ok(_) => {}
        }
        let [head, first, second, third] = words;
        Ok(Some(match head as u8 {
            // Flags, then the address.
            0x12 => Event::Fault {
                address: second,
                writes: first & 1 != 0,
            },
            0x13 => {
                // SAFETY: the kernel has just given us this descriptor.
                let fd = unsafe { OwnedFd::from_raw_fd(first as u32 as i32) };
                Event::Fork(Userfault { fd })
            }
            0x14 => Event::Remap {
                from: first,
                to: second,
                length: third,
            },
            0x15 | 0x16 => Event::Remove {
                start: first,
                end: second,
            },
            other => {
                return Err(io::Error::other(format!("event {other:#x} is not known")));
            }
        }))
    }

    fn ioctl(&self, request: libc::Ioctl, words: &mut [u64]) -> io::Result<()> {
        // SAFETY: `words` is live and as long as the structure of `request`,
        // which its callers see to. What it names of our memory lives as long.
        let ret = unsafe { libc::ioctl(self.fd.as_raw_fd(), request, words.as_mut_ptr()) };
        crate::check(ret).map(drop)
    }
}

impl AsFd for Userfault {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}

/// Flags of userfaultfd(2) for a [`WriteWatch`]: a descriptor that serves no fault within the
/// kernel needs no privilege.
pub const WRITE_WATCH_FLAGS: u64 = (libc::O_CLOEXEC | libc::O_NONBLOCK) as u64 | 1;

/// Remembers which pages of a process are written, for [`page_map::watched`](crate::page_map::watched), without
/// stopping it for that: Linux 6.7. It ends when its last descriptor is closed.
#[derive(Debug)]
pub struct WriteWatch {
    userfault: Userfault,
}

impl WriteWatch {
    /// Takes a descriptor that the process has made for itself, with [`WRITE_WATCH_FLAGS`].
    ///
    /// # Errors
    /// `EINVAL`: the kernel cannot.
    pub fn enable(fd: OwnedFd) -> io::Result<WriteWatch> {
        let userfault = Userfault { fd };
        let features = FEATURE_WP_ASYNC | FEATURE_WP_UNPOPULATED;
        userfault.ioctl(UFFDIO_API, &mut [UFFD_API, features, 0])?;
        Ok(WriteWatch { userfault })
    }

    /// Records writes to this range from now on.
    ///
    /// # Errors
    /// `EBUSY`: the program watches it itself. `EINVAL`: it is not all mapped.
    pub fn register(&self, start: u64, bytes: u64) -> io::Result<()> {
        let mut words = [start, bytes, REGISTER_MODE_WP, 0];
        self.userfault.ioctl(UFFDIO_REGISTER, &mut words)
    }

    /// Has all pages of this registered range count as written.
    ///
    /// # Errors
    /// As [`Userfault::protect`].
    pub fn unprotect(&self, start: u64, bytes: u64) -> io::Result<()> {
        self.userfault.protect(start, bytes, false)
    }
}

/// Whether this kernel has [`WriteWatch`]es and lets us make one.
pub fn watches_writes() -> bool {
    static CAN: OnceLock<bool> = OnceLock::new();
    *CAN.get_or_init(|| own_write_watch().is_ok() && crate::page_map::known() != 0)
}

/// Whether [`Userfault::enable_shared`] works on this node.
pub fn protects_shared_memory() -> bool {
    own_descriptor().and_then(Userfault::enable_shared).is_ok()
}

/// Of our own memory.
fn own_write_watch() -> io::Result<WriteWatch> {
    WriteWatch::enable(own_descriptor()?)
}

fn own_descriptor() -> io::Result<OwnedFd> {
    // SAFETY: no pointers are passed.
    let fd = unsafe { libc::syscall(libc::SYS_userfaultfd, WRITE_WATCH_FLAGS) };
    let fd = crate::check(fd)?;
    // SAFETY: the kernel has just given us this descriptor.
    Ok(unsafe { OwnedFd::from_raw_fd(fd as i32) })
}

/// The kernel's count, which is minus an errno if nothing was done.
fn installed(result: io::Result<()>, count: u64) -> io::Result<usize> {
    match (result, count as i64) {
        (Ok(()), count) => Ok(count.max(0) as usize),
        (Err(_), count) if count > 0 => Ok(count as usize),
        (Err(error), _) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::page_map::{self, Writes};

    #[test]
    fn written_pages_are_remembered() {
        if !watches_writes() {
            eprintln!("NOT RUN: this kernel does not tell what was written");
            return;
        }
        let watch = own_write_watch().unwrap();
        let page = 4096;
        let mut map = memmap2::MmapOptions::new()
            .len(64 * page)
            .map_anon()
            .unwrap();
        let start = map.as_ptr() as u64;
        map[0] = 1;
        map[9 * page] = 1;
        watch.register(start, 32 * page as u64).unwrap();
        let own = File::open("/proc/self/pagemap").unwrap();
        let told = |writes| {
            let mut pages = Vec::new();
            let mut tell = |region: page_map::Region| {
                pages.extend((region.start..region.end).step_by(page));
            };
            let end = start + 64 * page as u64;
            page_map::watched(own.as_fd(), start, end, writes, &mut tell).unwrap();
            let pages = pages.into_iter().map(|at| (at - start) / page as u64);
            pages.filter(|index| *index < 32).collect::<Vec<_>>()
        };
        assert_eq!(told(Writes::ToldOnce), [0, 9]);
        assert_eq!(told(Writes::ToldOnce), [0u64; 0]);
        map[9 * page + 7] = 2;
        map[20 * page] = 1;
        assert_eq!(map[0], 1);
        assert_eq!(told(Writes::Since), [9, 20]);
        assert_eq!(told(Writes::None), [0]);
        assert_eq!(told(Writes::ToldOnce), [9, 20]);
        assert_eq!(told(Writes::Since), [0u64; 0]);
        assert_eq!(told(Writes::None), [0, 9, 20]);
        // Memory that is not watched never counts as not written.
        map[40 * page] = 1;
        let (from, to) = (start + 40 * page as u64, start + 41 * page as u64);
        for (writes, expected) in [(Writes::ToldOnce, 0), (Writes::Since, 1), (Writes::None, 0)] {
            let mut others = 0;
            page_map::watched(own.as_fd(), from, to, writes, &mut |_| others += 1).unwrap();
            assert_eq!(others, expected, "{writes:?}");
        }
    }

    #[test]
    fn pages_written_in_shared_memory_are_reported_whatever_happens_to_them() {
        if !watches_writes() {
            eprintln!("NOT RUN: this kernel does not tell what was written");
            return;
        }
        let page = 4096;
        let file = crate::memfd::create(c"shared").unwrap();
        file.set_len(1024 * page as u64).unwrap();
        // SAFETY: nothing else uses the file.
        let mut map = unsafe { memmap2::MmapMut::map_mut(&file) }.unwrap();
        let (start, bytes) = (map.as_ptr() as u64, map.len() as u64);
        let own = File::open("/proc/self/pagemap").unwrap();
        let written = || {
            let mut pages = Vec::new();
            let mut tell = |region: page_map::Region| {
                let pages_of = (region.start..region.end).step_by(page);
                pages.extend(pages_of.map(|at| (at - start) / page as u64));
            };
            page_map::take_written(own.as_fd(), start, start + bytes, &mut tell).map(|()| pages)
        };
        let refused = written().unwrap_err();
        assert_eq!(refused.raw_os_error(), Some(libc::EPERM));
        map[3 * page] = 1;
        let watch = own_write_watch().unwrap();
        watch.register(start, bytes).unwrap();
        assert!(written().unwrap().contains(&3));
        assert_eq!(written().unwrap(), [0u64; 0]);
        // Page 7 is not there yet, and page 8 is only read.
        map[3 * page] = 2;
        map[7 * page] = 1;
        assert_eq!(map[8 * page], 0);
        assert_eq!(written().unwrap(), [3, 7]);
        // A write by a system call, and a page that is unmapped after it was written.
        let zeros = File::open("/dev/zero").unwrap();
        let part = &mut map[900 * page..901 * page];
        std::io::Read::read_exact(&mut { zeros }, part).unwrap();
        map[20 * page] = 1;
        // SAFETY: the contents stay in the file.
        let ret = unsafe {
            libc::madvise(
                map.as_mut_ptr().wrapping_add(20 * page).cast(),
                page,
                libc::MADV_DONTNEED,
            )
        };
        assert_eq!((ret, map[20 * page]), (0, 1));
        assert_eq!(written().unwrap(), [20, 900]);
        assert_eq!(written().unwrap(), [0u64; 0]);
        drop(watch);
        assert!(written().is_err());
    }

    #[test]
    fn a_missing_page_is_told_of_and_filled() {
        let Ok(device) = device() else {
            // Only root may, as a rule.
            assert_ne!(crate::process::ids().uid, 0);
            eprintln!("NOT RUN: /dev/userfaultfd needs root");
            return;
        };
        // SAFETY: no pointers are passed.
        let fd = unsafe {
            libc::ioctl(
                device.as_raw_fd(),
                IOC_NEW as libc::Ioctl,
                libc::O_CLOEXEC | libc::O_NONBLOCK,
            )
        };
        let fd = crate::check(fd).unwrap();
        // SAFETY: the kernel has just given us this descriptor.
        let fd = unsafe { OwnedFd::from_raw_fd(fd as i32) };
        let userfault = Userfault::enable(fd, false).unwrap();
        let bytes = 4 * 4096;
        let mut map = memmap2::MmapOptions::new().len(bytes).map_anon().unwrap();
        let start = map.as_mut_ptr() as u64;
        userfault.register(start, bytes as u64).unwrap();
        assert_eq!(userfault.copy(start + 4096, &[7; 4096]).unwrap(), 4096);
        let there = userfault.copy(start + 4096, &[8; 4096]).unwrap_err();
        assert_eq!(there.raw_os_error(), Some(libc::EEXIST));
        assert_eq!(userfault.copy(start, &[9; 3 * 4096]).unwrap(), 4096);
        assert_eq!(userfault.zero(start + 2 * 4096, 4096).unwrap(), 4096);
        assert!(userfault.event().unwrap().is_none());
        let toucher = std::thread::spawn(move || (map[3 * 4096 + 5], map));
        let address = loop {
            match userfault.event().unwrap() {
                Some(Event::Fault { address, .. }) => break address & !4095,
                Some(other) => panic!("{other:?}"),
                None => std::thread::yield_now(),
            }
        };
        assert_eq!(address, start + 3 * 4096);
        userfault.copy(address, &[3; 4096]).unwrap();
        let (byte, map) = toucher.join().unwrap();
        assert_eq!(byte, 3);
        // The end of the process would wait for this event to be read.
        drop(userfault);
        drop(map);
    }
}
