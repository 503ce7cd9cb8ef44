//! The defaults of mosexec's options: first the variables, then the project's file, then the user's configuration.
//!
//! Whoever wrote a project may have written its file, so that file chooses no host, and shows the job nothing that
//! exists on a host.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use protocol::messages::supervisor_setup::There;
use serde::Serialize;
use toml::{Spanned, Value};

use crate::api::job_setup::{JOBS_MAX, JOBS_VARIABLE};
use crate::bring::Wanted;
use crate::{config_file, linger, ssh_hosts, there};

/// The name of a project's file.
pub const PROJECT_FILE: &str = ".homenode.toml";
const PROJECT_BYTES_MAX: u64 = 64 << 10;

/// How a command runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Way {
    /// As under `--whole`.
    Whole,
    /// As under `--tasks`.
    Tasks,
    /// As under `-j`.
    Jobs,
    /// It starts at home.
    Home,
}

struct Key {
    name: &'static str,
    variable: &'static str,
    /// What separates its values in the variable. Without any it has one value.
    separators: &'static str,
    /// The value without any setting.
    usual: Option<&'static str>,
    check: fn(&str) -> Result<(), String>,
}

#[rustfmt::skip]
const KEYS: [Key; 7] = [
    Key { name: "way", variable: "HOMENODE_WAY", separators: "", usual: Some("home"),
          check: |text| way(text).map(drop) },
    Key { name: "ssh", variable: "HOMENODE_SSH_HOSTS", separators: ", \t\n", usual: None,
          check: |text| ssh_hosts::check(text).map(drop) },
    Key { name: "jobs", variable: JOBS_VARIABLE, separators: "", usual: Some("false"),
          check: |text| jobs(text).map(drop) },
    Key { name: "linger", variable: "HOMENODE_LINGER", separators: "", usual: Some("10m"),
          check: |text| linger::parse(text).map(drop) },
    Key { name: "or_home", variable: "HOMENODE_OR_HOME", separators: "", usual: Some("false"),
          check: |text| switch(text).map(drop) },
    Key { name: "there", variable: "HOMENODE_THERE", separators: ":", usual: None, check: |_| Ok(()) },
    Key { name: "bring", variable: "HOMENODE_BRING", separators: ":", usual: None, check: |_| Ok(()) },
];
/// The keys whose values add up.
const LISTS: [&str; 2] = ["there", "bring"];

fn way(text: &str) -> Result<Way, String> {
    match text.to_lowercase().trim_start_matches('-') {
        "whole" => Ok(Way::Whole),
        "tasks" => Ok(Way::Tasks),
        "jobs" | "j" => Ok(Way::Jobs),
        "home" => Ok(Way::Home),
        _ => Err("expected whole, tasks, jobs or home".to_owned()),
    }
}

fn switch(text: &str) -> Result<bool, String> {
    match text.to_lowercase().as_str() {
        "true" | "yes" | "1" => Ok(true),
        "false" | "no" | "0" => Ok(false),
        _ => Err("expected true or false".to_owned()),
    }
}

fn jobs(text: &str) -> Result<Option<Option<u32>>, String> {
    match text.parse() {
        Ok(number @ 1..=JOBS_MAX) => Ok(Some(Some(number))),
        _ if text.eq_ignore_ascii_case("auto") => Ok(Some(None)),
        _ => (switch(text).map(|is_on| is_on.then_some(None)))
            .map_err(|_| format!("expected true, false, or a number from 1 to {JOBS_MAX}")),
    }
}

/// What one source says of one key.
#[derive(Debug, Serialize)]
pub struct Setting {
    /// As in the files.
    pub key: &'static str,
    /// Without any the key is turned off.
    pub values: Vec<String>,
    /// A variable, a file with its line, or `default`.
    pub source: String,
    #[serde(skip)]
    is_of_project: bool,
}

impl Key {
    fn set(&self, values: Vec<String>, source: String) -> anyhow::Result<Setting> {
        let name = self.name;
        for value in &values {
            (self.check)(value).map_err(|why| anyhow!("{name} has {value:?}: {why}"))?;
        }
        ensure!(
            values.len() <= 1 || !self.separators.is_empty(),
            "{name} takes one value, not a list"
        );
        Ok(Setting {
            key: name,
            values,
            source,
            is_of_project: false,
        })
    }

