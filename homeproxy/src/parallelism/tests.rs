//! Reads command lines and configurations as the tools do.

use std::path::Path;

use sys::invocation::Invocation;

use super::scope::Scope;
use super::table::Table;
use super::wish::Wish::{self, All, Number, Other};

/// Words with `=` before the program are its environment; `_` is a space in those.
fn invocation(command: &str) -> Invocation {
    let is_variable = |word: &&str| word.contains('=');
    let spaced = |word: &str| {
        word.split_once('=')
            .map(|(name, value)| format!("{name}={}", value.replace('_', " ")).into())
    };
    Invocation {
        environment: command.split(' ').map_while(spaced).collect(),
        arguments: command
            .split(' ')
            .skip_while(is_variable)
            .map(Vec::from)
            .collect(),
    }
}

fn wish(command: &str, directory: &Path) -> Option<Wish> {
    let call = invocation(command);
    let found = Table::with(&[]).find(&call.words());
    Wish::of(
        found.first().expect(command),
        &call,
        directory,
        &super::wish::read,
    )
}

#[test]
fn only_a_tools_own_options_are_the_users_number() {
    for (command, expected) in [
        ("make -sj2", Some(Number(2))),
        ("make -j 3 -j1", Some(Number(1))),
        ("make -j all", Some(Other)),
        ("MAKEFLAGS=j2 make", Some(Number(2))),
        ("MAKEFLAGS=s_-j1 gmake", Some(Number(1))),
        ("MAKEFLAGS=_--_A=-j1 make -Cjava A=1", None),
        ("make -sC a -f b all", None),
        ("make clean all", Some(Wish::InOrder)),
        ("make fs/ a.o", None),
        ("cargo build --jobs=2", Some(Number(2))),
        ("cargo run -- -j2", None),
        ("cargo run --bin a input -j2", None),
        ("CARGO_BUILD_JOBS=2 cargo build", Some(Number(2))),
        (
            "CARGO_ALIAS_SLOW=build_-j1 cargo +nightly slow",
            Some(Number(1)),
        ),
        ("cargo --config build.jobs=2 build", Some(Number(2))),
        ("cargo-nextest nextest run -- --nocapture", Some(Other)),
        ("ninja -j 2", Some(Number(2))),
        ("go test ./... -p 1", Some(Number(1))),
        ("go build -pgo=off -trimpath", None),
        ("go run main.go -p 80", None),
        ("OMP_NUM_THREADS=2 nproc", Some(Number(2))),
        ("fdfind -e jpg -x convert {}", None),
        ("fd -HIj2 --exec xz", Some(Number(2))),
        ("perl /bin/parallel --halt 1 -kj2 xz", Some(Number(2))),
        ("perl /bin/parallel --semaphore xz", Some(Other)),
        ("perl /bin/parallel sort -S 1G -j2", None),
        ("python3.11 -m snakemake -pc all", Some(All)),
    ] {
        assert_eq!(wish(command, "/none".as_ref()), expected, "{command}");
    }
}

#[test]
fn a_number_in_a_configuration_file_is_the_users() -> std::io::Result<()> {
    for (name, content, command, expected) in [
        (
            ".cargo/config.toml",
            "\u{feff}[build]\r\njobs = 2",
            "cargo build",
            Some(Number(2)),
        ),
        (
            ".cargo/config",
            "[alias]\na = 'c -q'\nc = ['build', '--jobs=1']",
            "cargo a",
            Some(Number(1)),
        ),
        (
            ".cargo/config",
            "[alias]\na = 'build --jobs=1'\nx = 'run --'",
            "cargo x -j2",
            None,
        ),
        (".cargo/config", "[alias]\na = 'a'", "cargo a", None),
        (
            ".config/go/env",
            "GOFLAGS=-p=2 -v",
            "HOME=. GOENV= go build",
            Some(Number(2)),
        ),
        (
            ".config/nextest.toml",
            "test-threads = 3 # few",
            "cargo-nextest nextest r",
            Some(Number(3)),
        ),
        (
            ".parallel/config",
            "--jobs 2",
            "HOME=. parallel xz",
            Some(Number(2)),
        ),
        (
            ".parallel/config",
            "--joblog a\n# -j2",
            "HOME=. parallel xz",
            None,
        ),
        (
            "a/Makefile",
            "MAKEFLAGS += -r -j1",
            "make -C a",
            Some(Number(1)),
        ),
        (
            "Makefile",
            "ifdef A\n ifeq (a,b)\n endif\nMAKEFLAGS += -j2\nendif",
            "make",
            None,
        ),
        (
            "Makefile",
            "define A\nMAKEFLAGS += -j2\nendef",
            "make",
            None,
        ),
        (
            "Makefile",
            "ifdef A\nelse ifdef B\nendif # A\nMAKEFLAGS += -j2",
            "make",
            Some(Number(2)),
        ),
        (
            "Makefile",
            "MAKEFLAGS := --jobs=$(shell nproc)",
            "make",
            Some(Other),
        ),
    ] {
        let home = tempfile::TempDir::new()?;
        std::fs::create_dir_all(home.path().join(name).with_file_name(""))?;
        std::fs::write(home.path().join(name), content)?;
        assert_eq!(wish(command, home.path()), expected, "{content}");
    }
    Ok(())
}

#[test]
fn options_are_added_where_the_tool_takes_them() {
    for (command, expected) in [
        ("ninja -t clean", Some(1)),
        ("go -C a build", Some(4)),
        ("go build -C a .", Some(4)),
        ("go env", None),
        ("/bin/sh ./go build", None),
        ("sh -c parallel", None),
        ("perl -w parallel xz", Some(3)),
        ("node --test", Some(1)),
        ("node script.js --test", None),
        ("cargo-nextest nextest __double-spawn -- run", None),
    ] {
        let found = Table::with(&[]).find(&invocation(command).words());
        let driver = found.iter().find(|found| found.tool.drives());
        assert_eq!(driver.map(|found| found.line.room), expected, "{command}");
    }
}

#[test]
fn the_first_command_of_an_added_make_is_added_too() {
    let mut budget = cluster::slots::Budget::default();
    let mut start = |scope: &Scope, pid, tool| {
        budget.forked(pid, tool, 1);
        scope.of_command(pid)
    };
    let [native, added] = [2, 3].map(|pid| start(&Scope::default(), pid, 1));
    let linkers = [start(&native, 4, 2), start(&added, 5, 3)];
    assert_eq!(
        linkers.each_ref().map(|it| it.is_added(&budget)),
        [false, true]
    );
    [4, 2].into_iter().for_each(|pid| budget.ended(pid));
    assert!(!linkers[1].is_added(&budget));
}
