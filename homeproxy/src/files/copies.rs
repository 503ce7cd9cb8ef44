//! Whether programs are waiting for their files to reach a host, and how far that has come.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use protocol::messages::file_parts::PART_BYTES_MAX;
use sys::thread::lock;

/// Time within which a host asks for the next part of a file, and for the next file.
const NEXT_PART_WITHIN: Duration = Duration::from_secs(2);
const NEXT_FILE_WITHIN: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(crate) struct Copies(Mutex<Option<Series>>);

/// Copies that follow each other without a pause.
struct Series {
    began: Instant,
    bytes: u64,
    /// When it is over, unless a host asks for more or is awaited.
    ends: Instant,
    awaited: usize,
}

impl Copies {
    fn extend(&self, by: Duration, change: impl FnOnce(&mut Series)) {
        let (mut present, now) = (lock(&self.0), Instant::now());
        present.take_if(|series| series.is_over());
        let series = present.get_or_insert(Series {
            began: now,
            bytes: 0,
            ends: now,
            awaited: 0,
        });
        series.ends = now + by;
        change(series);
    }

    /// A host has asked for a part of so many `bytes`.
    pub(crate) fn add_part(&self, bytes: u32) {
        let next = if bytes == PART_BYTES_MAX {
            NEXT_PART_WITHIN
        } else {
            NEXT_FILE_WITHIN
        };
        self.extend(next, |series| series.bytes += u64::from(bytes));
    }

    /// Calls `wait`, which returns when a host has its files.
    pub(crate) fn during(&self, wait: impl FnOnce()) {
        self.extend(Duration::ZERO, |series| series.awaited += 1);
        wait();
        self.extend(NEXT_FILE_WITHIN, |series| series.awaited -= 1);
    }

    /// Returns for how long files have been copied, and how many bytes; `None`: none are now.
    pub(crate) fn progress(&self) -> Option<(Duration, u64)> {
        let present = lock(&self.0);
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
