//! Nodes that seem to have other hardware than this machine: any number of cores, or a lesser processor.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use anyhow::{Context, Result};

/// The variable that makes a daemon offer so many cores, on which only its guests count as load. Programs still see, and
/// run on, the real ones. For a host that is reached by ssh, set it with sshd's `SetEnv`.
pub const CORES: &str = "HOMENODE_TEST_CORES";

/// Features by which glibc chooses its code. A lesser processor lacks the first one that this machine has.
const FEATURES: [&str; 2] = ["avx2", "sse4_2"];

/// Returns a command of sh after which `/proc/cpuinfo` lacks a feature, as a laptop lacks the AVX-512 of a server. The
/// instruction CPUID still shows it. The command needs root, a mount namespace of its own, and a file that is put into `directory`.
///
/// # Errors
/// This processor has nothing to hide, or the file cannot be written.
pub fn lesser_processor(directory: &Path) -> Result<String> {
    let real = fs::read_to_string("/proc/cpuinfo").context("read /proc/cpuinfo")?;
    let mut words = FEATURES.iter().map(|name| format!(" {name} "));
    let hidden = words.find(|word| real.contains(word)).with_context(|| {
        format!("emulate a lesser processor: use a machine that has one of {FEATURES:?}")
    })?;
    let file = directory.join("cpuinfo");
    fs::write(&file, real.replace(&hidden, " "))
        .and_then(|()| fs::set_permissions(&file, Permissions::from_mode(0o644)))
        .with_context(|| format!("write {}", file.display()))?;
    Ok(format!("mount --bind '{}' /proc/cpuinfo", file.display()))
}
