//! Reading the file of a checkpoint that a user wants restarted.

use std::fs::File;
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;

use crate::checkpoint::schema::Checkpoint;
use crate::process_state::extended_registers;

/// Reads and checks the checkpoint at `path`, which must be the user's own. Returns its file, too.
///
/// # Errors
/// In words, why it is not restarted.
pub fn read(path: &Path) -> Result<(Checkpoint, File), String> {
    checked(path).map_err(|why| format!("restart from {}: {why}", path.display()))
}

fn checked(path: &Path) -> Result<(Checkpoint, File), String> {
    let in_words = |error: io::Error| error.to_string();
    let mut file = File::options()
        .read(true)
        .custom_flags(libc::O_NONBLOCK | libc::O_NOCTTY)
        .open(path)
        .map_err(in_words)?;
    let meta = file.metadata().map_err(in_words)?;
    if !meta.is_file() {
        return Err("it is not a regular file".to_owned());
    }
    let (owner, own) = (meta.uid(), sys::process::ids().uid);
    if owner != own {
        return Err(format!(
            "it belongs to user {owner}, not to user {own}; restarting a checkpoint runs the code in it"
        ));
    }
    if meta.mode() & 0o022 != 0 {
        return Err("others may write it (chmod go-w, if you know what is in it)".to_owned());
    }
    let checkpoint = Checkpoint::read(&mut file, meta.len()).map_err(|error| error.to_string())?;
    if own != 0 && !checkpoint.credentials.is_empty() {
        return Err(
            "its processes have changed their users or capabilities: restart it as root".to_owned(),
        );
    }
    let kernel = kernel().map_err(in_words)?;
    if checkpoint.vdso.is_empty() && checkpoint.kernel != kernel {
        // A terminal would obey control characters.
        let taken_under = checkpoint.kernel.replace(char::is_control, "?");
        return Err(format!(
            "an earlier release has taken it under another kernel ({taken_under}), and has not saved the code \
             of that kernel which it calls; this is {kernel}: restart it under that kernel, and take a new checkpoint"
        ));
    }
    let threads = checkpoint.processes.iter().flat_map(|of| &of.image.threads);
    for thread in threads {
        extended_registers::check_form(&thread.xstate)
            .map_err(|why| format!("thread {}: {why}", thread.tid))?;
    }
    Ok((checkpoint, file))
}

/// Release and version of the kernel.
pub fn kernel() -> io::Result<String> {
    let text = |name| sys::proc_text::read(format!("/proc/sys/kernel/{name}"));
    let (release, version) = (text("osrelease")?, text("version")?);
    Ok(format!("{} {}", release.trim(), version.trim()))
}
