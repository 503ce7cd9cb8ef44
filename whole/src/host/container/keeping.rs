//! The one process of a [keeper](node::api::task::Role::Keeper).

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;

use node::api::task::Code;
use replica::CHUNK_BYTES;

/// Reads each chunk of the code that standard input names, until that ends. Returns the exit code.
pub(super) fn run() -> i32 {
    // It only names this process for tools.
    let _ = nix::sys::prctl::set_name(c"homenode-keeper");
    for line in io::stdin().lines().map_while(Result::ok) {
        for (path, bytes) in serde_json::from_str::<Code>(&line).unwrap_or_default() {
            let mut offsets = (0..bytes).step_by(CHUNK_BYTES as usize);
            // A task meets the same error.
            let _ = File::open(path)
                .and_then(|file| offsets.try_for_each(|at| file.read_exact_at(&mut [0], at)));
        }
        if io::stdout().write_all(b"\n").is_err() {
            break;
        }
    }
    0
}
