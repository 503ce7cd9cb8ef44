//! The thread that the kernel notifies when another process wants to write a file on which the job
//! has a lease.

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, mpsc};
use std::time::{Duration, Instant};

use sys::lease::{self, Watch};
use sys::thread::{SMALL_STACK_BYTES, lock};
use syscalls::wire::WireCall;

use crate::files::mapped_files::Mapped;

/// Least time in seconds after which the kernel breaks a lease by force. A guest needs that time to
/// migrate home.
const BREAK_SECONDS_MIN: u64 = 20;

/// All files of a job on which it may have leases, and the thread that watches them.
pub(crate) struct LeaseBreaks {
    mapped: Arc<Mapped>,
    /// Id of the thread, once one was needed; 0: it cannot be had.
    watcher: Mutex<Option<i32>>,
}

impl LeaseBreaks {
    pub(crate) fn new(mapped: &Arc<Mapped>) -> LeaseBreaks {
        LeaseBreaks {
            mapped: Arc::clone(mapped),
            watcher: Mutex::new(None),
        }
    }

    /// Returns the id of the thread, which the first call starts. `None`: no lease can be taken.
    pub(crate) fn watcher(&self) -> Option<i32> {
        let mut watcher = lock(&self.watcher);
        let tid = *watcher.get_or_insert_with(|| self.start().unwrap_or(0));
        (tid != 0).then_some(tid)
    }

    /// Releases all leases that may make call `request` fail, and waits for it, unless `interrupt`
    /// becomes that number. Returns whether there may have been any.
    pub(crate) fn give_way(&self, interrupt: &AtomicU64, request: u64) -> bool {
        // A check for writers holds one for a moment.
        let has_checked = lock(&self.watcher).is_some();
        let mapped = self.mapped.await_writers(interrupt, request);
        let shared = self.mapped.shared.await_openers();
        has_checked || mapped || shared
    }

    fn start(&self) -> Option<i32> {
        let seconds = std::fs::read_to_string("/proc/sys/fs/lease-break-time").ok()?;
        if seconds.trim().parse::<u64>().ok()? < BREAK_SECONDS_MIN {
            tracing::info!(
                "no lease is taken: fs.lease-break-time is below {BREAK_SECONDS_MIN} seconds"
            );
            return None;
        }
        let (started, has_started) = mpsc::channel();
        let mapped = Arc::clone(&self.mapped);
        sys::thread::spawn("lease-watch", SMALL_STACK_BYTES, move || {
            let Ok(watch) = Watch::begin() else { return };
            if started.send(lease::own_thread()).is_ok() {
                wait_for_breaks(&watch, &mapped);
            }
        })
        .ok()?;
        has_started.recv().ok()
    }
}

fn wait_for_breaks(watch: &Watch, mapped: &Mapped) {
    loop {
        let began = Instant::now();
        match watch.next() {
            Ok(fd) => mapped.broken(fd),
            // Interrupted. If that happens at once, do not spin.
            Err(_) if began.elapsed() < Duration::from_millis(1) => {
                std::thread::sleep(Duration::from_millis(1));
            }
            Err(_) => {}
        }
    }
}

/// Whether `call` fails if we have its file open, or any file of its mount; or begins a watch that would hear us close one.
pub(crate) fn minds_open_files(call: &WireCall<'_>) -> bool {
    let [_, command, kind, ..] = call.args.map(|arg| arg as i32);
    match i64::from(call.nr) {
        libc::SYS_fcntl => (command, kind) == (libc::F_SETLEASE, libc::F_WRLCK),
        libc::SYS_inotify_add_watch => kind as u32 & libc::IN_CLOSE_NOWRITE != 0,
        libc::SYS_fanotify_mark => call.args[2] & libc::FAN_CLOSE_NOWRITE != 0,
        nr => nr == libc::SYS_umount2,
    }
}

/// Whether `call` may have failed only because we had a lease on its file.
pub(crate) fn was_put_off(call: &WireCall<'_>, result: i64) -> bool {
    result == -i64::from(libc::EAGAIN) && breaks_leases(call)
}

/// Whether `call` waits for the end of a lease on a file that it names.
pub(crate) fn breaks_leases(call: &WireCall<'_>) -> bool {
    matches!(
        i64::from(call.nr),
        libc::SYS_open
            | libc::SYS_openat
            | libc::SYS_openat2
            | libc::SYS_creat
            | libc::SYS_truncate
    )
}
