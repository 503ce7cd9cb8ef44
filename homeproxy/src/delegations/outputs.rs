//! The last files that guests have written from their first byte. Their hosts probably have the content, and need only its digest.

use std::collections::VecDeque;
use std::path::PathBuf;

use vfs::attrs::Attrs;
use vfs::messages::WRITTEN_MAX;
use vfs::server::HostId;

const OUTPUTS_MAX: usize = 1024;

pub(crate) struct Output {
    pub(crate) host: HostId,
    /// Pid and descriptor.
    pub(crate) writer: (i32, i32),
    pub(crate) path: PathBuf,
    pub(crate) attrs: Attrs,
}

/// Newest first.
#[derive(Default)]
pub(crate) struct Outputs(VecDeque<Output>);

impl Outputs {
    pub(crate) fn add(&mut self, output: Output) {
        self.0.push_front(output);
        self.0.truncate(OUTPUTS_MAX);
    }

    pub(crate) fn path_of(&self, writer: (i32, i32)) -> Option<PathBuf> {
        let found = self.0.iter().find(|output| output.writer == writer)?;
        Some(found.path.clone())
    }

    /// Returns the host that has the content of the file with these attributes.
    pub(crate) fn host_of(&self, attrs: &Attrs) -> Option<HostId> {
        let found = self.0.iter().find(|of| of.attrs.is_same_file(attrs))?;
        (attrs.size() <= WRITTEN_MAX).then_some(found.host)
    }
}
