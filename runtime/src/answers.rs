//! Calls that are answered without home: from the cache of [`files`], or from the buffers of [`pipes`].

pub(crate) mod files;
pub(crate) mod pipes;

use vfs::call::Call;
use vfs::messages::Ask;

/// A call that is left to home.
#[derive(Default)]
pub(crate) struct Miss {
    /// The delegations that are to come with its reply.
    ask: Ask,
    /// What it is, if it is about files.
    call: Option<Call>,
    /// Bytes that it has transferred here.
    pub(crate) done: u64,
}

impl Miss {
    /// Home is to make the rest of a transfer, behind so many bytes.
    fn after(done: u64) -> Miss {
        Miss {
            done,
            ..Miss::default()
        }
    }
}
