//! The fd table and the working directory of a process, which others may have too.

use std::sync::Arc;

/// A reference to each of the two, counted as the kernel counts its own.
#[derive(Default)]
pub(crate) struct Tables {
    descriptors: Arc<()>,
    directory: Arc<()>,
}

impl Tables {
    /// Returns those of a child that is made with these flags of clone(2).
    pub(crate) fn of_child(&self, flags: u64) -> Tables {
        let inherit = |own: &Arc<()>, flag: i32| match flags & flag as u64 {
            0 => Arc::default(),
            _ => Arc::clone(own),
        };
        Tables {
            descriptors: inherit(&self.descriptors, libc::CLONE_FILES),
            directory: inherit(&self.directory, libc::CLONE_FS),
        }
    }

    /// execve(2) copies the fd table, but not the working directory.
    pub(crate) fn executed(&mut self) {
        self.descriptors = Arc::default();
    }

    pub(crate) fn shares_descriptors(&self) -> bool {
        Arc::strong_count(&self.descriptors) > 1
    }

    pub(crate) fn shares_any(&self) -> bool {
        self.shares_descriptors() || Arc::strong_count(&self.directory) > 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn descriptors_are_shared_until_an_execve_and_a_directory_until_the_end() {
        let parent = Tables::default();
        assert!(!parent.of_child(libc::CLONE_VM as u64).shares_any());
        let mut child = parent.of_child((libc::CLONE_FILES | libc::CLONE_FS) as u64);
        assert!(parent.shares_descriptors() && child.shares_descriptors());
        child.executed();
        assert!(!parent.shares_descriptors() && parent.shares_any());
        drop(child);
        assert!(!parent.shares_any());
    }
}
