//! Memory protection keys, pkeys(7): which ones the program has allocated.
//!
//! The extended registers contain each thread's rights, and smaps the key of each page. But only
//! the process itself can find out which keys are allocated.

use std::io;

use reasons::Reason;

use crate::ImageError;
use crate::inject::batches::Maker;
use crate::inject::{Injector, ask_main_thread};
pub use crate::schema::Keys;
use crate::schema::PAGE_BYTES;

/// Keys that a program can allocate; key 0 is that of all other memory.
const ALL: std::ops::Range<u64> = 1..16;
/// Address without a mapping: a call for it fails with ENOMEM only if its key is valid.
const NOWHERE: u64 = 0x1000;
const ENOMEM: i64 = -(libc::ENOMEM as i64);

impl Keys {
    /// Whether there are none.
    pub fn are_none(self) -> bool {
        self.0 == 0
    }

    /// Whether the program has allocated key `key`.
    pub(crate) fn have(self, key: u8) -> bool {
        key > 0 && self.0.checked_shr(u32::from(key)).unwrap_or(0) & 1 == 1
    }

    fn add(&mut self, key: u64) {
        self.0 |= 1 << key;
    }

    /// Reads the keys of stopped process `pid`.
    ///
    /// # Errors
    /// The process has ended, or has no room for injected calls.
    pub fn of(pid: i32) -> Result<Keys, ImageError> {
        ask_main_thread(pid, "ask for protection keys", Keys::ask)
    }

    fn ask(injector: &mut Injector) -> io::Result<Keys> {
        let mut keys = Keys::default();
        for key in ALL {
            let [nr, args @ ..] = probe(key);
            if injector.call(nr as i64, &args)? == ENOMEM {
                keys.add(key);
            }
        }
        Ok(keys)
    }

    /// Reads the keys of a process that has become a deputy.
    pub(crate) fn ask_deputy(maker: &mut Maker<'_>) -> Result<Keys, ImageError> {
        for [nr, args @ ..] in ALL.map(probe) {
            maker.add(nr as i64, &args, "ask for protection keys");
        }
        let mut keys = Keys::default();
        for (key, result) in ALL.zip(maker.try_all()?) {
            if result == ENOMEM {
                keys.add(key);
            }
        }
        Ok(keys)
    }

    /// Allocates exactly these keys in a process that serves a mailbox.
    ///
    /// # Errors
    /// The processor or the kernel has too few keys.
    pub(crate) fn set(self, maker: &mut Maker<'_>) -> Result<(), ImageError> {
        // A deputy still has the keys with which it left. EINVAL: a key was not allocated.
        for key in ALL {
            maker.add(libc::SYS_pkey_free, &[key], "free a protection key");
        }
        maker.try_all()?;
        let last = u64::from(u16::BITS - self.0.leading_zeros());
        // The kernel always allocates the lowest free key.
        for _ in 1..last {
            maker.add(libc::SYS_pkey_alloc, &[0, 0], "allocate a protection key");
        }
        let given = maker.try_all()?;
        for key in given.iter().filter_map(|key| u8::try_from(*key).ok()) {
            if !self.have(key) {
                maker.add(
                    libc::SYS_pkey_free,
                    &[u64::from(key)],
                    "free a protection key",
                );
            }
        }
        maker.run()?;
        let is_given = |key: u64| given.contains(&(key as i64));
        match ALL.filter(|key| self.have(*key as u8)).all(is_given) {
            true => Ok(()),
            false => Err(ImageError::Stays {
                pid: maker.tid,
                reason: Reason::KeysInUse,
            }),
        }
    }
}

/// A call that changes nothing, and fails with ENOMEM if `key` is allocated.
fn probe(key: u64) -> [u64; 5] {
    [libc::SYS_pkey_mprotect as u64, NOWHERE, PAGE_BYTES, 0, key]
}