    fn of_variable(&self) -> Option<anyhow::Result<Setting>> {
        let text = std::env::var_os(self.variable)?;
        let text = text.to_string_lossy();
        let values = text.split(|letter| self.separators.contains(letter));
        let values = values.map(str::trim).filter(|value| !value.is_empty());
        let setting = self.set(values.map(Into::into).collect(), self.variable.into());
        Some(setting.context(self.variable))
    }
}

fn texts(value: Value) -> anyhow::Result<Vec<String>> {
    let text = |value| match value {
        Value::String(text) => Ok(text.trim().to_owned()),
        Value::Integer(number) => Ok(number.to_string()),
        Value::Boolean(is_on) => Ok(is_on.to_string()),
        other => bail!("expected text in quotes, not a {}", other.type_str()),
    };
    match value {
        Value::Array(values) => values.into_iter().map(text).collect(),
        value => Ok(vec![text(value)?]),
    }
}

/// Returns the settings in the `text` of a `file`. The user's has further keys, which the daemon checks.
///
/// # Errors
/// With the line that is wrong.
pub fn parse(text: &str, file: &Path, is_of_project: bool) -> anyhow::Result<Vec<Setting>> {
    let table: std::collections::BTreeMap<Spanned<String>, Value> = toml::from_str(text)?;
    let mut settings = Vec::new();
    for (name, value) in table {
        let line = 1 + text[..name.span().start].matches('\n').count();
        let (name, source) = (name.get_ref(), format!("{}:{line}", file.display()));
        let setting = match KEYS.iter().find(|key| key.name == name) {
            Some(key) if !is_of_project || name != "ssh" => {
                texts(value).and_then(|values| key.set(values, source))
            }
            Some(_) => Err(anyhow!(
                "a project chooses no host: run `mosctl setup HOST`"
            )),
            None if is_of_project => Err(anyhow!(
                "unknown key `{name}`: expected way, jobs, linger, or_home, there or bring"
            )),
            None => continue,
        };
        settings.push(Setting {
            is_of_project,
            ..setting.with_context(|| format!("line {line}"))?
        });
    }
    Ok(settings)
}

fn has_own_file(directory: &Path) -> bool {
    let meta = directory.join(PROJECT_FILE).metadata();
    meta.is_ok_and(|meta| meta.is_file() && meta.uid() == nix::unistd::geteuid().as_raw())
}

/// Returns the top of the project around a `directory`: the place of the nearest file of this user, or else of `.git`.
pub fn project_of(directory: &Path) -> Option<&Path> {
    let with_file = directory.ancestors().find(|top| has_own_file(top));
    with_file.or_else(|| directory.ancestors().find(|top| top.join(".git").exists()))
}

/// All settings, in their order of precedence.
#[derive(Debug, Default)]
pub struct Defaults {
    settings: Vec<Setting>,
    project: Option<PathBuf>,
}

impl Defaults {
    /// Reads those for a job in this `directory`, or those that no project has a say in.
    ///
    /// # Errors
    /// A variable or a file is wrong: with its name and line.
    pub fn read(directory: Option<&Path>) -> anyhow::Result<Defaults> {
        let variables = KEYS.iter().filter_map(Key::of_variable);
        let mut settings = variables.collect::<anyhow::Result<Vec<_>>>()?;
        let project = directory.and_then(project_of).map(Path::to_owned);
        if let Some(top) = project.as_ref().filter(|top| has_own_file(top)) {
            let file = top.join(PROJECT_FILE);
            ensure!(
                file.metadata()?.len() <= PROJECT_BYTES_MAX,
                "{} has more than {PROJECT_BYTES_MAX} bytes: shorten it",
                file.display()
            );
            settings.extend(config_file::read(Some(&file), |text| {
                parse(text, &file, true)
            })?);
        }
        let of_user = |text: &str| parse(text, &config_file::usual(), false);
        settings.extend(config_file::read_if_visible(of_user)?);
        for key in &KEYS {
            let usual = Vec::from_iter(key.usual.map(Into::into));
            settings.push(key.set(usual, "default".to_owned())?);
        }
        Ok(Defaults { settings, project })
    }

    /// Returns the settings of a `key` that count: the first, or of a list all before the first empty one.
    fn of(&self, key: &'static str) -> impl Iterator<Item = &Setting> {
        let all = self.settings.iter().filter(move |it| it.key == key);
        let is_list = LISTS.contains(&key);
        let adding = all
            .clone()
            .take_while(|it| is_list && !it.values.is_empty());
        all.take(adding.count().max(1))
    }

