//! What a confined job was denied, and the options that would allow it.
//!
//! The user pastes them, and a hostile host chooses what is denied. So they never open `/`, the home directory, or keys.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use node::api::job::shown;
use node::api::job_setup::Right;

use crate::grants::{self, Index};

/// Most denials that are kept, that are named, and most paths in a hint.
const KEPT_MAX: usize = 1000;
const NAMED_MAX: usize = 3;
const HINTED_MAX: usize = 20;

/// Directories that only hold those of unrelated programs.
#[rustfmt::skip]
const COLLECTIONS: &[&str] = &[
    "/home", "/media", "/mnt", "/run", "/run/user", "/srv", "/tmp", "/var", "/var/cache", "/var/lib", "/var/log", "/var/tmp",
    "~/.cache", "~/.config", "~/.local", "~/.local/share", "~/.local/state",
];
/// Places of keys, whether they exist yet or not.
#[rustfmt::skip]
const KEYS: &[&str] = &[
    "~/.cargo/credentials.toml", "~/.cache/huggingface/token", "~/.cache/homenode", "~/.config/gcloud", "~/.config/gh",
    "~/.config/git/credentials", "~/.config/homenode", "~/.config/rclone", "~/.config/chromium", "~/.config/google-chrome",
    "~/.gem/credentials", "~/.gradle/gradle.properties", "~/.m2/settings.xml", "~/.local/share/keyrings",
    "~/.local/state/homenode", "/var/lib/homenode",
];
/// Names of keys in any directory.
#[rustfmt::skip]
const KEY_NAMES: &[&str] = &[
    ".aws", ".azure", ".docker", ".env", ".git-credentials", ".gnupg", ".kube", ".mozilla", ".netrc", ".npmrc",
    ".password-store", ".pgpass", ".pypirc", ".ssh", ".vault-token", ".Xauthority", "credentials", "credentials.json",
    "credentials.toml", "id_ecdsa", "id_ed25519", "id_rsa", "token",
];
/// What belongs together. Tools stop at their first denial, so each part would cost the user another attempt.
#[rustfmt::skip]
const TOOLS: &[&[(&str, Right)]] = &[
    &[("~/.rustup", Right::Read), ("~/.cargo/bin", Right::Read), ("~/.cargo/config.toml", Right::Read),
      ("~/.cargo/config", Right::Read), ("~/.cargo/git", Right::Read), ("~/.cargo/registry", Right::Read)],
    &[("~/go", Right::Read), ("~/sdk", Right::Read), ("~/.config/go", Right::Read), ("~/.cache/go-build", Right::All)],
    &[("/dev/ptmx", Right::All), ("/dev/pts", Right::All)],
];

/// What a job has tried.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Denial {
    /// Changing this file or directory.
    Write(PathBuf),
    /// Reading it.
    Read(PathBuf),
    /// Any socket of the network.
    Network,
    /// System V IPC, or message queues.
    Ipc,
    /// In words. No option is offered.
    Other(String),
}

impl Denial {
    fn path(&self) -> Option<&Path> {
        match self {
            Denial::Write(path) | Denial::Read(path) => Some(path),
            _ => None,
        }
    }

    fn in_words(&self) -> String {
        match self {
            Denial::Write(path) => format!("writing {}", quoted(path)),
            Denial::Read(path) => format!("reading {}", quoted(path)),
            Denial::Network => "the network".to_owned(),
            Denial::Ipc => "System V IPC and message queues".to_owned(),
            Denial::Other(what) => what.clone(),
        }
    }
}

/// The denials of a job.
#[derive(Default)]
pub struct Denials(BTreeSet<Denial>);

impl Denials {
    /// Records a denial.
    pub fn note(&mut self, denial: Denial) {
        if self.0.len() < KEPT_MAX || denial.path().is_none() {
            self.0.insert(denial);
        }
    }

