//! Histories with a home that refuses changes, has several mounts, and writes during a batch.

use std::cell::RefCell;
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::rc::Rc;

use nix::mount::{MntFlags, MsFlags};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use replica::{Change, Unmade};
use rustix::io::Errno;

use super::calls::Call;
use super::pair::Pair;
use super::{Tree, assert_same, fetch, seeds, tree};

/// Set in a test that runs in a mount namespace of its own.
const APART: &str = "HISTORIES_APART";

/// A directory, which may have a tmpfs at `d`.
struct Site(tempfile::TempDir, bool);

impl Site {
    fn new(has_mount: bool) -> Site {
        let top = tempfile::tempdir().unwrap();
        if has_mount {
            fs::create_dir(top.path().join("d")).unwrap();
            nix::mount::mount(
                Some("none"),
                &top.path().join("d"),
                Some("tmpfs"),
                MsFlags::empty(),
                Some("mode=700"),
            )
            .unwrap();
        }
        Site(top, has_mount)
    }

    fn path(&self) -> &Path {
        self.0.path()
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        if self.1 {
            nix::mount::umount2(&self.path().join("d"), MntFlags::MNT_DETACH).unwrap();
        }
    }
}

/// Returns an error that a file system could have for this change.
fn refusal(change: &Change, random: &mut SmallRng) -> Option<Errno> {
    let errors = match change {
        Change::Create { .. } => [Errno::NOSPC, Errno::DQUOT],
        Change::Write { .. } | Change::Truncate { .. } => [Errno::NOSPC, Errno::TXTBSY],
        Change::Link { .. } => [Errno::MLINK, Errno::XDEV],
        Change::Rename { .. } => [Errno::XDEV, Errno::NOSPC],
        _ => return None,
    };
    random
        .random_ratio(1, 8)
        .then(|| errors[random.random_range(0..2)])
}

/// Checks that home still has each content that it has had `before`. The job may have appended to it.
fn assert_nothing_is_destroyed(before: &Tree, now: &Tree, history: &[String]) {
    for (path, (.., content)) in before {
        let is_kept = now
            .values()
            .any(|(.., present)| present.starts_with(content));
        assert!(is_kept, "{path:?} is destroyed after {history:#?}");
    }
}

/// What the native run keeps is at home, or is saved and named: a fetch completes the job.
fn refuse_and_fetch(has_mount: bool) {
    for (mut random, mut history) in seeds(150) {
        let (home, plain) = (Site::new(has_mount), Site::new(has_mount));
        for call in Vec::from_iter((0..60).map(|_| Call::random(&mut random))) {
            assert_eq!(call.make(home.path()), call.make(plain.path()));
            history.push(format!("home: {call:?}"));
        }
        let of_home = tree(home.path());
        let (mut pair, at_failure) = (Pair::new(home.path()), Rc::new(RefCell::new(None)));
        let (top, seen, mut own) = (
            home.path().to_owned(),
            Rc::clone(&at_failure),
            SmallRng::from_rng(&mut random),
        );
        pair.hook = Box::new(move |change| {
            let errno = refusal(change, &mut own);
            if errno.is_some() {
                seen.borrow_mut().get_or_insert_with(|| tree(&top));
            }
            errno.map_or(Ok(()), Err)
        });
        pair.start_job();
        for call in Vec::from_iter((0..100).map(|_| Call::random(&mut random))) {
            let outcome = pair.call(&call);
            assert_eq!(
                outcome,
                call.make(plain.path()),
                "{call:?} after {history:#?}"
            );
            history.extend(outcome.is_ok().then(|| format!("job: {call:?}")));
            history.extend(pair.step(&mut random));
        }
        pair.drain();
        history.extend(pair.problems.iter().cloned());
        let mut before = at_failure.take().unwrap_or_default();
        // The job may give up a file that it has made itself.
        before.retain(|_, (.., content)| of_home.values().any(|(.., old)| old == content));
        assert_nothing_is_destroyed(&before, &tree(home.path()), &history);
        let is_complete = tree(home.path()) == tree(plain.path());
        assert!(is_complete || !pair.problems.is_empty(), "{history:#?}");
        let told = fetch(&pair.save(Unmade::Failed), home.path());
        history.push(format!("{told:?}"));
        assert_same(&tree(home.path()), &tree(plain.path()), &history);
    }
}

#[test]
fn what_home_refuses_is_saved_and_nothing_is_destroyed_for_it() {
    refuse_and_fetch(false);
}

#[test]
fn the_same_holds_with_several_mounts() {
    if std::env::var_os(APART).is_some() {
        return refuse_and_fetch(true);
    }
    let mut again = Command::new("unshare");
    again
        .arg("-rm")
        .arg(std::env::current_exe().unwrap())
        .env(APART, "1");
    assert!(
        again
            .arg("the_same_holds_with_several_mounts")
            .status()
            .unwrap()
            .success()
    );
}

#[test]
fn the_next_job_sees_what_home_has_written_during_a_batch() {
    for (mut random, mut history) in seeds(100) {
        let home = Site::new(false);
        let names = ["d", "e", "f", "g"].map(PathBuf::from);
        (names.iter()).for_each(|name| fs::write(home.path().join(name), "old").unwrap());
        let mut pair = Pair::new(home.path());
        let (top, mut own, mut writes) =
            (home.path().to_owned(), SmallRng::from_rng(&mut random), 0);
        pair.hook = Box::new(move |_| {
            let file = fs::File::options()
                .write(true)
                .open(top.join(&names[own.random_range(0..4)]));
            if let Some(file) = file.ok().filter(|_| own.random_ratio(1, 6)) {
                writes += 1;
                file.write_all_at(&[writes], own.random_range(0..3))
                    .unwrap();
                // The clock for files ticks too slowly for this test before Linux 6.13.
                file.set_modified(std::time::SystemTime::now()).unwrap();
            }
            Ok(())
        });
        pair.start_job();
        for call in Vec::from_iter((0..60).map(|_| Call::random(&mut random))) {
            history.extend(pair.call(&call).is_ok().then(|| format!("job: {call:?}")));
            history.extend(pair.step(&mut random));
        }
        pair.drain();
        pair.hook = Box::new(|_| Ok(()));
        pair.start_job();
        assert_same(&pair.tree(), &tree(home.path()), &history);
    }
}
