//! Seeded histories of a replica and a real directory. The job's calls are made on a plain directory, too, and have to give the same
//! results. Messages are delayed at random.

mod absences;
mod calls;
mod hostile;
mod pair;
mod refusals;

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::shared::saved::{Replayed, replay};
use calls::Call;
use pair::Pair;

/// Kind and mode, links, and the content or the target of each path.
type Tree = BTreeMap<PathBuf, (u32, u64, Vec<u8>)>;

fn tree(top: &Path) -> Tree {
    let (mut all, mut directories) = (Tree::new(), vec![top.to_owned()]);
    while let Some(directory) = directories.pop() {
        for path in fs::read_dir(directory)
            .unwrap()
            .map(|entry| entry.unwrap().path())
        {
            let meta = fs::symlink_metadata(&path).unwrap();
            let content = match () {
                () if meta.is_file() => fs::read(&path).unwrap(),
                () => fs::read_link(&path)
                    .map(|target| target.into_os_string().into_encoded_bytes())
                    .unwrap_or_default(),
            };
            all.insert(
                path.strip_prefix(top).unwrap().to_owned(),
                (
                    meta.mode(),
                    if meta.is_dir() { 0 } else { meta.nlink() },
                    content,
                ),
            );
            directories.extend(meta.is_dir().then_some(path));
        }
    }
    all
}

fn assert_same(one: &Tree, other: &Tree, history: &[String]) {
    let differs = Vec::from_iter(
        one.keys()
            .chain(other.keys())
            .filter(|path| one.get(*path) != other.get(*path)),
    );
    let shown = |tree: &Tree| {
        Vec::from_iter(differs.iter().map(|path| {
            tree.get(*path)
                .map(|(mode, links, content)| (format!("{mode:o}"), *links, content.len()))
        }))
    };
    assert!(
        differs.is_empty(),
        "{differs:?}: {:?} and {:?} after {history:#?}",
        shown(one),
        shown(other)
    );
}

/// Directories that home has renamed within renamed ones, also above a second name of a file, a rename that fails, and
/// a file that home has emptied beside a job's append.
const ONCE_FAILING: [u64; 4] = [1351, 1474, 1041, 656];

fn seeds(count: u64) -> impl Iterator<Item = (SmallRng, Vec<String>)> {
    let count = std::env::var("HISTORIES").map_or(count, |count| count.parse().unwrap());
    (0..count)
        .chain(ONCE_FAILING)
        .map(|seed| (SmallRng::seed_from_u64(seed), vec![format!("seed {seed}")]))
}

#[test]
fn jobs_and_home_take_turns_and_all_is_as_on_one_machine() {
    for (mut random, mut history) in seeds(60) {
        let (home, plain) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let mut pair = Pair::new(home.path());
        for _ in 0..4 {
            for _ in 0..random.random_range(0..25) {
                let call = Call::random(&mut random);
                history.push(format!("home: {call:?}"));
                assert_eq!(call.make(home.path()), call.make(plain.path()));
            }
            pair.start_job();
            for _ in 0..60 {
                let call = Call::random(&mut random);
                history.push(format!("job: {call:?}"));
                assert_eq!(pair.call(&call), call.make(plain.path()), "{history:#?}");
                history.extend(pair.step(&mut random));
            }
            pair.drain();
            assert_eq!(pair.problems, [""; 0], "{history:#?}");
            assert_same(&tree(home.path()), &tree(plain.path()), &history);
            assert_same(&pair.tree(), &tree(plain.path()), &history);
            pair.assert_times_are_at_home(&history);
        }
    }
}

#[test]
fn a_full_disk_can_be_freed_at_any_moment() {
    for (mut random, mut history) in seeds(100) {
        let (home, plain) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let mut pair = Pair::new(home.path());
        pair.start_job();
        for _ in 0..10 {
            for _ in 0..20 {
                let call = Call::random(&mut random);
                history.push(format!("job: {call:?}"));
                assert_eq!(pair.call(&call), call.make(plain.path()), "{history:#?}");
                history.extend(pair.step(&mut random));
            }
            assert_eq!(pair.free_disk(), 0, "{history:#?}");
        }
        pair.drain();
        assert_same(&pair.tree(), &tree(plain.path()), &history);
    }
}

#[test]
fn after_changes_on_both_sides_at_once_the_next_job_sees_home() {
    for (mut random, mut history) in seeds(100) {
        let home = tempfile::tempdir().unwrap();
        (0..30).for_each(|_| _ = Call::random(&mut random).make(home.path()));
        let mut pair = Pair::new(home.path());
        for _ in 0..3 {
            pair.start_job();
            for _ in 0..40 {
                let (call, is_at_home) = (Call::random(&mut random), random.random_ratio(1, 3));
                let result = if is_at_home {
                    call.make(home.path())
                } else {
                    pair.call(&call)
                };
                history.push(format!(
                    "{}: {call:?} {:?}",
                    if is_at_home { "home" } else { "job" },
                    result.map(drop)
                ));
                history.extend(pair.step(&mut random));
            }
            pair.drain();
            pair.start_job();
            history.append(&mut pair.problems);
            assert_same(&pair.tree(), &tree(home.path()), &history);
        }
    }
}

