//! Whether programs are waiting for their files to reach a host, and how far that has come.

use std::fs::File;
use std::sync::Mutex;
use std::time::{Duration, Instant, SystemTime};

use protocol::messages::file_parts::PART_BYTES_MAX;
use sys::thread::lock;

/// Time within which a host asks for the next part of a file, and for the next file.
const NEXT_PART_WITHIN: Duration = Duration::from_secs(2);
const NEXT_FILE_WITHIN: Duration = Duration::from_millis(100);

pub(crate) struct Copies {
    present: Mutex<Option<Series>>,
    job_began: SystemTime,
}

impl Default for Copies {
    fn default() -> Copies {
        Copies {
            present: Mutex::default(),
            job_began: SystemTime::now(),
        }
    }
}

/// Copies that follow each other without a pause.
struct Series {
    began: Instant,
    bytes: u64,
    /// Those of files that the job has made. Another run would make and copy them again.
    output_bytes: u64,
    /// When it is over, unless a host asks for more or is awaited.
    ends: Instant,
    awaited: usize,
}

impl Copies {
    fn extend(&self, by: Duration, change: impl FnOnce(&mut Series)) {
        let (mut present, now) = (lock(&self.present), Instant::now());
        present.take_if(|series| series.is_over());
        let series = present.get_or_insert(Series {
            began: now,
            bytes: 0,
            output_bytes: 0,
            ends: now,
            awaited: 0,
        });
        series.ends = now + by;
        change(series);
    }

    /// A host has asked for so many `bytes` of a `file`.
    pub(crate) fn add_part(&self, file: &File, bytes: u32) {
        let written = file.metadata().and_then(|meta| meta.modified());
        let is_output = written.is_ok_and(|at| at > self.job_began);
        let next = if bytes == PART_BYTES_MAX {
            NEXT_PART_WITHIN
        } else {
            NEXT_FILE_WITHIN
        };
        self.extend(next, |series| {
            series.bytes += u64::from(bytes);
            series.output_bytes += if is_output { u64::from(bytes) } else { 0 };
        });
    }

    /// Whether files have been copied for `longer` than this, and the next run will find most of them in the hosts' caches.
    pub(crate) fn fill_caches(&self, longer: Duration) -> bool {
        lock(&self.present).as_ref().is_some_and(|series| {
            series.bytes > 2 * series.output_bytes
                && !series.is_over()
                && series.began.elapsed() > longer
        })
    }

    /// Calls `wait`, which returns when a host has its files.
    pub(crate) fn during(&self, wait: impl FnOnce()) {
        self.extend(Duration::ZERO, |series| series.awaited += 1);
        wait();
        self.extend(NEXT_FILE_WITHIN, |series| series.awaited -= 1);
    }

    /// Returns for how long files have been copied, and how many bytes; `None`: none are now.
    pub(crate) fn progress(&self) -> Option<(Duration, u64)> {
        let present = lock(&self.present);
        present
            .as_ref()
            .filter(|series| series.bytes > 0 && !series.is_over())
            .map(|series| (series.began.elapsed(), series.bytes))
    }
}

impl Series {
    fn is_over(&self) -> bool {
        self.awaited == 0 && self.ends < Instant::now()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_of_the_jobs_own_outputs_make_no_first_run() {
        for (written, expected) in [
            (SystemTime::UNIX_EPOCH, true),
            (SystemTime::now() + Duration::from_secs(999), false),
        ] {
            let (copies, file) = (Copies::default(), tempfile::tempfile().unwrap());
            file.set_modified(written).unwrap();
            copies.during(|| {
                copies.add_part(&file, 1);
                assert_eq!(copies.fill_caches(Duration::ZERO), expected);
            });
        }
    }
}
