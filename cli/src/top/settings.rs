//! Settings that `mostop` remembers: `homenode/mostop.json` in the user's configuration directory.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context;
use serde::{Deserialize, Serialize};

/// Longest file that is read, in bytes.
const BYTES_MAX: u64 = 64 * 1024;

/// The settings. What a file does not have is as by default.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Settings {
    /// Name of the column that is sorted by.
    pub(super) sort: String,
    pub(super) is_inverted: bool,
    /// Whether processes are shown as a tree.
    pub(super) tree: bool,
    /// Whether the selected process is described.
    pub(super) details: bool,
    /// Whether the nodes are shown.
    pub(super) nodes: bool,
    /// Whether programs are shown with their paths.
    pub(super) paths: bool,
    /// Whether the names that processes have themselves are shown before their command lines.
    pub(super) names: bool,
    pub(super) colour: bool,
    /// Name of the colour scheme.
    pub(super) scheme: String,
    pub(super) mouse: bool,
    /// Whether characters other than ASCII are drawn.
    pub(super) unicode: bool,
    /// Seconds for which processes that are new, have moved or have ended stand out; 0: they do not.
    pub(super) changes: u16,
    /// Columns that are not shown, of those that are by default.
    pub(super) hidden: Vec<String>,
    /// Columns that are shown, of those that are not by default.
    pub(super) shown: Vec<String>,
    /// Columns in the user's order; those that are missing come after them.
    pub(super) order: Vec<String>,
    /// Settings of other versions, which nodes that share a home directory may have.
    #[serde(flatten)]
    pub(super) others: serde_json::Map<String, serde_json::Value>,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            sort: "cpu".to_owned(),
            is_inverted: false,
            tree: false,
            details: false,
            nodes: true,
            paths: true,
            names: false,
            colour: true,
            scheme: "dark".to_owned(),
            mouse: true,
            unicode: true,
            changes: 0,
            hidden: Vec::new(),
            shown: Vec::new(),
            order: Vec::new(),
            others: serde_json::Map::new(),
        }
    }
}

/// Returns the file of this user; `None`: there is no home directory.
pub(super) fn path() -> Option<PathBuf> {
    let absolute = |variable: &str| {
        let path = std::env::var_os(variable).map(PathBuf::from);
        path.filter(|path| path.is_absolute())
    };
    let directory = absolute("XDG_CONFIG_HOME");
    let directory = directory.or_else(|| Some(absolute("HOME")?.join(".config")))?;
    Some(directory.join("homenode/mostop.json"))
}

/// Reads the settings; those by default if there are none.
///
/// # Errors
/// The file is no such file.
pub(super) fn load(path: &Path) -> anyhow::Result<Settings> {
    let reading = || format!("read the settings in {}", path.display());
    let found = match fs::metadata(path) {
        Ok(found) => found,
        Err(_) => return Ok(Settings::default()),
    };
    // A pipe would be waited for.
    anyhow::ensure!(
        found.is_file() && found.len() <= BYTES_MAX,
        "{}: it is no such file",
        reading()
    );
    let text = fs::read(path).with_context(reading)?;
    serde_json::from_slice(&text).with_context(reading)
}

/// Writes the settings, all or nothing.
///
/// # Errors
/// The directory or the file cannot be written.
pub(super) fn save(path: &Path, settings: &Settings) -> anyhow::Result<()> {
    let write = || -> anyhow::Result<()> {
        if let Some(directory) = path.parent() {
            fs::create_dir_all(directory)?;
        }
        let mut text = serde_json::to_vec_pretty(settings)?;
        text.push(b'\n');
        let new = path.with_extension(format!("{}.new", std::process::id()));
        let written = fs::write(&new, text).and_then(|()| fs::rename(&new, path));
        if written.is_err() {
            // The error of the write is the one to report.
            let _ = fs::remove_file(&new);
        }
        Ok(written?)
    };
    write().with_context(|| format!("save the settings to {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_read_as_they_were_saved() {
        let directory =
            std::env::temp_dir().join(format!("mostop-settings-{}", std::process::id()));
        let path = directory.join("homenode/mostop.json");
        assert_eq!(load(&path).unwrap(), Settings::default());
        let settings = Settings {
            tree: true,
            hidden: vec!["why".to_owned()],
            ..Settings::default()
        };
        save(&path, &settings).unwrap();
        assert_eq!(load(&path).unwrap(), settings);
        fs::write(&path, "{\"tree\": true, \"unknown\": 1}").unwrap();
        let loaded = load(&path).unwrap();
        assert!(loaded.tree, "other versions have other keys");
        save(&path, &loaded).unwrap();
        let saved = fs::read_to_string(&path).unwrap();
        assert!(saved.contains("\"unknown\": 1"), "{saved}");
        fs::write(&path, "nonsense").unwrap();
        let error = format!("{:#}", load(&path).unwrap_err());
        assert!(error.contains("mostop.json"), "{error}");
        assert!(load(&directory).is_err(), "a directory");
        assert!(
            save(&path.join("below"), &settings).is_err(),
            "below a file"
        );
        let left: Vec<_> = fs::read_dir(path.parent().unwrap()).unwrap().collect();
        assert_eq!(left.len(), 1, "{left:?}");
        fs::remove_dir_all(directory).unwrap();
    }
}
