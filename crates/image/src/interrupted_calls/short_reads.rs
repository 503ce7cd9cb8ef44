//! Reads of generated devices such as /dev/urandom, which can return short when interrupted.

use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt};

use syscalls::interruption::{Interruption, Partial};

use crate::interrupted_calls::iovec::{Vectors, WRITE_BYTES_MAX};
use crate::interrupted_calls::memory_of;

/// Major number of the memory devices, and minor numbers of zero, full, random and urandom; see
/// null(4), full(4), random(4).
const MAJOR: u64 = 1;
const MINORS: [u64; 4] = [5, 7, 8, 9];

/// Whether call `nr` of thread `tid` has returned short only because the tracer stopped it.
pub fn was_cut(tid: i32, nr: i64, args: &[u64; 6], result: i64) -> bool {
    let Ok(nr) = u32::try_from(nr) else {
        return false;
    };
    let wanted = match Interruption::of(nr).partial {
        _ if result <= 0 => 0,
        Some(Partial::DeviceBuffer) => args[2].min(WRITE_BYTES_MAX),
        Some(Partial::DeviceVectors) => {
            Vectors::of(nr, args, &memory_of(tid)).map_or(0, |pieces| pieces.bytes())
        }
        _ => 0,
    };
    (result as u64) < wanted && is_generated_device(tid, args[0])
}

fn is_generated_device(tid: i32, fd: u64) -> bool {
    let Ok(file) = fs::metadata(format!("/proc/{tid}/fd/{}", fd as i32)) else {
        return false;
    };
    let (major, minor) = (libc::major(file.rdev()), libc::minor(file.rdev()));
    let is_meant = u64::from(major) == MAJOR && MINORS.contains(&u64::from(minor));
    file.file_type().is_char_device() && is_meant
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::os::fd::AsRawFd;

    use super::*;

    #[test]
    fn only_reads_of_such_devices_that_came_back_short() {
        let tid = std::process::id() as i32;
        let of = |path: &str, nr, wanted: u64, result| {
            let file = File::open(path).unwrap();
            let fd = file.as_raw_fd() as u64;
            was_cut(tid, nr, &[fd, wanted, wanted, 0, 0, 0], result)
        };
        for device in ["/dev/zero", "/dev/full", "/dev/urandom"] {
            assert!(of(device, libc::SYS_read, 100, 50), "{device}");
            assert!(of(device, libc::SYS_pread64, 100, 50), "{device}");
            for result in [100, 0, -libc::EINTR as i64] {
                assert!(
                    !of(device, libc::SYS_read, 100, result),
                    "{device} {result}"
                );
            }
            assert!(!of(device, libc::SYS_write, 100, 50), "{device}");
        }
        assert!(!of("/dev/null", libc::SYS_read, 100, 50));
        assert!(!of("/proc/self/stat", libc::SYS_read, 100, 50));
        assert!(!was_cut(tid, libc::SYS_read, &[9999, 0, 100, 0, 0, 0], 50));
    }
}
