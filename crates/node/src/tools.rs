//! How a program is told a number of processes under `--jobs`: a row of the built-in table, or a `[[tool]]` of the configuration.

use std::collections::BTreeMap;

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize};

use crate::config_file;

/// Stands for the number in [`Tool::arguments`] and [`Tool::environment`].
pub const NUMBER: &str = "{n}";
/// Most tools in a configuration, and most bytes that one of them is given.
const TOOLS_MAX: usize = 256;
const TOLD_BYTES_MAX: usize = 4096;

/// A program that chooses a number of processes.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Tool {
    /// File names of the program or script. A version may follow, as in `python3.11`.
    pub names: Vec<String>,
    /// Texts of which the program or script has to contain one. Without any, the name is enough.
    pub signatures: Vec<String>,
    /// What it does with the number.
    pub kind: Kind,
    /// It is this tool only with one of these subcommands or options.
    pub commands: Vec<String>,
    /// A script of that name is not this tool.
    pub compiled: bool,
    /// Text that the program has in the versions that understand [`arguments`](Self::arguments).
    pub needs: Option<String>,
    /// Arguments that it gets.
    pub arguments: Vec<String>,
    /// Variables that it gets, unless they are set.
    pub environment: BTreeMap<String, String>,
    /// Without a number it runs one process at a time.
    pub serial: bool,

    /// Options by which the user gives a number.
    pub options: Vec<String>,
    /// Beginnings of options with which it is left alone.
    pub unless: Vec<String>,
    /// Variables that hold the user's number.
    pub variables: Vec<String>,
    /// Variables that hold options.
    pub option_variables: Vec<String>,
    /// Its configuration files. A path may begin with `~` or a `$VARIABLE`; a relative one is sought upwards from the working directory.
    pub files: Vec<String>,
    /// What precedes the user's number in those files, without spaces.
    pub settings: Vec<String>,

    /// Other options that take the next word as their value.
    pub valued: Vec<String>,
    /// One-letter options that another may follow in the same word.
    pub flags: String,
    /// Its first operand begins a command, whose options are not its own.
    pub runs_command: bool,
    /// What only code can express.
    pub special: Option<Special>,
}

/// What a tool does with a number.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// It runs so many commands, of which those beyond its native number may start late.
    Build,
    /// It runs so many commands, which have to start at once.
    #[default]
    Runner,
    /// It takes it for the number of cores.
    Counter,
    /// Nothing.
    Other,
}

/// The built-in tools that have code of their own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[expect(missing_docs, reason = "each is the program of its name")]
pub enum Special {
    Make,
    Ninja,
    Cargo,
    Rustc,
    Getconf,
    Grep,
    Python,
    Node,
    Taskset,
    Mosexec,
}

impl Tool {
    /// Whether it starts the job's programs.
    pub fn drives(&self) -> bool {
        matches!(self.kind, Kind::Build | Kind::Runner)
    }

    /// Whether there is a way to tell it a number.
    pub fn takes_number(&self) -> bool {
        !self.arguments.is_empty() || !self.environment.is_empty() || self.special.is_some()
    }

    fn check(&self) -> Result<(), String> {
        let is_name = |name: &String| !name.is_empty() && !name.contains(['/', '=', '\0']);
        let Some(name) = self
            .names
            .first()
            .filter(|_| self.names.iter().all(is_name))
        else {
            return Err(
                "a tool needs file names without a directory, such as names = [\"prove\"]"
                    .to_owned(),
            );
        };
        let told = String::from_iter(
            self.arguments
                .iter()
                .chain(self.environment.values())
                .map(String::as_str),
        );
        let fault = match () {
            () if !self.environment.keys().all(is_name) => {
                "a variable has no valid name".to_owned()
            }
            () if told.len() > TOLD_BYTES_MAX || told.contains('\0') => {
                format!("arguments and environment take at most {TOLD_BYTES_MAX} bytes, and no NUL")
            }
            () if !told.is_empty() && !told.contains(NUMBER) => {
                format!("write {NUMBER} for the number, as in arguments = [\"-j{NUMBER}\"]")
            }
            () => return Ok(()),
        };
        Err(format!("tool {name}: {fault}"))
    }
}

/// Reads the key `tool` of the configuration.
///
/// # Errors
/// What is wrong with a tool.
pub fn deserialize<'de, D: Deserializer<'de>>(value: D) -> Result<Vec<Tool>, D::Error> {
    let tools = Vec::<Tool>::deserialize(value)?;
    if tools.len() > TOOLS_MAX {
        return Err(D::Error::custom(format!(
            "there may be at most {TOOLS_MAX} tools"
        )));
    }
    tools
        .iter()
        .try_for_each(Tool::check)
        .map_err(D::Error::custom)?;
    Ok(tools)
}

/// Returns the tools of a TOML file.
///
/// # Errors
/// With the line that is wrong.
pub fn parse(text: &str) -> anyhow::Result<Vec<Tool>> {
    #[derive(Deserialize)]
    struct File {
        #[serde(default, deserialize_with = "deserialize")]
        tool: Vec<Tool>,
    }
    Ok(toml::from_str::<File>(text)?.tool)
}

/// Returns the tools of the user's configuration.
///
/// # Errors
/// The file cannot be read, or is wrong.
pub fn of_user() -> anyhow::Result<Vec<Tool>> {
    config_file::read_if_visible(parse)
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_wrong_tool_is_refused_with_the_remedy() {
        for (text, expected) in [
            ("arguments = ['-j{n}']", "such as names ="),
            ("names = ['/bin/a']", "without a directory"),
            ("names = ['a']\narguments = ['-j$N']", "write {n}"),
            (
                "names = ['a']\nenvironment = { 'A=' = '{n}' }",
                "no valid name",
            ),
            ("name = 'a'", "`names`"),
        ] {
            let error = super::parse(&format!("[[tool]]\n{text}"))
                .expect_err(text)
                .to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
