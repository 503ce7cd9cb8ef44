//! What a checkpoint needs of the processor on which it restarts. Pure.
//!
//! Features have the names of `/proc/cpuinfo`. A *level* is the list of those that `--processor` allows.

/// Every processor lists this feature, and no level does: it tells the two kinds of lists apart.
const OF_ALL: &str = "sse2";

/// Returns those of the `features` that are within a `level`.
pub fn within(features: &[String], level: Option<&[String]>) -> Vec<String> {
    let is_allowed = |name: &&String| level.is_none_or(|level| level.contains(name));
    features.iter().filter(is_allowed).cloned().collect()
}

/// Whether these needs are those of a level. Programs that ignore it may need more.
pub fn is_level(needs: &[String]) -> bool {
    !needs.iter().any(|name| name == OF_ALL)
}

/// Returns what a job needs that runs on a processor with the features `here`. `restarted`: the needs of its checkpoint, within the `level`.
pub fn needs(
    here: &[String],
    level: Option<&[String]>,
    restarted: Option<&[String]>,
) -> Vec<String> {
    match restarted {
        // Its processes pass the level on to their children, in the environment.
        Some(needs) if is_level(needs) => needs.to_vec(),
        _ => within(here, level),
    }
}

/// Checks that a processor with the features `here` meets these `needs`.
///
/// # Errors
/// What it lacks and what to do, for the user.
pub fn check(needs: &[String], here: &[String]) -> Result<(), String> {
    let missing = Vec::from_iter(
        needs
            .iter()
            .filter(|name| !here.contains(name))
            .map(String::as_str),
    );
    if missing.is_empty() {
        return Ok(());
    }
    // A terminal would obey control characters.
    let missing = missing.join(", ").replace(char::is_control, "?");
    Err(format!(
        "this processor lacks features that the process may use: {missing}. If it uses none of them, name its level, \
         as in --processor x86-64-v2"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(names: &str) -> Vec<String> {
        names.split(' ').map(str::to_owned).collect()
    }

    #[test]
    fn a_level_lasts_through_restarts_on_better_processors() {
        let (old, new, level) = (list("avx sse2"), list("avx avx2 sse2"), list("avx fma"));
        assert_eq!(needs(&old, None, None), old);
        assert_eq!(needs(&new, None, Some(&old)), new);
        let saved = needs(&new, Some(&level), None);
        assert_eq!(saved, ["avx"]);
        assert_eq!(needs(&new, None, Some(&saved)), saved);
        assert_eq!(check(&saved, &old), Ok(()));
        assert!(check(&new, &old).is_err_and(|why| why.contains("use: avx2. ")));
    }
}
