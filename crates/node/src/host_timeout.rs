//! The longest wait for a silent host, as users write and read it. Pure.

use std::time::Duration;

/// Seconds that stand for a wait without end.
pub const FOREVER: u64 = u64::MAX;
const UNITS: [(&str, u64); 6] = [
    ("d", 86_400),
    ("h", 3600),
    ("min", 60),
    ("m", 60),
    ("s", 1),
    ("", 1),
];

/// Returns the seconds that `text` means.
///
/// # Errors
/// In words, what is expected.
pub fn parse(text: &str) -> Result<u64, String> {
    let seconds = seconds(text).or(text
        .trim()
        .eq_ignore_ascii_case("forever")
        .then_some(FOREVER));
    let least = protocol::contact::SILENT_AFTER.as_secs();
    seconds.filter(|seconds| *seconds >= least).ok_or_else(|| format!("expected a time of at least {least} seconds, such as 90s, 15m or 2h, or the word forever"))
}

/// Returns the seconds of a number with a unit, or without.
pub fn seconds(text: &str) -> Option<u64> {
    let text = text.trim().to_ascii_lowercase();
    let in_unit = |(unit, seconds): (&str, u64)| {
        text.strip_suffix(unit)?
            .trim_end()
            .parse::<u64>()
            .ok()?
            .checked_mul(seconds)
    };
    UNITS.into_iter().find_map(in_unit)
}

/// Returns a finite time in the largest unit that keeps its seconds.
pub fn shown(time: Duration) -> String {
    let seconds = time.as_secs();
    let (unit, each) = UNITS
        .into_iter()
        .find(|(_, each)| seconds >= *each && seconds.is_multiple_of(*each))
        .unwrap_or(("s", 1));
    format!("{} {unit}", seconds / each)
}

#[test]
fn times_are_read_as_people_write_them() {
    for (text, seconds) in [
        ("90", 90),
        ("90s", 90),
        ("15 min", 900),
        ("15M", 900),
        ("2h", 7200),
        ("Forever", FOREVER),
    ] {
        assert_eq!(parse(text), Ok(seconds), "{text}");
    }
    for text in ["", "0", "-5", "1.5h", "5ms", "99999999999999999d"] {
        assert!(parse(text).is_err(), "{text}");
    }
    assert_eq!(
        [900, 90].map(Duration::from_secs).map(shown),
        ["15 min", "90 s"]
    );
}
