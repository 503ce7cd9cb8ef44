//! What a setting looks like that was not understood: the documented one that it is like.

use toml::de::Error;

/// All settings with their defaults, as `docs/reference/configuration.md` shows them. What has none begins with `#`.
pub(super) const ALL: &str = include_str!("example.toml");

/// An error in this text, with an example of what the line may have been meant to be.
pub(super) fn explained(text: &str, error: &Error) -> anyhow::Error {
    let said = error.to_string();
    let line = error.span().and_then(|span| {
        let from = text.get(..span.start)?.rfind('\n').map_or(0, |end| end + 1);
        text.get(from..)?.lines().next()
    });
    match line.and_then(like) {
        Some(example) => anyhow::anyhow!("{}\nfor instance {example}", said.trim_end()),
        None => anyhow::anyhow!("{}", said.trim_end()),
    }
}

/// The documented line that sets what `line` does, and where it belongs.
fn like(line: &str) -> Option<String> {
    let wanted = Some(key(line)).filter(|key| !key.is_empty())?;
    let mut place = "above the first [table]".to_owned();
    for shown in ALL.lines() {
        let shown = shown.trim_start_matches("# ");
        let setting = shown.split(" #").next().unwrap_or_default().trim();
        if key(shown) == wanted {
            return Some(match setting.starts_with('[') {
                true => setting.to_owned(),
                false => format!("{place}: {setting}"),
            });
        }
        if setting.starts_with('[') {
            place = format!("below {setting}");
        }
    }
    None
}

/// What a line sets, however people write that: a key, or a table in brackets.
fn key(line: &str) -> String {
    let end = line.find(['=', ':', '#']).unwrap_or(line.len());
    let key = line[..end].trim().trim_matches('"');
    key.to_lowercase().replace('-', "_")
}

#[cfg(test)]
mod tests {
    use crate::config::Config;

    #[test]
    fn what_is_not_understood_is_shown_as_it_should_be() {
        for (text, expected) in [
            (
                "Name = \"a\"",
                "for instance above the first [table]: name = \"alpha\"",
            ),
            ("name = a", "above the first [table]: name = \"alpha\""),
            ("name: a", "above the first [table]: name = \"alpha\""),
            (
                "[guests]\nnice = 5\nname = \"a\"",
                "above the first [table]: name = \"alpha\"",
            ),
            (
                "migrate = false",
                "for instance below [balance]: migrate = true",
            ),
            ("[Guests]\nnice = 5", "for instance [guests]"),
            ("[guests]\nJobs-Max = 5", "below [guests]: jobs_max = 256"),
            ("[guests]\ncpus = \"0-1\"", "below [guests]: cpus = [0, 1]"),
            ("peers = \"beta\"", "peers = [\"alpha\", \"10.0.0.2:7746\"]"),
            ("listen = 7746", "listen = \"0.0.0.0:7746\""),
            ("address = \"10.0.0.1/24\"", "address = \"10.0.0.1\""),
        ] {
            let error =
                Config::parse(text).map_or_else(|error| error.to_string(), |_| String::new());
            assert!(error.ends_with(expected), "{text:?}: {error}");
        }
    }
}