/// Runs a job of so many `calls` in `home` and in a `plain` directory, and returns what the host saves when home is lost.
fn crash_after(
    (calls, is_power_cut): (usize, bool),
    [home, plain]: [&Path; 2],
    (random, history): (&mut SmallRng, &mut Vec<String>),
) -> fs::File {
    for _ in 0..30 {
        let call = Call::random(random);
        assert_eq!(call.make(home), call.make(plain));
        history.push(format!("home: {call:?}"));
    }
    let mut pair = Pair::new(home);
    pair.start_job();
    for _ in 0..calls {
        let call = Call::random(random);
        let outcome = pair.call(&call);
        assert_eq!(outcome, call.make(plain), "{history:#?}");
        history.extend(outcome.is_ok().then(|| format!("job: {call:?}")));
        history.extend(pair.step(random));
    }
    pair.crash(is_power_cut)
}

fn fetch(saved: &fs::File, home: &Path) -> Replayed {
    let mut told = Replayed::default();
    replay(saved, home, ("host", "owner"), &mut told);
    told
}

#[test]
fn after_a_crash_at_any_moment_a_fetch_completes_the_job() {
    for (mut random, mut history) in seeds(200) {
        let (home, plain) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (paths, calls) = ([home.path(), plain.path()], random.random_range(1..120));
        let saved = crash_after((calls, false), paths, (&mut random, &mut history));
        // A fetch may be cut short, too, and is repeated then.
        for _ in 0..2 {
            let told = fetch(&saved, home.path());
            history.push(format!("{told:?}"));
            assert_same(&tree(home.path()), &tree(plain.path()), &history);
            assert!(
                told.conflicts.is_empty() && told.errors.is_empty(),
                "{history:#?}"
            );
        }
    }
}

#[test]
fn after_a_power_cut_a_fetch_completes_a_file_that_nobody_has_dated_back() {
    let (home, path) = (tempfile::tempdir().unwrap(), PathBuf::from("file"));
    let mut pair = Pair::new(home.path());
    pair.call(&Call::Create(path.clone())).unwrap();
    pair.call(&Call::Write(path.clone(), None, "first".to_owned().into()))
        .unwrap();
    pair.drain_while_open();
    pair.call(&Call::Write(
        path.clone(),
        None,
        " second".to_owned().into(),
    ))
    .unwrap();
    let told = fetch(&pair.crash(true), home.path());
    assert_eq!((told.conflicts, told.errors), (Vec::new(), Vec::new()));
    assert_eq!(fs::read(home.path().join(path)).unwrap(), b"first second");
}

#[test]
fn a_fetch_destroys_nothing_that_home_has_written_since() {
    for (mut random, mut history) in seeds(100) {
        let (home, plain) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let saved = crash_after(
            (60, random.random()),
            [home.path(), plain.path()],
            (&mut random, &mut history),
        );
        let files = tree(home.path())
            .into_keys()
            .map(|path| home.path().join(path));
        let mut words = Vec::new();
        for (number, path) in files.filter(|path| path.is_file()).enumerate() {
            if random.random_bool(0.5) {
                let word = format!("<{number}>");
                let call = Call::Write(path.clone(), None, word.clone().into());
                call.make(home.path()).unwrap();
                // The kernel's clock for files ticks too slowly for this test.
                let later = std::time::SystemTime::now() + std::time::Duration::from_secs(1);
                fs::File::open(path).unwrap().set_modified(later).unwrap();
                words.push(word);
            }
        }
        history.push(format!("{:?}", fetch(&saved, home.path())));
        let all = Vec::from_iter(
            tree(home.path())
                .into_values()
                .flat_map(|(.., content)| content),
        );
        let text = String::from_utf8_lossy(&all);
        assert!(words.iter().all(|word| text.contains(word)), "{history:#?}");
    }
}

/// Each side writes files of its own words, and nobody removes any. So every word has to be somewhere at home in the end.
#[test]
fn no_write_of_either_side_is_lost_unseen() {
    for (mut random, mut history) in seeds(100) {
        let home = tempfile::tempdir().unwrap();
        fs::write(home.path().join("a"), "old").unwrap();
        let mut pair = Pair::new(home.path());
        pair.start_job();
        let mut words = Vec::new();
        for number in 0..30 {
            let (path, word) = (
                PathBuf::from(["a", "b", "c"][random.random_range(0..3)]),
                format!("<{number}>"),
            );
            let is_at_home = random.random_bool(0.5);
            let calls = [
                Call::Create(path.clone()),
                Call::Write(path, None, word.clone().into()),
            ];
            let results = calls.map(|call| {
                if is_at_home {
                    call.make(home.path())
                } else {
                    pair.call(&call)
                }
            });
            history.push(format!("{word} at home: {is_at_home}: {results:?}"));
            words.extend(results[1].is_ok().then_some(word));
            history.extend(pair.step(&mut random));
        }
        pair.drain();
        let all = tree(home.path());
        let text = String::from_utf8(
            all.values()
                .flat_map(|(.., content)| content.clone())
                .collect(),
        )
        .unwrap();
        assert!(
            words.iter().all(|word| text.contains(word)),
            "{text} after {history:#?}"
        );
        assert_eq!(
            all.len() > 3,
            !pair.problems.is_empty(),
            "{:?} after {history:#?}",
            pair.problems
        );
    }
}
