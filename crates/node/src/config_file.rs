//! The user's configuration file, as far as mosexec reads it, too. The daemon knows all of its keys.

use std::path::{Path, PathBuf};

use anyhow::Context;
use serde::de::Error;
use serde::{Deserialize, Deserializer};

/// What each confined job of the user gets, as by `--allow-read`, `--allow` and `--allow-net`.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Allow {
    /// Files and directories to read and execute.
    #[serde(deserialize_with = "absolute")]
    pub read: Vec<PathBuf>,
    /// Those to write, too.
    #[serde(deserialize_with = "absolute")]
    pub write: Vec<PathBuf>,
    /// The network.
    pub net: bool,
}

impl Allow {
    /// Reads the table `[allow]` of the [`usual`] file.
    ///
    /// # Errors
    /// The file cannot be read, or is wrong: with its name and line.
    pub fn of_user() -> anyhow::Result<Allow> {
        #[derive(Deserialize)]
        struct File {
            #[serde(default)]
            allow: Allow,
        }
        read(None, |text| Ok(toml::from_str::<File>(text)?.allow))
    }
}

/// Reads a list of paths that begin with `/` or `~/`.
///
/// # Errors
/// One does not.
pub fn absolute<'de, D: Deserializer<'de>>(value: D) -> Result<Vec<PathBuf>, D::Error> {
    let checked = |path: &PathBuf| {
        let absolute = Some(below_home(path)).filter(|path| path.is_absolute());
        absolute
            .ok_or_else(|| D::Error::custom(format!("{} must begin with / or ~/", path.display())))
    };
    Vec::deserialize(value)?.iter().map(checked).collect()
}

/// The file that is read if the command line names none.
pub fn usual() -> PathBuf {
    crate::api::paths::directory("XDG_CONFIG_HOME", ".config", "/etc").join("mosd.toml")
}

/// Has `parse` read this file, or else the [`usual`] one, which need not exist.
///
/// # Errors
/// It cannot be read, or `parse` fails: with the file's name.
pub fn read<T: Default>(
    file: Option<&Path>,
    parse: impl FnOnce(&str) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let path = file.map_or_else(usual, Path::to_owned);
    match std::fs::read(&path) {
        Ok(bytes) => String::from_utf8(without_mark(bytes))
            .context("is not UTF-8 text: save it as UTF-8")
            .and_then(|text| parse(&text))
            .with_context(|| path.display().to_string()),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound && file.is_none() => {
            Ok(T::default())
        }
        Err(error) => {
            Err(error).with_context(|| format!("read the configuration {}", path.display()))
        }
    }
}

/// As [`read`] of the [`usual`] file, which counts as missing if it is in the home directory of another user, as after su(1).
///
/// # Errors
/// As [`read`].
pub fn read_if_visible<T: Default>(
    parse: impl FnOnce(&str) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    if usual().exists() {
        read(None, parse)
    } else {
        Ok(T::default())
    }
}

/// A path that begins with `~/`, which is the user's home directory to a shell only.
pub fn below_home(path: &Path) -> PathBuf {
    match (path.strip_prefix("~"), std::env::var_os("HOME")) {
        (Ok(rest), Some(home)) => Path::new(&home).join(rest),
        _ => path.to_owned(),
    }
}

/// Returns a text as plain UTF-8 that was saved with a byte order mark, as UTF-8 or UTF-16. Other bytes stay as they are.
pub fn without_mark(bytes: Vec<u8>) -> Vec<u8> {
    let utf16 = |read: fn([u8; 2]) -> u16, rest: &[u8]| {
        let (pairs, odd) = rest.as_chunks::<2>();
        let units: Vec<u16> = pairs.iter().copied().map(read).collect();
        let text = String::from_utf16(&units).ok().filter(|_| odd.is_empty());
        text.map(String::into_bytes)
    };
    let plain = match &*bytes {
        [0xef, 0xbb, 0xbf, rest @ ..] => std::str::from_utf8(rest).ok().map(|_| rest.to_vec()),
        [0xff, 0xfe, rest @ ..] => utf16(u16::from_le_bytes, rest),
        [0xfe, 0xff, rest @ ..] => utf16(u16::from_be_bytes, rest),
        _ => None,
    };
    plain.unwrap_or(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allowances_are_absolute_paths() {
        let home = std::env::home_dir().unwrap_or_default();
        let parsed = |text| {
            toml::from_str::<Allow>(text)
                .map(|allow| allow.read)
                .map_err(|error| error.message().to_owned())
        };
        assert_eq!(
            parsed("read = ['~/a', '/b']"),
            Ok(vec![home.join("a"), "/b".into()])
        );
        assert_eq!(
            parsed("read = ['a']"),
            Err("a must begin with / or ~/".to_owned())
        );
    }

    #[test]
    fn every_way_to_save_a_text_is_read() {
        let text = "name = \"alpha\"\r\n# é";
        let utf16 = |write: fn(u16) -> [u8; 2]| -> Vec<u8> {
            let units = "\u{feff}".encode_utf16().chain(text.encode_utf16());
            units.flat_map(write).collect()
        };
        for saved in [
            text.as_bytes().to_vec(),
            [b"\xef\xbb\xbf", text.as_bytes()].concat(),
            utf16(u16::to_le_bytes),
            utf16(u16::to_be_bytes),
        ] {
            assert_eq!(without_mark(saved), text.as_bytes());
        }
        // Random bytes of a secret.
        for other in [
            &b"\xff\xfe\x00"[..],
            b"\xff\xfe\x00\xd8",
            b"\xef\xbb\xbf\xff",
            b"\xff",
        ] {
            assert_eq!(without_mark(other.to_vec()), other);
        }
    }
}
