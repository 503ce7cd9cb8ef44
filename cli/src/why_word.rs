//! The word in the column `WHY`, for the reason that a job gives as a sentence. `mosps --why` shows the sentence.

/// Beginning of the reason of a process that a system call has brought home.
const CALLED: &str = "it called ";

/// Phrases of reasons, each with its word. The first match counts.
const WORDS: &[(&str, &str)] = &[
    ("--lock", "locked"),
    ("snapshots take", "snapshots"),
    ("--home", "home-only"),
    ("its home is node", "guest"),
    ("is stopped", "stopped"),
    ("main thread", "no-main-thread"),
    ("has the memory of", "vfork"),
    ("shared memory", "shared-memory"),
    ("shares memory", "shared-memory"),
    ("--together", "shared-memory"),
    ("has mapped", "mapped-file"),
    ("mapped file", "mapped-file"),
    ("at home opens", "shared-file"),
    ("io_uring", "io_uring"),
    ("userfaultfd", "userfaultfd"),
    ("perf_event_open", "perf_event"),
    ("timer of CPU time", "cpu-timer"),
    ("seccomp", "seccomp"),
    ("namespace", "namespace"),
    ("setuid", "setuid"),
    ("32-bit", "32-bit"),
    ("PR_SET_MDWE", "mdwe"),
    ("AMX", "amx"),
    ("instruction", "cpu-features"),
    ("limit", "limit"),
    ("threads", "threads"),
    ("guests", "no-host"),
];

/// Returns the word for `reason`: the name of the system call if one is to blame.
pub(crate) fn of(reason: &str) -> &str {
    if let Some(call) = reason.strip_prefix(CALLED) {
        let is_of_name = |letter: char| letter.is_ascii_alphanumeric() || letter == '_';
        let name = call.split(|letter| !is_of_name(letter)).next();
        if let Some(name) = name.filter(|name| !["", "a", "shared"].contains(name)) {
            return name;
        }
    }
    let found = WORDS.iter().find(|(phrase, _)| reason.contains(phrase));
    found.map_or("other", |(_, word)| word)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reasons_become_words() {
        for (reason, word) in [
            ("it is locked (--lock)", "locked"),
            ("it called io_uring_setup", "io_uring_setup"),
            ("it called mmap of a file: it has no name any more", "mmap"),
            ("it shares memory with process 7", "shared-memory"),
            ("something new", "other"),
        ] {
            assert_eq!(of(reason), word);
        }
    }

    #[test]
    fn the_manual_explains_every_word() {
        let page = include_str!("../../docs/usage.md");
        for (_, word) in WORDS {
            assert!(page.contains(&format!("`{word}`")), "{word}");
        }
    }
}
