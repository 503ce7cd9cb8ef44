//! For how long a container of whole jobs waits for the next one.

use std::time::Duration;

use serde::de::Error;
use serde::{Deserialize, Deserializer};

use crate::{config_file, host_timeout};

const USUAL: Duration = Duration::from_secs(600);
const SECONDS_MAX: u64 = 7 * 86_400;

/// Reads the time as users write it.
///
/// # Errors
/// In words, what is expected.
pub fn parse(text: &str) -> Result<Duration, String> {
    let seconds = host_timeout::seconds(text).filter(|seconds| *seconds <= SECONDS_MAX);
    seconds
        .map(Duration::from_secs)
        .ok_or_else(|| "expected a time of at most 7 days, such as 0, 90s, 15m or 2h".to_owned())
}

/// Reads the key `linger`: such a text, or a number of seconds.
///
/// # Errors
/// As [`parse`].
pub fn deserialize<'de, D: Deserializer<'de>>(value: D) -> Result<Option<Duration>, D::Error> {
    let text = match toml::Value::deserialize(value)? {
        toml::Value::String(text) => text,
        toml::Value::Integer(seconds) => seconds.to_string(),
        _ => String::new(),
    };
    parse(&text)
        .map(Some)
        .map_err(|why| D::Error::custom(format!("linger: {why}, in quotes")))
}

/// Returns the time by the user's configuration.
///
/// # Errors
/// The file is wrong: with its name and line.
pub fn of_user() -> anyhow::Result<Duration> {
    #[derive(Deserialize)]
    struct File {
        #[serde(default, deserialize_with = "deserialize")]
        linger: Option<Duration>,
    }
    Ok(
        config_file::read_if_visible(|text| Ok(toml::from_str::<File>(text)?.linger))?
            .unwrap_or(USUAL),
    )
}
