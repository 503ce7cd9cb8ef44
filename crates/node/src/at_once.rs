//! Asks several peers at the same time.

use std::{io, thread};

/// Runs `work` for each item on a thread of its own, and returns the results in order. An error: there was no thread.
pub fn map<I: Sync, T: Send>(
    name: &str,
    stack_bytes: usize,
    items: &[I],
    work: impl Fn(&I) -> T + Sync,
) -> Vec<io::Result<T>> {
    thread::scope(|scope| {
        let work = &work;
        let start = |item| {
            let thread = thread::Builder::new().name(name.to_owned());
            thread
                .stack_size(stack_bytes)
                .spawn_scoped(scope, move || work(item))
        };
        // All are started before one is waited for.
        let started: Vec<_> = items.iter().map(start).collect();
        let failed = |_| io::Error::other("its thread has failed");
        started
            .into_iter()
            .map(|one| one?.join().map_err(failed))
            .collect()
    })
}
