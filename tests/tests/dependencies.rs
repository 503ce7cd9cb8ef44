//! The crates that Homenode is built from: their licences, and those of which it needs several versions.

use std::collections::BTreeMap;
use std::process::Command;

use serde_json::Value;
use testbed::programs::output;

/// Licences that let programs under Apache-2.0 include a crate. `docs/development.md` says what MPL-2.0 demands.
const ALLOWED: [&str; 8] = [
    "Apache-2.0",
    "BSD-2-Clause",
    "BSD-3-Clause",
    "ISC",
    "MIT",
    "MPL-2.0",
    "Unicode-3.0",
    "Zlib",
];
/// Crates of which other crates need different versions.
const DUPLICATES: [&str; 3] = ["getrandom", "nix", "syn"];

fn packages() -> Vec<Value> {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args([
        "metadata",
        "--offline",
        "--format-version=1",
        "--filter-platform=x86_64-unknown-linux-gnu",
    ]);
    let metadata: Value = serde_json::from_str(&output(&mut cargo).expect("cargo")).expect("JSON");
    metadata["packages"].as_array().expect("packages").clone()
}

/// Whether each part of an SPDX expression offers an allowed choice. That is stricter than necessary where parentheses are missing.
fn is_allowed(licence: &str) -> bool {
    let licence = licence.replace(['(', ')'], "").replace('/', " OR ");
    licence
        .split(" AND ")
        .all(|part| part.split(" OR ").any(|one| ALLOWED.contains(&one)))
}

#[test]
fn every_licence_is_allowed() {
    assert!(
        is_allowed("(MIT OR GPL-2.0) AND ISC") && !is_allowed("MIT AND GPL-2.0") && !is_allowed("")
    );
    for package in packages() {
        let licence = package["license"].as_str().unwrap_or_default();
        assert!(
            is_allowed(licence),
            "{} has the licence {licence:?}",
            package["name"]
        );
    }
}

#[test]
fn only_known_crates_have_several_versions() {
    let (packages, mut counts) = (packages(), BTreeMap::<_, u32>::new());
    for package in &packages {
        *counts
            .entry(package["name"].as_str().expect("a name"))
            .or_default() += 1;
    }
    counts.retain(|_, count| *count > 1);
    assert_eq!(Vec::from_iter(counts.into_keys()), DUPLICATES);
}

#[test]
fn cargo_install_builds_what_the_benchmarks_measure() {
    let profile = |manifest: &'static str| manifest.split_once("[profile.release]").map(|it| it.1);
    let installed = profile(include_str!("../../packaging/homenode/Cargo.toml"));
    assert!(installed.is_some() && installed == profile(include_str!("../../Cargo.toml")));
}
