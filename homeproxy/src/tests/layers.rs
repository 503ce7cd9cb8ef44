//! The compiler keeps features out of the core. These tests keep the layers below from reaching up.

use std::fs;
use std::path::{Path, PathBuf};

/// Returns the lines of code of a module and of those in it, each with its file.
fn code_of(module: &str) -> Vec<(PathBuf, String)> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("src")
        .join(module);
    let (mut paths, mut lines) = (vec![directory.with_extension("rs"), directory], Vec::new());
    while let Some(path) = paths.pop() {
        if let Ok(entries) = fs::read_dir(&path) {
            paths.extend(entries.flatten().map(|entry| entry.path()));
            continue;
        }
        let text = fs::read_to_string(&path).expect("a source file");
        let code = text
            .lines()
            .filter(|line| !line.trim_start().starts_with("//"));
        lines.extend(code.map(|line| (path.clone(), line.to_owned())));
    }
    lines
}

#[test]
fn deputies_know_no_feature() {
    for (path, line) in code_of("process") {
        for named in line.split("crate::").skip(1) {
            let is_below = ["process", "hosts", "lock_order"]
                .iter()
                .any(|module| named.starts_with(module));
            assert!(is_below, "{}: {line}", path.display());
        }
    }
}

#[test]
fn the_core_knows_no_feature_and_does_not_sleep() {
    let forbidden = [
        "crate::checkpoint",
        "crate::features",
        "crate::parallelism",
        "crate::placement",
        "crate::recovery",
        "crate::shared_memory",
        ".intake()",
        ".recovery()",
        ".sharing_parent()",
        "sleep(",
    ];
    for (path, line) in code_of("tracer") {
        assert!(
            !forbidden.iter().any(|word| line.contains(word)),
            "{}: {line}",
            path.display()
        );
    }
}

#[test]
fn no_feature_keeps_the_whole_job() {
    // These are threads of their own, like lanes, and no features.
    let threads = ["offers.rs", "ushering.rs"];
    let features = [
        "checkpoint",
        "parallelism",
        "placement",
        "recovery",
        "shared_memory",
    ];
    for (path, line) in features.into_iter().flat_map(code_of) {
        let keeps_job = line.contains("Arc<Job>") && !line.contains("&Arc<Job>");
        assert!(
            !keeps_job || threads.iter().any(|name| path.ends_with(name)),
            "{}: {line}",
            path.display()
        );
    }
}
