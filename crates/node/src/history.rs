//! What programs have used the last time, so that the next run gets it without asking. Each way chooses its keys, and
//! what a record says. A record is only a hint: one that is lost or damaged costs time.

use std::io::Read;
use std::path::Path;

use crate::cache::Store;

/// Size limit of a user's records, together with the digests.
const STORED_BYTES_MAX: u64 = 128 << 20;

/// The records of one user.
pub struct Histories(Store);

impl Histories {
    /// Opens those in the user's [`cache`](crate::cache::of_user). `None`: it cannot be used.
    pub fn open(cache: &Path) -> Option<Histories> {
        Store::open(cache.join("programs"), STORED_BYTES_MAX).map(Histories)
    }

    /// Returns the record with this key.
    pub fn load(&self, key: &[u8; 32]) -> Option<Vec<u8>> {
        let mut bytes = Vec::new();
        let mut file = self.0.get(key)?.take(STORED_BYTES_MAX);
        file.read_to_end(&mut bytes).ok()?;
        Some(bytes)
    }

    /// Stores a record, if there is room. No job reads a part of it.
    pub fn replace(&self, key: &[u8; 32], bytes: &[u8]) {
        let before = self.load(key);
        if before.as_deref() != Some(bytes) {
            self.0.remove(key);
            self.0.put(key, bytes);
        }
        // Now and then: it reads the whole directory.
        if before.is_none() && key[0] < 4 {
            self.0.trim();
        }
    }
}
