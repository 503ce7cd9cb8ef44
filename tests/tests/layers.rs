//! No module of the runtime, of the home proxy or of whole jobs imports a higher one. The order is that of the table in
//! each `lib.rs`.

use std::fs;
use std::path::{Path, PathBuf};

const CRATES: [&str; 3] = ["runtime", "homeproxy", "whole"];

fn sources(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../{name}/src"))
}

/// Returns the modules in the table of crate `name`, the lowest first.
fn layers(name: &str) -> Vec<String> {
    table_in(&sources(name).join("lib.rs"))
}

/// Returns the modules in the first table of a `file`.
fn table_in(file: &Path) -> Vec<String> {
    let text = fs::read_to_string(file).expect("a source file");
    let rows = text.lines().skip_while(|line| !line.starts_with("//! |"));
    let rows = rows.map_while(|line| line.strip_prefix("//! |"));
    rows.filter_map(|row| Some(row.split('|').nth(1)?.split('`').nth(1)?.to_owned()))
        .collect()
}

/// Returns the files of a module and of those in it, each with its code. Comments and unit tests are left out.
fn code_of(name: &str, module: &str) -> Vec<(PathBuf, String)> {
    let directory = sources(name).join(module);
    let (mut paths, mut files) = (vec![directory.with_extension("rs")], Vec::new());
    paths.extend(directory.is_dir().then_some(directory));
    while let Some(path) = paths.pop() {
        if let Ok(entries) = fs::read_dir(&path) {
            paths.extend(entries.flatten().map(|entry| entry.path()));
        } else if path.extension() == Some("rs".as_ref()) && !path.ends_with("tests.rs") {
            let text = fs::read_to_string(&path).expect("a source file");
            let text = text
                .split("#[cfg(test)]\nmod tests {")
                .next()
                .unwrap_or_default();
            let code = text
                .lines()
                .filter(|line| !line.trim_start().starts_with("//"));
            files.push((path, Vec::from_iter(code).join("\n")));
        }
    }
    files
}

fn words(code: &str) -> impl Iterator<Item = &str> {
    code.split(|c: char| !c.is_alphanumeric() && c != '_')
        .filter(|word| !word.is_empty())
}

/// Returns the modules that `code` names after `parent`, also within braces.
fn imports<'a>(code: &'a str, parent: &str) -> Vec<&'a str> {
    let mut modules = Vec::new();
    for path in code.split(parent).skip(1) {
        let Some(group) = path.strip_prefix('{') else {
            modules.extend(words(path).next());
            continue;
        };
        let mut depth = 0;
        for item in group.split(';').next().unwrap_or_default().split(',') {
            modules.extend(words(item).next().filter(|_| depth == 0));
            depth += item.matches('{').count() as isize - item.matches('}').count() as isize;
        }
    }
    modules
}

#[test]
fn imports_are_found_in_paths_and_groups() {
    let code =
        "use crate::a::{b, c};\nuse crate::{\n    d::{e, f},\n    g,\n};\ncrate::h::i(j, k);";
    assert_eq!(imports(code, "crate::"), ["a", "d", "g", "h"]);
}

#[test]
fn the_table_has_each_module_once() {
    for name in CRATES {
        let entries = fs::read_dir(sources(name)).expect("the sources").flatten();
        let names =
            entries.filter_map(|entry| Some(entry.path().file_stem()?.to_str()?.to_owned()));
        let mut modules =
            Vec::from_iter(names.filter(|file| !["lib", "main", "tests"].contains(&&**file)));
        modules.sort();
        modules.dedup();
        let mut listed = layers(name);
        listed.sort_unstable();
        assert_eq!(listed, modules);
    }
}

#[test]
fn no_module_imports_a_higher_one() {
    CRATES.into_iter().for_each(check_imports);
}

fn check_imports(name: &str) {
    let layers = layers(name);
    for (level, module) in layers.iter().enumerate() {
        for (path, code) in code_of(name, module) {
            for import in imports(&code, "crate::") {
                assert!(
                    layers[..=level].iter().any(|lower| lower == import),
                    "{} imports {import}",
                    path.display()
                );
            }
            let depth = path.components().count() - sources(name).components().count();
            assert!(
                !code.contains(&"super::".repeat(depth)),
                "{} leaves its module by `super`",
                path.display()
            );
        }
    }
}

#[test]
fn the_three_programs_of_whole_jobs_import_only_what_they_share() {
    for program in ["client", "deputy", "host"] {
        for (path, code) in code_of("whole", program) {
            let mut imports = imports(&code, "crate::");
            imports.retain(|import| ![program, "shared"].contains(import));
            assert_eq!(imports, [""; 0], "{}", path.display());
        }
    }
}

#[test]
fn the_parts_of_whole_jobs_have_layers_too() {
    for part in ["shared", "host", "deputy"] {
        let directory = sources("whole").join(part);
        let layers = table_in(&directory.with_extension("rs"));
        let files = fs::read_dir(&directory).expect("the sources").flatten();
        let modules = files.filter(|entry| entry.path().is_file());
        assert_eq!(modules.count(), layers.len(), "{part}");
        for (level, module) in layers.iter().enumerate() {
            for (path, code) in code_of("whole", &format!("{part}/{module}")) {
                let depth = path.components().count() - directory.components().count();
                let parents = [format!("crate::{part}::"), "super::".repeat(depth)];
                // What the part's own file defines is in no layer, and so out of reach.
                for import in parents.iter().flat_map(|parent| imports(&code, parent)) {
                    let is_lower = layers[..=level].iter().any(|lower| lower == import);
                    let is_basic =
                        part == "shared" && ["by_proc", "error", "locate"].contains(&import);
                    assert!(is_lower || is_basic, "{} imports {import}", path.display());
                }
            }
        }
    }
}

#[test]
fn the_small_parts_of_a_guest_know_neither_process_nor_thread() {
    for (path, code) in code_of("runtime", "guest") {
        let knows = words(&code).any(|word| ["Process", "Thread"].contains(&word));
        assert!(!knows || path.ends_with("guest.rs"), "{}", path.display());
    }
}

/// Features add methods to deputies, which need no import.
#[test]
fn the_core_at_home_calls_no_feature_and_does_not_sleep() {
    for (path, code) in code_of("homeproxy", "tracer") {
        for word in [".intake()", ".recovery()", ".sharing_parent()", "sleep("] {
            assert!(!code.contains(word), "{}: {word}", path.display());
        }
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
    let files = features.map(|module| code_of("homeproxy", module));
    for (path, code) in files.into_iter().flatten() {
        let keeps_job = code.replace("&Arc<Job>", "").contains("Arc<Job>");
        assert!(
            !keeps_job || threads.iter().any(|name| path.ends_with(name)),
            "{}",
            path.display()
        );
    }
}
