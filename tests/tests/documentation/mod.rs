//! Runs the commands that the documentation shows, and checks the files, options and links that it names.

mod pages;
mod session;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use homenode_tests::{mosexec, tool};

use pages::{Page, pages, root};
use session::Session;

/// Commands that no test runs, by their beginnings, and why. Of these the programs, files, packages and options that
/// they name must exist.
const NOT_RUN: &[(&str, &str)] = &[
    ("./run.sh", "builds the project"),
    ("./test.sh", "builds the project and runs this test"),
    ("until curl ", "waits for the notice of a cloud"),
    ("cargo ", "builds, or tests for minutes"),
    ("tests/decoders/run", "./test.sh --long runs it"),
    ("HOMENODE_BLESS=1 cargo ", "writes into the source tree"),
    ("SEED=7 ./test.sh ", "tests for minutes"),
    ("SHUFFLE_MS=10 ./test.sh ", "tests for minutes"),
    (
        "target/release/homenode-bench",
        "takes minutes, and the machine for itself",
    ),
    ("bench/", "takes minutes, and the machine for itself"),
    (
        "KERNELS=",
        "starts virtual machines, as tests/tests/machines.rs does",
    ),
    (
        "tests/machines/",
        "starts virtual machines, as tests/tests/machines.rs does",
    ),
    ("MOVES=1000 ./test.sh ", "tests for minutes"),
    ("ssh ", "needs a server, as tests/tests/ssh/ makes them"),
    ("srun ", "needs Slurm"),
    ("sbatch ", "needs Slurm; tests/tests/slurm.rs does the same"),
    ("podman ", "needs Podman and an image"),
    ("kubectl ", "needs Kubernetes"),
    ("sed ", "needs Kubernetes"),
    (
        "packaging/",
        "builds for minutes; tests/tests/package.rs uses it",
    ),
    (
        "apt ",
        "changes the machine; tests/tests/package.rs does the same",
    ),
    ("tar ", "unpacks what was not built"),
    ("export PATH=", "is of no use without that"),
    (
        "export HOMENODE_BIN_DIR=",
        "is for commands that are not run",
    ),
];

/// Options in the text that belong to programs of others, or to `./test.sh`.
const OPTIONS_OF_OTHERS: &[&str] = &[
    "--init",
    "--build",
    "--exclusive",
    "--cpus-per-task",
    "--long",
    "--timer",
    "--git",
    "--cores",
    "--parallel",
    "--test",
    "--now",
    "--path",
    "--release",
    "--user",
    "--workspace",
    "--cap-add",
    "--device",
    "--security-opt",
];