    /// Returns the settings that count.
    pub fn in_force(&self) -> impl Iterator<Item = &Setting> {
        KEYS.iter().flat_map(|key| self.of(key.name))
    }

    fn value<T>(&self, key: &'static str, parse: fn(&str) -> Result<T, String>) -> Option<T> {
        parse(self.of(key).next()?.values.first()?).ok()
    }

    /// Returns how a command runs whose options name no way.
    pub fn way(&self) -> Way {
        self.value("way", way).unwrap_or(Way::Home)
    }

    /// Returns the usual ssh hosts.
    pub fn hosts(&self) -> Vec<String> {
        self.of("ssh").flat_map(|it| it.values.clone()).collect()
    }

    /// Returns the option `-j`, with its number.
    pub fn jobs(&self) -> Option<Option<u32>> {
        self.value("jobs", jobs).flatten()
    }

    /// Returns the time of `--linger`.
    pub fn linger(&self) -> Duration {
        self.value("linger", linger::parse).unwrap_or_default()
    }

    /// Returns the option `--or-home`.
    pub fn or_home(&self) -> bool {
        self.value("or_home", switch).unwrap_or(false)
    }

    /// Has `read` take each path of a `key`, with the top of the project. Relative paths count only in a project.
    fn paths<T>(
        &self,
        key: &'static str,
        read: impl Fn(&str, &Path, bool) -> anyhow::Result<T>,
    ) -> anyhow::Result<Vec<T>> {
        let mut all = Vec::new();
        for setting in self.of(key) {
            for text in &setting.values {
                let is_relative = !text.starts_with(['/', '~']);
                let stays_within = is_relative && !text.split('/').any(|part| part == "..");
                let result = match self.project.as_deref() {
                    None if is_relative => continue,
                    _ if setting.is_of_project && !stays_within => Err(anyhow!(
                        "a project names only paths within itself: give the option --{key} instead"
                    )),
                    top => read(text, top.unwrap_or("/".as_ref()), setting.is_of_project),
                };
                all.push(
                    result.with_context(|| format!("{}: {key} has {text:?}", setting.source))?,
                );
            }
        }
        Ok(all)
    }

    /// Returns the directories of `--there`.
    ///
    /// # Errors
    /// A value cannot be obeyed: with its source, and the remedy.
    pub fn there(&self) -> anyhow::Result<Vec<There>> {
        let read = |text: &str, top: &Path, is_of_project: bool| {
            let all = there::parse(text, top)?;
            let is_within = |it: &There| it.path.starts_with(top) && it.path != top;
            ensure!(
                !is_of_project || !text.contains('=') && all.iter().all(is_within),
                "a project names only directories within itself: give the option --there instead"
            );
            Ok(all)
        };
        Ok(self.paths("there", read)?.concat())
    }

    /// Returns the patterns of `--bring`.
    ///
    /// # Errors
    /// As [`there`](Self::there).
    pub fn bring(&self) -> anyhow::Result<Vec<Wanted>> {
        self.paths("bring", |text, top, _| Wanted::parse(text, top, false))
    }
}

#[test]
fn a_project_names_nothing_outside_of_itself() {
    let top = tempfile::tempdir().unwrap();
    let top = top.path().canonicalize().unwrap();
    std::os::unix::fs::symlink("/usr", top.join("link")).unwrap();
    let paths = |text: &str| {
        std::fs::write(top.join(PROJECT_FILE), text).unwrap();
        let defaults = Defaults::read(Some(&top.join("below"))).ok()?;
        let directories = defaults.bring().and(defaults.there()).ok()?;
        Some(Vec::from_iter(directories.into_iter().map(|it| it.path)))
    };
    assert_eq!(
        paths("\u{feff}there = ['target']\r\n"),
        Some(vec![top.join("target")])
    );
    for value in [
        "/data", "a=/data", "../a", ".", "link/bin", "~/a", "link/b*",
    ] {
        assert_eq!(paths(&format!("there = ['{value}']")), None, "{value}");
    }
    for value in ["/data/*", "../a", "a/["] {
        assert_eq!(paths(&format!("bring = ['{value}']")), None, "{value}");
    }
    assert_eq!(paths("ssh = ['box']"), None);
}
