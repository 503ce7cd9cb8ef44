//! A host that sends any changes, while home swaps directories for links.

use std::fs;
use std::os::unix::fs::{MetadataExt, symlink};

use rand::RngExt;
use rand::rngs::SmallRng;
use replica::{
    Attempt, Change, Family, Kind, Level, Lock, Name, NodeId, Place, Request, Seen, Time,
};

use super::{seeds, tree};
use crate::deputy::mirror::{Mirror, applying::log, serving::listing};
use crate::shared::dirty_list::DirtyList;

const NAMES: [&str; 4] = ["d", "e", "secret", "link"];

fn pick<T: Copy>(random: &mut SmallRng, among: &[T]) -> T {
    among[random.random_range(0..among.len())]
}

fn node(random: &mut SmallRng) -> NodeId {
    NodeId(pick(random, &[0, 0, NodeId::FIRST_OF_HOST.0]) + random.random_range(0..9))
}

fn place(random: &mut SmallRng) -> Place {
    let (other, name) = (node(random), pick(random, &NAMES));
    Place {
        dir: pick(random, &[NodeId::ROOT, other]),
        name: Name::new(name.as_bytes()).unwrap(),
    }
}

fn change(random: &mut SmallRng, outside: &[u8]) -> Change {
    let (place, to, other, node) = (place(random), place(random), node(random), node(random));
    let seen = |node, epoch| Seen { node, epoch };
    let file = seen(node, pick(random, &[0, u32::MAX]));
    let number = pick(random, &[0, 1, 5000, 1 << 63, u64::MAX]);
    let lock = Lock {
        family: pick(random, &[Family::Flock, Family::Record]),
        level: pick(random, &[Level::Free, Level::Shared, Level::Exclusive]),
        serial: number,
    };
    let kinds = [
        Kind::File,
        Kind::Directory,
        Kind::Symlink,
        Kind::Fifo,
        Kind::CharDevice,
    ];
    let flag = random.random_bool(0.3);
    match random.random_range(0..18) {
        0..3 => Change::Create {
            place,
            node,
            kind: pick(random, &kinds),
            mode: 0o7777,
            target: [outside, pick(random, &[&b""[..], b"/secret"])]
                .concat()
                .into(),
            locks: Vec::from_iter(flag.then_some(lock)),
            joins: random.random_bool(0.5),
            is_exclusive: random.random_bool(0.5),
        },
        3 => Change::Link {
            place,
            node,
            is_exclusive: flag,
        },
        4 => Change::Remove { place, file },
        5 | 6 => Change::Rename {
            from: place,
            to,
            node,
            replaced: Some(seen(other, u32::MAX)),
            is_exchange: flag,
            is_exclusive: false,
        },
        7 => pick(
            random,
            &[
                Change::Keep,
                Change::Release,
                Change::Sync,
                Change::PromisedSync,
                Change::RefreshFile,
                Change::Settle,
                Change::Resent,
                Change::Incomplete,
            ],
        )(node),
        8 => Change::Truncate { file, size: number },
        9 | 10 => Change::Write {
            file,
            offset: number,
            is_append: flag,
            data: vec![1].into(),
        },
        11 => Change::Punch {
            file,
            range: pick(random, &[0, u64::MAX])..number,
        },
        12 => Change::Mode { node, mode: 0o777 },
        13 => Change::Xattr {
            node,
            name: b"user.a".to_vec().into(),
            value: Some(vec![1].into()),
        },
        14 => Change::Unlock { node, lock },
        15 | 16 => {
            let attempts = [
                Attempt::Link {
                    place: place.clone(),
                    node,
                },
                Attempt::Rename {
                    from: place,
                    to,
                    node,
                    replaced: None,
                    is_exchange: flag,
                },
                Attempt::Mode { node, mode: 0o777 },
                Attempt::Open(file),
                Attempt::Allocate {
                    file,
                    range: number..number.saturating_add(1),
                    keeps_size: flag,
                },
                Attempt::Measure(node),
            ];
            Change::Attempt(
                number,
                attempts[random.random_range(0..attempts.len())].clone(),
            )
        }
        _ => Change::Times {
            file,
            atime: None,
            mtime: Time {
                seconds: number as i64,
                nanos: number as u32,
            },
        },
    }
}

#[test]
fn no_message_reaches_a_file_through_a_link() {
    for (mut random, mut history) in seeds(100) {
        let (home, outside) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let secret = outside.path().join("secret");
        fs::write(&secret, "secret").unwrap();
        ["d/d", "e"]
            .iter()
            .for_each(|path| fs::create_dir_all(home.path().join(path)).unwrap());
        fs::write(home.path().join("d/secret"), "public").unwrap();
        symlink(&secret, home.path().join("link")).unwrap();
        let state = || {
            let changed =
                |path: &std::path::Path| fs::metadata(path).map(|it| (it.ctime(), it.ctime_nsec()));
            (
                tree(outside.path()),
                [outside.path(), &secret].map(|path| changed(path).unwrap()),
            )
        };
        let before = state();
        let (mut mirror, _) =
            Mirror::new(home.path(), "host", DirtyList::new().unwrap(), None).unwrap();
        for step in 0..120 {
            match random.random_range(0..20) {
                0 => {
                    let (name, target) = pick(
                        &mut random,
                        &[("d", outside.path()), ("d/secret", &*secret)],
                    );
                    let path = home.path().join(name);
                    let is_inside = path.parent().is_some_and(|parent| !parent.is_symlink());
                    if is_inside && fs::rename(&path, home.path().join(step.to_string())).is_ok() {
                        symlink(target, path).unwrap();
                    }
                }
                1..4 => listing::answer(&mut mirror, &Request::Lookup(place(&mut random))),
                4 => listing::answer(&mut mirror, &Request::List(node(&mut random))),
                5 | 6 => {
                    let index = pick(&mut random, &[0, 0, u64::MAX]);
                    let chunk = mirror
                        .begin_read(node(&mut random), index, true)
                        .and_then(|reading| mirror.complete_read(&reading));
                    assert_ne!(chunk.map(|chunk| chunk.data), Ok(b"secret".into()));
                }
                7 => mirror.validate("".as_ref(), true),
                _ => {
                    let outside = outside.path().as_os_str().as_encoded_bytes();
                    let changes = Vec::from_iter((0..4).map(|_| change(&mut random, outside)));
                    history.push(format!("{changes:?}"));
                    log::apply(&mut mirror, changes, random.random(), |_| Ok(()));
                }
            }
            drop(mirror.finish());
        }
        assert_eq!(state(), before, "{history:#?}");
    }
}
