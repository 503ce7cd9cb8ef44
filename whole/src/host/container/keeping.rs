//! The one process of a [keeper](node::api::task::Role::Keeper).

use std::fs::File;
use std::io::{self, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::Mutex;

use node::api::task::Code;
use replica::CHUNK_BYTES;
use sys::thread::lock;

/// Files that are read at once, so that the link does not idle between them.
const AT_ONCE: usize = 8;

/// The first chunk has home name the parts that the loader needs.
fn read((path, code): (String, Range<u64>)) {
    let mut offsets = [0].into_iter().chain(code.step_by(CHUNK_BYTES as usize));
    // A task meets the same error.
    let _ = File::open(path)
        .and_then(|file| offsets.try_for_each(|at| file.read_exact_at(&mut [0], at)));
}

/// Reads each chunk of the code that standard input names, until that ends. Returns the exit code.
pub(super) fn run() -> i32 {
    // It only names this process for tools.
    let _ = nix::sys::prctl::set_name(c"homenode-keeper");
    for line in io::stdin().lines().map_while(Result::ok) {
        let code = Mutex::new(serde_json::from_str::<Code>(&line).unwrap_or_default());
        let read_all = || std::iter::from_fn(|| lock(&code).pop()).for_each(read);
        std::thread::scope(|scope| {
            // Without further threads it takes longer.
            (1..AT_ONCE)
                .for_each(|_| _ = std::thread::Builder::new().spawn_scoped(scope, read_all));
            read_all();
        });
        if io::stdout().write_all(b"\n").is_err() {
            break;
        }
    }
    0
}