    /// Returns the lines for the user. The last one has the options, if any would help.
    pub fn lines(&self, layout: &Layout, granted: &Index) -> Vec<String> {
        let met = self
            .0
            .iter()
            .filter_map(Denial::path)
            .filter(|path| is_named_like_key(path));
        let keys = Vec::from_iter(layout.keys.iter().map(PathBuf::as_path).chain(met));
        let (mut wanted, mut lifted, mut closed) = (Vec::new(), Vec::new(), Vec::new());
        let mut others = Vec::new();
        for denial in &self.0 {
            let grant = match denial {
                Denial::Write(path) => layout.widened(path, Right::All, &keys),
                Denial::Read(path) => layout.widened(path, Right::Read, &keys),
                Denial::Ipc => Some((crate::own_shm::SHM.into(), Right::All)),
                Denial::Network | Denial::Other(_) => None,
            };
            match (&grant, denial) {
                (Some(_), _) | (_, Denial::Network) => lifted.push(denial.in_words()),
                (_, Denial::Other(_)) => others.push(denial.in_words()),
                _ => closed.push(denial.in_words()),
            }
            wanted.extend(grant);
        }
        let mut parts = layout.parts_of_tools(&wanted);
        parts.retain(|(path, right)| !granted.allows(path, *right));
        wanted.extend(parts);
        let mut options = options(wanted);
        if self.0.contains(&Denial::Network) {
            options.push("--allow-net".to_owned());
        }
        let line = |what: &[String], advice: &str| {
            (!what.is_empty()).then(|| format!("--confine has denied {}{advice}", listed(what)))
        };
        let lines = [
            line(&others, ""),
            line(
                &closed,
                ": that might open your keys or start-up files, so allow it only for hosts that you trust",
            ),
            line(
                &lifted,
                &format!(": if the job needs that, add {}", options.join(" ")),
            ),
        ];
        lines.into_iter().flatten().collect()
    }
}

/// Where the user's things are.
pub struct Layout {
    home: PathBuf,
    /// The job's working directory.
    work: PathBuf,
    keys: Vec<PathBuf>,
}

impl Layout {
    fn new(home: PathBuf, work: PathBuf) -> Layout {
        let mut layout = Layout {
            home,
            work,
            keys: Vec::new(),
        };
        layout.keys = KEYS.iter().map(|key| layout.path(key)).collect();
        layout
    }

    /// Of a job in directory `work` that has the environment of this process.
    pub fn of(work: PathBuf) -> Layout {
        let path_in = |variable| std::fs::canonicalize(std::env::var_os(variable)?).ok();
        let mut layout = Layout::new(path_in("HOME").unwrap_or_else(|| "/".into()), work);
        for variable in ["SSH_AUTH_SOCK", "XDG_RUNTIME_DIR", "XAUTHORITY"] {
            layout.keys.extend(path_in(variable));
        }
        // A link to a directory of dotfiles, for instance.
        let linked = KEY_NAMES
            .iter()
            .filter_map(|name| layout.home.join(name).canonicalize().ok());
        layout.keys.extend(Vec::from_iter(linked));
        layout
    }

    fn path(&self, written: &str) -> PathBuf {
        let path = written
            .strip_prefix("~/")
            .map_or_else(|| written.into(), |rest| self.home.join(rest));
        path.canonicalize().unwrap_or(path)
    }

    /// Returns the outermost directory around `path` that is about one thing and has no keys, or else `path` if that has none.
    fn widened(&self, path: &Path, right: Right, keys: &[&Path]) -> Option<(PathBuf, Right)> {
        let is_harmless = |place: &&Path| {
            let is_start_up_file = place.parent() == Some(&self.home) && place.is_file();
            !(self.home.starts_with(place)
                || keys
                    .iter()
                    .any(|key| key.starts_with(place) || place.starts_with(key))
                || place.ancestors().any(is_named_like_key)
                || KEY_NAMES.iter().any(|name| place.join(name).exists())
                || place.starts_with(grants::SETTINGS)
                || is_start_up_file && right == Right::All)
        };
        let is_about_one_thing = |place: &&Path| {
            !self.work.starts_with(place)
                && !COLLECTIONS
                    .iter()
                    .any(|written| self.path(written) == *place)
                && !grants::is_of_system(place)
        };
        let around = path
            .ancestors()
            .skip(1)
            .filter(is_about_one_thing)
            .filter(is_harmless);
        let place = around.last().or(Some(path).filter(is_harmless))?;
        Some((place.to_owned(), right))
    }

    /// Returns the existing parts of those tools of which one is `wanted`.
    fn parts_of_tools(&self, wanted: &[(PathBuf, Right)]) -> Vec<(PathBuf, Right)> {
        let parts = |tool: &&[(&str, Right)]| {
            Vec::from_iter(
                tool.iter()
                    .map(|(written, right)| (self.path(written), *right)),
            )
        };
        let is_wanted =
            |(part, _): &(PathBuf, Right)| wanted.iter().any(|(path, _)| path.starts_with(part));
        let tools = TOOLS
            .iter()
            .map(parts)
            .filter(|parts| parts.iter().any(is_wanted));
        tools.flatten().filter(|(part, _)| part.exists()).collect()
    }
}

