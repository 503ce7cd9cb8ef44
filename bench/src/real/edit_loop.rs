//! Editing and building in a large tree: `--whole` beside rsync there, ssh, and rsync back over a login that is kept.

use std::fmt::Write;
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use testbed::cable::Shape;
use testbed::programs::output;
use testbed::rack::Rack;
use testbed::server::{self, NAME};

use crate::job::Job;
use crate::set_up::SetUp;

const MAKE: &str = "make -rs";
const EDIT: &str = "echo >> Documentation/index.rst";
const SEARCH: &str = "sh -c 'git status --short; git grep -c homenode; true'";
const SSH: &str = "ssh -oControlMaster=auto -oControlPersist=600 -oControlPath=~/login";
/// The edits of which the median counts, and the pause before each.
const EDITS: usize = 5;
const PAUSE: Duration = Duration::from_secs(1);

/// The laptop's user, and the table of what it has timed.
struct User {
    rack: Rack,
    table: String,
}

/// Runs the loop in both ways, and prints a table. Fails if a result is wrong.
pub(crate) fn measure(job: &Job, cable: Shape) -> Result<()> {
    let set_up = SetUp::Whole(cable);
    println!("{}", set_up.describe());
    let mut user = User {
        rack: set_up.start()?,
        table: "| | seconds | MB from home |\n|---|---|---|\n".to_owned(),
    };
    let sources = job.call("clean; pwd")?;
    user.sh(
        "",
        &format!(
            "for copy in first second; do cp -r '{}' $copy; done",
            sources.trim()
        ),
    )?;
    user.time("the laptop alone", "first", MAKE)?;
    let rsync = format!("rsync -az -e '{SSH}'");
    let by_rsync = format!(
        "{rsync} --delete --exclude '/out/*' ./ {NAME}:tree; {SSH} {NAME} 'cd tree; {MAKE}'; {rsync} {NAME}:tree/out/ out"
    );
    user.sh(
        "first",
        &format!("rm out/*; {SSH} {NAME} true > /dev/null 2>&1"),
    )?;
    user.build("rsync and ssh", &by_rsync)?;
    user.check("first")?;
    user.sh("", &format!("{SSH} -qO exit {NAME}"))?;
    job.hide_files(&user.rack)?;
    server::strip(&user.rack)?;
    let whole = format!("mosexec -q --whole --ssh {NAME}");
    let make = format!("{whole} {MAKE}");
    user.build("`--whole`", &make)?;
    user.sh("first", &format!("mosctl containers --end; {EDIT}"))?;
    user.time("`--whole`, an edit in a new container", "first", &make)?;
    user.check("first")?;
    user.time("`--whole`, a second checkout", "second", &make)?;
    user.check("second")?;
    // Another content in each file, so that the server has none.
    user.sh(
        "",
        &format!("mosctl containers --end; cp -r '{}' third", sources.trim()),
    )?;
    user.sh(
        "third",
        "find . -type f -exec sh -c 'for file; do echo \"$file\" >> \"$file\"; done' - {} +",
    )?;
    user.sh("third", "git init -q; git add .; git -c gc.auto=0 -c user.name=a -c user.email=a commit -qm all; sleep 1; git status")?;
    user.time(
        "`git status` and `git grep`, on the laptop",
        "third",
        SEARCH,
    )?;
    user.time(
        "the same under `--whole`, first",
        "third",
        &format!("{whole} {SEARCH}"),
    )?;
    user.sh("", "mosctl containers --end")?;
    print!("\n{}", user.table);
    Ok(())
}

impl User {
    fn sh(&self, directory: &str, script: &str) -> Result<String> {
        let script = format!("umask 022; cd ./{directory}; {script}");
        output(server::command(&self.rack, &["sh", "-ec", &script]).stdin(Stdio::null()))
    }

    /// Returns the seconds that a script takes, and the megabytes that it sends.
    fn cost(&self, directory: &str, script: &str) -> Result<(f64, f64)> {
        let ([before, _], began) = (self.rack.carried()?, Instant::now());
        self.sh(directory, script)?;
        let (seconds, [after, _]) = (began.elapsed().as_secs_f64(), self.rack.carried()?);
        Ok((seconds, (after - before) as f64 / 1e6))
    }

    fn add(&mut self, name: &str, (seconds, megabytes): (f64, f64)) -> Result<()> {
        Ok(writeln!(
            self.table,
            "| {name} | {seconds:.2} | {megabytes:.1} |"
        )?)
    }

    fn time(&mut self, name: &str, directory: &str, script: &str) -> Result<()> {
        self.add(name, self.cost(directory, script)?)
    }

    /// Times the first run of one `way` to build, and its runs after an edit.
    fn build(&mut self, way: &str, script: &str) -> Result<()> {
        self.time(&format!("{way}, first"), "first", script)?;
        let edit = |_| {
            std::thread::sleep(PAUSE);
            self.sh("first", EDIT)
                .and_then(|_| self.cost("first", script))
        };
        let mut costs = (0..EDITS).map(edit).collect::<Result<Vec<_>>>()?;
        costs.sort_by(|one, other| one.0.total_cmp(&other.0));
        self.add(&format!("{way}, an edit"), costs[EDITS / 2])
    }

    /// Compares what has been built with the laptop's own result, and removes it.
    fn check(&self, directory: &str) -> Result<()> {
        let sum = "cat out/* | cksum; rm out/*";
        let (built, right) = (
            self.sh(directory, sum)?,
            self.sh(directory, &format!("{MAKE}; {sum}"))?,
        );
        ensure!(built == right, "the result differs from the laptop's own");
        Ok(())
    }
}
