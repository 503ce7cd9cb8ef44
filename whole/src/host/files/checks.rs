//! The trees in which home looks for changes while a job runs already.

use std::sync::{Arc, mpsc};

use foldhash::HashSet;
use replica::{NodeId, Request};
use sys::thread::lock;

use super::{Files, stale};

/// Lets calls into the tree of `top`, or into all, as soon as the kernel shows what home has found there.
pub(crate) fn end(files: &Arc<Files>, round: u64, top: Option<NodeId>) {
    let own = Arc::clone(files);
    stale::fence(files, move || {
        lock(&own.state).replica.end_check(round, top);
        let is_answered = |request: &Request| matches!(request, Request::Check(dir) if top.is_none_or(|top| top == *dir));
        own.resume(is_answered, Ok(()));
    });
}

/// Waits until home has checked the trees around the files with these inode numbers, or is lost.
pub(crate) fn await_around(files: &Arc<Files>, inodes: &HashSet<u64>) {
    let (done, all_done) = mpsc::channel::<()>();
    let tops = lock(&files.state).replica.unchecked_around(inodes);
    for top in tops {
        let done = done.clone();
        files.serve(move |replica| replica.examine(top), move |_| drop(done));
    }
    drop(done);
    while all_done.recv().is_ok() {}
}
