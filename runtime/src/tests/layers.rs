//! These tests keep each module from importing a higher one. The order is that of the table in `lib.rs`.

use std::fs;
use std::path::{Path, PathBuf};

fn sources() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("src")
}

/// Returns the modules of the table, the lowest first.
fn layers() -> Vec<&'static str> {
    let lines = include_str!("../lib.rs").lines();
    let rows = lines.filter_map(|line| line.strip_prefix("//! |"));
    rows.filter_map(|row| row.split('|').nth(1)?.split('`').nth(1))
        .collect()
}

/// Returns the files of a module and of those in it, each with its code. Comments and unit tests are left out.
fn code_of(module: &str) -> Vec<(PathBuf, String)> {
    let directory = sources().join(module);
    let (mut paths, mut files) = (vec![directory.with_extension("rs")], Vec::new());
    paths.extend(directory.is_dir().then_some(directory));
    while let Some(path) = paths.pop() {
        if let Ok(entries) = fs::read_dir(&path) {
            paths.extend(entries.flatten().map(|entry| entry.path()));
        } else if !path.ends_with("tests.rs") {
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

/// Returns the modules that `code` names after `crate::`, also within braces.
fn imports(code: &str) -> Vec<&str> {
    let mut modules = Vec::new();
    for path in code.split("crate::").skip(1) {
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
    assert_eq!(imports(code), ["a", "d", "g", "h"]);
}

#[test]
fn the_table_has_each_module_once() {
    let entries = fs::read_dir(sources()).expect("the sources").flatten();
    let names = entries.filter_map(|entry| Some(entry.path().file_stem()?.to_str()?.to_owned()));
    let mut modules =
        Vec::from_iter(names.filter(|name| !["lib", "main", "tests"].contains(&&**name)));
    modules.sort();
    modules.dedup();
    let mut listed = layers();
    listed.sort_unstable();
    assert_eq!(listed, modules);
}

#[test]
fn no_module_imports_a_higher_one() {
    let layers = layers();
    for (level, module) in layers.iter().enumerate() {
        for (path, code) in code_of(module) {
            for import in imports(&code) {
                assert!(
                    layers[..=level].contains(&import),
                    "{} imports {import}",
                    path.display()
                );
            }
            let depth = path.components().count() - sources().components().count();
            assert!(
                !code.contains(&"super::".repeat(depth)),
                "{} leaves its module by `super`",
                path.display()
            );
        }
    }
}

#[test]
fn the_small_parts_know_neither_process_nor_thread() {
    for (path, code) in code_of("guest") {
        let knows = words(&code).any(|word| ["Process", "Thread"].contains(&word));
        assert!(!knows || path.ends_with("guest.rs"), "{}", path.display());
    }
}