fn is_named_like_key(path: &Path) -> bool {
    path.file_name()
        .is_some_and(|name| KEY_NAMES.iter().any(|key| name == *key))
}

/// Returns the options for what is `wanted`, without those that another one includes.
fn options(mut wanted: Vec<(PathBuf, Right)>) -> Vec<String> {
    wanted.sort_by(|a, b| (&a.0, a.1 == Right::Read).cmp(&(&b.0, b.1 == Right::Read)));
    let mut kept: Vec<(PathBuf, Right)> = Vec::new();
    for (path, right) in wanted {
        if !kept
            .iter()
            .any(|(above, has)| path.starts_with(above) && (*has == Right::All || *has == right))
        {
            kept.push((path, right));
        }
    }
    let option = |(path, right): &(PathBuf, Right)| match right {
        Right::All => format!("--allow {}", quoted(path)),
        _ => format!("--allow-read {}", quoted(path)),
    };
    kept.iter().take(HINTED_MAX).map(option).collect()
}

fn listed(all: &[String]) -> String {
    match all.split_at_checked(NAMED_MAX) {
        Some((named, rest)) if !rest.is_empty() => {
            format!("{}, and {} more", named.join(", "), rest.len())
        }
        _ => all.join(", "),
    }
}

/// Returns a path as a shell takes it: the job chooses the name, and the user may paste the line.
pub(crate) fn quoted(path: &Path) -> String {
    let text = shown(&path.to_string_lossy());
    let is_plain = |c: char| c.is_alphanumeric() || "/._-+".contains(c);
    match text.chars().all(is_plain) {
        true => text,
        false => format!("'{}'", text.replace('\'', r"'\''")),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// Returns the options for paths that were to be read, or with `>` written.
    fn hint(denied: &[&str]) -> String {
        let home = tempfile::tempdir().unwrap();
        let layout = Layout::new(
            home.path().canonicalize().unwrap(),
            home.path().join("src/work"),
        );
        for file in [
            ".rustup/settings.toml",
            ".cargo/bin/cargo",
            ".cargo/registry/a",
            ".bashrc",
            "app/.env",
            "app/lib/a",
        ] {
            fs::create_dir_all(layout.home.join(file).parent().unwrap()).unwrap();
            fs::write(layout.home.join(file), "").unwrap();
        }
        let mut denials = Denials::default();
        for written in denied {
            denials.note(match written.strip_prefix('>') {
                Some(written) => Denial::Write(layout.path(written)),
                None => Denial::Read(layout.path(written)),
            });
        }
        let lines = denials.lines(&layout, &Index::of(&[])).join("\n");
        let options = lines.split_once(", add ").unwrap_or_default().1;
        options.replace(layout.home.to_str().unwrap(), "~")
    }

    #[test]
    fn hints_name_whole_directories() {
        for (denied, options) in [
            (
                &["~/.cache/tool/10/entry", "~/.cache/tool/11/entry"][..],
                "--allow-read ~/.cache/tool",
            ),
            (
                &["~/.cache/tool/10/entry", ">~/.cache/tool/11"],
                "--allow ~/.cache/tool",
            ),
            (&["~/venv/pyvenv.cfg"], "--allow-read ~/venv"),
            (&["~/src/other/include/a.h"], "--allow-read ~/src/other"),
            (&["~/app/lib/a"], "--allow-read ~/app/lib"),
            (
                &["/var/lib/tool/a/b", "/srv/a b/c"],
                "--allow-read '/srv/a b' --allow-read /var/lib/tool",
            ),
            (&[">/usr/lib/tool/cache"], "--allow /usr/lib/tool/cache"),
            (
                &["~/.rustup/settings.toml"],
                "--allow-read ~/.cargo/bin --allow-read ~/.cargo/registry --allow-read ~/.rustup",
            ),
        ] {
            assert_eq!(hint(denied), options, "{denied:?}");
        }
    }

    #[test]
    fn hints_never_open_keys() {
        for denied in [
            "/",
            "~/",
            ">~/",
            "~/..",
            "~/.ssh/config",
            "~/.git-credentials",
            "~/.cargo/credentials.toml",
            ">~/.cargo",
            "~/.config",
            "~/.config/gh/hosts.yml",
            "~/app",
            "~/app/.env",
            "~/tool/deep/token",
            ">~/.bashrc",
            "/etc/shadow",
        ] {
            assert_eq!(hint(&[denied]), "", "{denied}");
        }
        assert_eq!(
            hint(&["~/tool/deep/token", "~/tool/lib/a"]),
            "--allow-read ~/tool/lib"
        );
    }
}