/// The pages with commands that are run, one test each.
macro_rules! run {
    ($($test:ident: $page:literal)*) => {
        $(#[test] fn $test() { run_commands($page, &[]); })*
        const RUN: &[&str] = &[$($page),*];
    };
}

run! {
    readme: "README.md"
    tutorial: "docs/tutorial.md"
    whole: "docs/whole.md"
    server: "docs/server.md"
    builds: "docs/builds.md"
    python_and_r: "docs/python-and-r.md"
    long_jobs: "docs/long-jobs.md"
    lasting_cluster: "docs/cluster.md"
    faq: "docs/faq.md"
    agents: "docs/agents.md"
    uninstall: "docs/uninstall.md"
    balancing: "docs/reference/balancing.md"
    checkpoints: "docs/reference/checkpoints.md"
    cluster: "docs/reference/cluster.md"
    parallel: "docs/reference/parallel.md"
    security: "docs/reference/security.md"
    ssh: "docs/reference/ssh.md"
    surviving: "docs/reference/surviving.md"
    usage: "docs/reference/commands.md"
}

/// Programs in commands that `./test.sh` does not install.
const OPTIONAL: [&str; 3] = ["parallel", "snakemake", "Rscript"];

#[test]
fn optional_programs() {
    let (installed, missing): (Vec<_>, _) = OPTIONAL.iter().partition(|name| tool(name).is_some());
    for name in missing {
        eprintln!("NOT RUN: {name} is not installed");
    }
    if !installed.is_empty() {
        run_commands("docs/reference/parallel.md", &installed);
        run_commands("docs/python-and-r.md", &installed);
    }
}

fn is_run(line: &str) -> bool {
    !NOT_RUN.iter().any(|(start, _)| line.starts_with(start))
}

/// Makes nodes alpha and beta a cluster, as `docs/cluster.md` shows it.
fn make_cluster(session: &mut Session) {
    let all = Page::read("docs/cluster.md").commands();
    let is_last = |line: &str| line.starts_with("mosctl nodes");
    let until = all.iter().position(|command| is_last(&command.line));
    let until = until.expect("the page shows the cluster that it has made");
    all[..=until]
        .iter()
        .for_each(|command| session.run(command));
}

/// Runs the commands of a page; of those with [`OPTIONAL`] programs only the `wanted` ones.
fn run_commands(name: &str, wanted: &[&str]) {
    let commands = Page::read(name).commands();
    let mut session = Session::new();
    session.sets_up = commands
        .iter()
        .any(|command| command.line.starts_with("mosctl setup"));
    if !commands.iter().any(|command| command.line == "mosctl init") {
        // The page's commands are for the cluster that it creates.
        let nodes: BTreeSet<_> = commands.iter().filter_map(|c| c.node.as_ref()).collect();
        if !nodes.is_empty() {
            make_cluster(&mut session);
        }
    }
    let is_wanted = |line: &str| {
        let mut used = OPTIONAL
            .iter()
            .filter(|name| line.contains(&format!(" {name} ")));
        used.all(|name| wanted.contains(name))
    };
    let commands = commands
        .iter()
        .filter(|command| is_run(&command.line) && is_wanted(&command.line));
    commands.for_each(|command| session.run(command));
}

#[test]
fn every_page_with_commands_is_run() {
    for page in pages() {
        let runs = page.commands().iter().any(|command| is_run(&command.line));
        assert_eq!(runs, RUN.contains(&page.name.as_str()), "{}", page.name);
    }
}

/// Returns the command lines of a program, and the help of each: `mosctl` has one for each of its commands.
fn help_texts(program: &str) -> Vec<(String, String)> {
    let file = mosexec().with_file_name(program);
    let ask = |words: &[&str]| {
        let mut command = Command::new(&file);
        let said = command.args(words).arg("--help").env_clear().output();
        let said = said.unwrap_or_else(|error| panic!("{program} cannot be run: {error}"));
        let line = [&[program], words].concat().join(" ");
        (line, String::from_utf8_lossy(&said.stdout).into_owned())
    };
    let mut texts = vec![ask(&[])];
    let (_, commands) = texts[0].1.split_once("Commands:\n").unwrap_or_default();
    let commands = commands.lines().take_while(|line| !line.is_empty());
    let names = commands.filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    let names = names.filter(|name| !["", "help"].contains(name));
    let further = Vec::from_iter(names.map(|name| ask(&[name])));
    texts.extend(further);
    texts
}

fn help(program: &str) -> String {
    String::from_iter(help_texts(program).into_iter().map(|(_, text)| text))
}

#[test]
fn the_page_of_options_is_what_the_help_says() {
    let mut page = "# Options\n\nThis page is generated from `--help` of each program. [commands.md](commands.md) and \
        [cluster.md](cluster.md#mosctl) explain more.\n"
        .to_owned();
    for (line, text) in PROGRAMS.iter().flat_map(|program| help_texts(program)) {
        let heading = if line.contains(' ') { "###" } else { "##" };
        let text = Vec::from_iter(text.lines().map(str::trim_end)).join("\n");
        page += &format!("\n{heading} {line}\n\n```text\n{text}\n```\n");
    }
    let path = root().join("docs/reference/options.md");
    if std::env::var_os("HOMENODE_BLESS").is_some() {
        fs::write(&path, &page).expect("the page can be written");
    }
    assert!(
        fs::read_to_string(&path).is_ok_and(|written| written == page),
        "docs/reference/options.md is outdated: HOMENODE_BLESS=1 ./test.sh the_page_of_options"
    );
}

#[test]
fn the_short_help_of_mosexec_fits_one_screen() {
    let said = Command::new(mosexec()).arg("-h").output().expect("mosexec");
    let text = String::from_utf8_lossy(&said.stdout);
    assert!(
        text.contains("Examples:") && text.lines().count() <= 24,
        "{text}"
    );
    assert!(text.lines().all(|line| line.len() <= 80), "{text}");
}

#[test]
fn the_examples_in_the_help_run() {
    let mut session = Session::new();
    make_cluster(&mut session);
    let text = help("mosexec");
    let examples = text
        .lines()
        .filter_map(|line| line.strip_prefix("  mosexec "));
    // A comment follows each, and no container is to stay.
    let examples = examples.filter_map(|line| line.split("  ").next());
    let examples: Vec<_> = examples
        .map(|line| line.replace("--whole", "--whole --linger 0"))
        .map(|line| line.replace("--tasks", "--tasks --linger 0"))
        .collect();
    assert_eq!(examples.len(), 4, "{text}");
    for example in examples {
        session.run(&pages::Command {
            line: format!("mosexec {example}"),
            node: Some("alpha".to_owned()),
            output: None,
        });
    }
}

/// Options that begin with two dashes.
fn options(text: &str) -> BTreeSet<String> {
    let is_part = |c: char| c.is_ascii_alphanumeric() || c == '-';
    let words = text.split(|c| !is_part(c));
    let options = words.filter(|word| word.starts_with("--") && word.len() > 2);
    options.map(str::to_owned).collect()
}

const PROGRAMS: &[&str] = &["mosexec", "migrate", "mosps", "mostop", "mosctl", "mosd"];
const TOOLS: &[&str] = &[
    "fuzz",
    "homenode-bench",
    "homenode-bench-real",
    "homenode-bench-moves",
    "simulate",
];

#[test]
fn commands_that_are_not_run_exist() {
    let manifests = manifests();
    for page in pages() {
        for command in page.commands() {
            if is_run(&command.line) {
                continue;
            }
            let line = command.line.split(" #").next().unwrap_or_default().trim();
            let words: Vec<&str> = line.split_whitespace().collect();
            let named = words
                .windows(2)
                .filter(|pair| ["-p", "--bin"].contains(&pair[0]));
            for pair in named {
                let entry = format!("name = \"{}\"", pair[1]);
                assert!(
                    manifests.contains(&entry),
                    "{line}: there is no {}",
                    pair[1]
                );
            }
            for file in words.iter().filter(|word| word.ends_with(".sh")) {
                assert!(root().join(file).exists(), "{line}: there is no {file}");
            }
            // The options behind the name of a program of ours, or behind `--` for one that cargo runs.
            let programs = || PROGRAMS.iter().chain(TOOLS);
            let is_named =
                |word: &str| programs().find(|name| word.rsplit('/').next() == Some(**name));
            let Some((at, program)) =
                (0..words.len()).find_map(|at| Some((at, is_named(words[at])?)))
            else {
                continue;
            };
            let rest = &words[at + 1..];
            let rest = rest.strip_prefix(&["--"]).unwrap_or(rest);
            // Behind a further `--` stands the command of a job.
            let own = rest.split(|word| *word == "--").next().unwrap_or_default();
            let unknown: Vec<String> = options(&own.join(" "))
                .difference(&options(&help(program)))
                .cloned()
                .collect();
            assert!(unknown.is_empty(), "{line}: {program} has no {unknown:?}");
        }
    }
}

/// All manifests of the workspace, one after the other.
fn manifests() -> String {
    let directories = [root(), root().join("crates"), root().join("bench")];
    let entries = directories
        .iter()
        .flat_map(|d| fs::read_dir(d).expect("a directory"));
    let manifests = entries.map(|entry| entry.expect("an entry").path().join("Cargo.toml"));
    manifests
        .filter_map(|file| fs::read_to_string(file).ok())
        .collect()
}

#[test]
fn options_in_the_text_exist() {
    let known: BTreeSet<String> = PROGRAMS
        .iter()
        .chain(TOOLS)
        .flat_map(|p| options(&help(p)))
        .collect();
    for page in pages()
        .iter()
        .filter(|page| page.name != "docs/reference/syscalls.md")
    {
        let named: BTreeSet<String> = page.code().into_iter().flat_map(options).collect();
        let unknown: Vec<_> = named.difference(&known).collect();
        let unknown: Vec<_> = unknown
            .into_iter()
            .filter(|option| !OPTIONS_OF_OTHERS.contains(&option.as_str()))
            .collect();
        assert!(
            unknown.is_empty(),
            "{}: no program has {unknown:?}",
            page.name
        );
    }
}

#[test]
fn every_option_is_documented() {
    let pages = [
        "docs/reference/commands.md",
        "docs/reference/cluster.md",
        "docs/reference/whole.md",
        "docs/reference/server.md",
    ]
    .map(Page::read);
    let documented: BTreeSet<String> = pages
        .iter()
        .flat_map(|page| page.code())
        .flat_map(options)
        .collect();
    // The help of the two viewers, which the page of options repeats, says all that there is to say.
    for program in ["mosexec", "migrate", "mosctl", "mosd"] {
        let mut unknown = options(&help(program));
        unknown.retain(|option| !documented.contains(option));
        // Which all programs have.
        unknown.remove("--help");
        unknown.remove("--version");
        assert!(
            unknown.is_empty(),
            "no page says what {unknown:?} of {program} does"
        );
    }
}

#[test]
fn links_lead_to_pages_and_headings() {
    for page in pages() {
        let directory = Path::new(&page.name)
            .parent()
            .expect("a directory")
            .to_owned();
        for link in page
            .links()
            .into_iter()
            .filter(|link| !link.contains("://"))
        {
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = match file {
                "" => page.name.clone(),
                file => directory.join(file).display().to_string(),
            };
            assert!(
                root().join(&target).exists(),
                "{}: {link} leads nowhere",
                page.name
            );
            let is_there = anchor.is_empty() || Page::read(&target).has_anchor(anchor);
            assert!(is_there, "{}: {link} names no heading", page.name);
        }
    }
}

#[test]
fn named_files_exist() {
    let directories = [
        "bench",
        "cli",
        "crates",
        "daemon",
        "homeproxy",
        "whole",
        "loader",
        "runtime",
        "tests",
    ];
    let mut files = Vec::new();
    directories
        .iter()
        .for_each(|name| sources(&root().join(name), &mut files));
    for page in pages() {
        for word in page
            .code()
            .into_iter()
            .filter(|word| !word.contains([' ', '*']))
        {
            let is_there = match word.split_once('/') {
                Some((first, _)) if directories.contains(&first) => root().join(word).exists(),
                // Beside one that is named in full.
                _ if word.ends_with(".rs") => files.iter().any(|file| file.ends_with(word)),
                _ => true,
            };
            assert!(is_there, "{}: there is no {word}", page.name);
        }
    }
}

#[test]
fn pages_that_messages_and_comments_name_exist() {
    let mut files =
        Vec::from(["run.sh", "test.sh", "packaging/homenode.7"].map(|name| root().join(name)));
    for name in [
        "bench",
        "cli",
        "crates",
        "daemon",
        "homeproxy",
        "whole",
        "loader",
        "runtime",
        "tests",
    ] {
        sources(&root().join(name), &mut files);
    }
    for file in files {
        let text = fs::read_to_string(&file).expect("a text");
        let words = text.split(|c: char| !c.is_ascii_alphanumeric() && !"/-.".contains(c));
        let words = words.map(|word| word.trim_end_matches('.'));
        for page in words.filter(|word| word.starts_with("docs/") && word.ends_with(".md")) {
            let file = file.display();
            assert!(root().join(page).exists(), "{file}: there is no {page}");
        }
    }
}

#[test]
fn the_tests_that_the_page_on_security_names_exist() {
    let mut files = Vec::new();
    ["crates", "daemon", "homeproxy", "runtime", "whole", "tests"]
        .iter()
        .for_each(|name| sources(&root().join(name), &mut files));
    let code: String = files
        .iter()
        .filter_map(|file| fs::read_to_string(file).ok())
        .collect();
    let page = Page::read("docs/reference/security.md");
    let named = Vec::from_iter(
        page.code()
            .into_iter()
            .filter(|word| word.matches('_').count() > 2),
    );
    assert!(named.len() > 15, "{named:?}");
    for test in named {
        assert!(
            code.contains(&format!("fn {test}(")),
            "there is no test {test}"
        );
    }
}

/// Adds all source files below a directory.
fn sources(directory: &Path, files: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(directory).expect("a directory of sources") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            sources(&path, files);
        } else if path.extension().is_some_and(|kind| kind == "rs") {
            files.push(path);
        }
    }
}
