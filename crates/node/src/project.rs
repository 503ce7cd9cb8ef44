//! The file in which a project has its settings for whole jobs. Whoever wrote the project may have written the file,
//! so it chooses no host, and shows the job nothing that exists on one.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use protocol::messages::supervisor_setup::There;
use serde::Deserialize;

use crate::bring::Wanted;
use crate::{config_file, there};

/// Its name.
pub const FILE: &str = ".homenode.toml";
const BYTES_MAX: u64 = 64 << 10;

/// What it says.
#[derive(Debug, Default)]
pub struct Project {
    /// As `--or-home`.
    pub or_home: bool,
    /// Its lasting directories.
    pub there: Vec<There>,
    /// As `--bring`.
    pub bring: Vec<Wanted>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Keys {
    or_home: bool,
    there: Vec<String>,
    bring: Vec<String>,
}

/// Reads the nearest file of this user in a `directory` or above it.
///
/// # Errors
/// The file is wrong: with its name, and the remedy.
pub fn read(directory: &Path) -> anyhow::Result<Project> {
    let user = nix::unistd::geteuid().as_raw();
    let found = directory.ancestors().find_map(|top| {
        let meta = top.join(FILE).metadata().ok()?;
        (meta.is_file() && meta.uid() == user).then_some((top, meta.len()))
    });
    let Some((top, bytes)) = found else {
        return Ok(Project::default());
    };
    let file = top.join(FILE);
    ensure!(
        bytes <= BYTES_MAX,
        "{} has more than {BYTES_MAX} bytes: shorten it",
        file.display()
    );
    config_file::read(Some(&file), |text| {
        let Keys {
            or_home,
            there,
            bring,
        } = toml::from_str(text)?;
        let within = |path: &String| {
            lasting_within(top, path).with_context(|| format!("there = [{path:?}]"))
        };
        let wanted =
            |text: &String| wanted_within(top, text).with_context(|| format!("bring = [{text:?}]"));
        Ok(Project {
            or_home,
            bring: bring.iter().map(wanted).collect::<Result<_, _>>()?,
            there: there.iter().map(within).collect::<Result<_, _>>()?,
        })
    })
}

fn wanted_within(top: &Path, text: &str) -> anyhow::Result<Wanted> {
    ensure!(
        Path::new(text).is_relative() && !text.split('/').any(|part| part == ".."),
        "a project names only files within itself: give the option --bring instead"
    );
    Wanted::parse(text, top, false)
}

fn lasting_within(top: &Path, text: &str) -> anyhow::Result<There> {
    let (path, _) = there::resolve(&top.join(text))?;
    ensure!(
        PathBuf::from(text).is_relative()
            && !text.contains('=')
            && path.starts_with(top)
            && path != top,
        "a project names only directories within itself: give the option --there instead"
    );
    there::lasting_at(&path)
}

#[test]
fn a_project_names_nothing_outside_of_itself() {
    let top = tempfile::tempdir().unwrap();
    let top = top.path().canonicalize().unwrap();
    std::os::unix::fs::symlink("/usr", top.join("link")).unwrap();
    let paths = |text: &str| {
        std::fs::write(top.join(FILE), text).unwrap();
        let project = read(&top.join("below")).ok()?;
        Some(Vec::from_iter(
            project.there.into_iter().map(|there| there.path),
        ))
    };
    assert_eq!(
        paths("\u{feff}there = ['target']\r\n"),
        Some(vec![top.join("target")])
    );
    for value in ["/data", "a=/data", "../a", ".", "link/bin"] {
        assert_eq!(paths(&format!("there = ['{value}']")), None, "{value}");
    }
    for value in ["/data/*", "../a", "a/["] {
        assert_eq!(paths(&format!("bring = ['{value}']")), None, "{value}");
    }
    assert_eq!(paths("ssh = ['box']"), None);
}
