//! The guard: the deputy's child, which cleans up when the deputy has ended in any way. `--confine` does not restrict it.

use std::fs::File;
use std::io::{self, PipeWriter, Read};
use std::path::PathBuf;

use sys::process::{self, Side};

use crate::shared::{dirty_list, untold};

/// Starts the guard, which removes these `directories`. Returns a pipe for lines that no job has told. Call it before there are threads.
pub(super) fn start(dirty_list: &File, directories: &[PathBuf]) -> io::Result<PipeWriter> {
    let (mut reader, writer) = io::pipe()?;
    if let Side::Parent(_) = process::fork()? {
        return Ok(writer);
    }
    drop(writer);
    // A logout or a shutdown sends its signal to both.
    sys::signal_sets::block(u64::MAX);
    // Without its name it works as well, and its standard streams end with the deputy's at the latest.
    let _ = nix::sys::prctl::set_name(c"homenode-guard");
    let _ = process::discard(0..3);
    confine::broker::keep_while(directories, || {
        let mut lines = Vec::new();
        if reader.read_to_end(&mut lines).is_ok_and(|bytes| bytes > 0) {
            untold::leave(&lines);
        }
        dirty_list::repair(dirty_list, "/".as_ref());
    });
    process::exit_now(0)
}
