//! What a container has of its host: the directories of `--there`, the [GPUs](gpu), and the network.
//!
//! The runtime finds and checks the files. The init opens them while it still sees the host's tree, and binds them
//! below the container's `/dev`. From there each directory is bound on its [mount point](super::points).

mod gpu;

use std::ffi::OsString;
use std::fs::{self, File, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use node::there::DIRECTORIES_MAX;
use protocol::messages::supervisor_setup::{Borrowed, Lent, Origin, There};

use crate::shared::locate;

/// Where the directories are within `/dev`.
const STASH: &str = ".there";
/// It names the name servers, which belong to a network.
const RESOLVER: &str = "/etc/resolv.conf";

#[derive(Default)]
pub(crate) struct Loan {
    /// The files that cover paths of home: the directories, and the resolver's configuration.
    pub(crate) shown: Vec<(There, Bind)>,
    pub(crate) has_network: bool,
    gpu: gpu::Files,
    /// Those of lasting directories.
    /// The directories that the host has lacked. The user may have mistyped one.
    pub(crate) made: Vec<String>,
    _locks: Vec<File>,
}

/// A file of the host, and its place in the container.
pub(crate) struct Bind {
    pub(crate) source: PathBuf,
    /// Within `/dev`.
    pub(crate) inner: PathBuf,
    meta: Metadata,
}

impl Bind {
    fn new(source: &Path, inner: PathBuf) -> std::io::Result<Bind> {
        let source = source.canonicalize()?;
        let meta = source.metadata()?;
        Ok(Bind {
            source,
            inner,
            meta,
        })
    }

    pub(crate) fn is_directory(&self) -> bool {
        self.meta.is_dir()
    }

    /// Whether it is the file with these attributes.
    pub(crate) fn is(&self, other: &Metadata) -> bool {
        (self.meta.dev(), self.meta.ino()) == (other.dev(), other.ino())
    }

    /// Opens the file with `O_PATH`, unless its path leads to another than the file that has been checked.
    pub(crate) fn open(&self) -> anyhow::Result<File> {
        let path = self.source.display();
        let file = locate(&self.source).with_context(|| format!("open {path}"))?;
        ensure!(
            self.is(&file.metadata()?)
                && fs::read_link(crate::shared::by_proc(&file))? == self.source,
            "{path} has just been replaced there: try again"
        );
        Ok(file)
    }
}

impl Loan {
    /// Finds what is `borrowed`, as far as that is `lent`.
    pub(crate) fn take(borrowed: &Borrowed, lent: Option<&Lent>) -> anyhow::Result<Loan> {
        ensure!(
            borrowed.directories.len() <= DIRECTORIES_MAX,
            "too many directories"
        );
        let mut loan = Loan::default();
        if borrowed.gpu {
            ensure!(
                lent.is_none_or(|lent| lent.gpu),
                "it lends no GPU, until its owner sets guests.gpu in its configuration"
            );
            loan.gpu = gpu::find()?;
        }
        for (index, there) in borrowed.directories.iter().enumerate() {
            let inner = Path::new(STASH).join(index.to_string());
            let bind = match lent {
                Some(lent) => of_member(there, lent, inner),
                None => loan.of_own_host(there, inner),
            };
            let bind = bind.with_context(|| format!("--there {}", there.path.display()))?;
            loan.shown.push((there.clone(), bind));
        }
        if borrowed.network {
            ensure!(
                lent.is_none(),
                "a member of a cluster does not lend its network: leave --host-network out, or use --ssh"
            );
            loan.has_network = true;
            loan.shown.extend(resolver(&borrowed.directories));
        }
        Ok(loan)
    }

    fn of_own_host(&mut self, there: &There, inner: PathBuf) -> anyhow::Result<Bind> {
        let home = std::env::home_dir().unwrap_or_default();
        let path = match &there.origin {
            Origin::Existing(path) => home.join(path),
            Origin::Made(path) if home.join(path).exists() => home.join(path),
            Origin::Made(path) => {
                let path = home.join(path);
                fs::create_dir(&path).with_context(|| {
                    format!(
                        "the host lacks {}, and cannot make it (a relative path begins in your home directory there)",
                        path.display()
                    )
                })?;
                self.made.push(path.display().to_string());
                path
            }
            Origin::Lasting(name) => {
                let (path, lock) = node::lasting::open(name, &there.path)?;
                self._locks.push(lock);
                path
            }
        };
        // Entering it has an automounter mount it.
        let entered = fs::metadata(path.join(".")).and_then(|_| Bind::new(&path, inner));
        entered.with_context(|| format!("find the directory {} there", path.display()))
    }

    pub(crate) fn binds(&self) -> impl Iterator<Item = &Bind> {
        self.shown
            .iter()
            .map(|(_, bind)| bind)
            .chain(&self.gpu.binds)
    }

    /// Gives a job's `environment` the variables of the GPUs.
    pub(crate) fn adapt(&self, environment: &mut Vec<(OsString, OsString)>) {
        self.gpu.adapt(environment);
    }
}

/// Returns the host's [`RESOLVER`], if it has that file and none of the `directories` covers it.
fn resolver(directories: &[There]) -> Option<(There, Bind)> {
    let path = PathBuf::from(RESOLVER);
    let bind = Bind::new(&path, Path::new(STASH).join("resolver")).ok()?;
    let is_free = !directories
        .iter()
        .any(|there| path.starts_with(&there.path));
    is_free.then(|| {
        (
            There {
                path: path.clone(),
                anchor: path.clone(),
                origin: Origin::Existing(path),
            },
            bind,
        )
    })
}

/// All refusals are alike: they must not tell which other files a member has.
fn of_member(there: &There, lent: &Lent, inner: PathBuf) -> anyhow::Result<Bind> {
    let (Origin::Existing(path) | Origin::Made(path)) = &there.origin else {
        bail!(
            "a member of a cluster keeps no lasting directories: name a directory that it lends, as in PATH=HOST_PATH"
        );
    };
    let is_lent = |bind: &Bind| {
        let mut tops = lent
            .directories
            .iter()
            .filter_map(|top| top.canonicalize().ok());
        path.is_absolute() && bind.is_directory() && tops.any(|top| bind.source.starts_with(top))
    };
    Bind::new(path, inner).ok().filter(is_lent).with_context(|| {
        format!("it lends no directory {}, until its owner lists one in guests.lend of its configuration", path.display())
    })
}

#[test]
fn a_member_lends_nothing_outside_of_its_list() {
    let top = tempfile::tempdir().unwrap();
    let at = |path: &str| top.path().join(path);
    ["lent/below", "lent-not"]
        .iter()
        .for_each(|path| fs::create_dir_all(at(path)).unwrap());
    std::os::unix::fs::symlink("../lent-not", at("lent/link")).unwrap();
    let lent = Lent {
        directories: vec![at("lent")],
        gpu: false,
    };
    let is_given = |origin| {
        let there = There {
            path: "/a".into(),
            anchor: "/a".into(),
            origin,
        };
        Loan::take(
            &Borrowed {
                directories: vec![there],
                ..Borrowed::default()
            },
            Some(&lent),
        )
        .is_ok()
    };
    assert!(is_given(Origin::Existing(at("lent"))) && is_given(Origin::Made(at("lent/below"))));
    for path in ["", "lent-not", "lent/link", "lent/../lent-not", "lent/new"] {
        assert!(!is_given(Origin::Made(at(path))), "{path}");
    }
    assert!(!at("lent/new").exists() && !is_given(Origin::Lasting("0".repeat(32))));
    let refusal = Loan::take(
        &Borrowed {
            gpu: true,
            ..Borrowed::default()
        },
        Some(&lent),
    )
    .err()
    .unwrap();
    assert!(refusal.to_string().contains("guests.gpu"));
}
