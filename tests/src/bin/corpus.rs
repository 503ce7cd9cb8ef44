//! Third-party programs natively and as guests, a line each. Fails if one differs that is not known to.

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::{fs, io};

use homenode_tests::Way;
use homenode_tests::corpus::{Compared, FILES, LISTS, Program};

const SCRIPTS: &str = "corpus-jobs";
const USAGE: &str = "usage: corpus [OPTION] [WORD...]
Runs the programs in whose name a WORD occurs natively and on node 2.
  --jobs        only the jobs that compute; each runs a third time, moved every second
  --checkpoint  only those jobs; each is saved halfway, killed and restarted
  --both        runs them with all early answers of the host, and with those turned off
  --shuffle     moves the programs every 250 ms
  --packages    prints the Debian packages that the jobs need
  --scripts     writes the jobs into the directory corpus-jobs, for homenode-bench-cable";

fn main() -> ExitCode {
    let (options, words): (Vec<String>, Vec<String>) = std::env::args()
        .skip(1)
        .partition(|word| word.starts_with('-'));
    let named =
        LISTS.iter().copied().flatten().filter(|program| {
            words.is_empty() || words.iter().any(|word| program.name.contains(word))
        });
    match options.join(" ").as_str() {
        "" => compare(named, |program| program.compare(&[Way::Elsewhere])),
        "--jobs" => compare(named.filter(|program| program.is_job()), |job| {
            job.compare(&[Way::Elsewhere, Way::EverySecond])
        }),
        "--checkpoint" => compare(
            named.filter(|program| program.is_job()),
            Program::compare_restarted,
        ),
        "--both" => compare(named, |program| {
            program.compare(&[Way::Elsewhere, Way::Plain])
        }),
        "--shuffle" => compare(named, |program| program.compare(&[Way::Stirred])),
        "--packages" => {
            let all: BTreeSet<_> = named
                .flat_map(|program| program.packages.split_whitespace())
                .collect();
            println!("{}", Vec::from_iter(all).join(" "));
            ExitCode::SUCCESS
        }
        "--scripts" => match write_scripts(named.filter(|program| program.is_job())) {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => {
                eprintln!("corpus: write into {SCRIPTS}: {error}");
                ExitCode::FAILURE
            }
        },
        _ => {
            eprintln!("{USAGE}");
            ExitCode::from(2)
        }
    }
}

fn write_scripts(jobs: impl Iterator<Item = &'static Program>) -> io::Result<()> {
    fs::create_dir_all(format!("{SCRIPTS}/files"))?;
    for (name, content) in FILES {
        fs::write(format!("{SCRIPTS}/files/{name}"), content)?;
    }
    for job in jobs {
        let words = job.name.split(|letter: char| !letter.is_alphanumeric());
        let name = Vec::from_iter(words.filter(|word| !word.is_empty()).take(3)).join("-");
        fs::write(format!("{SCRIPTS}/{name}.sh"), job.script)?;
    }
    Ok(())
}

fn compare(
    programs: impl Iterator<Item = &'static Program>,
    run: impl Fn(&Program) -> Result<Compared, String>,
) -> ExitCode {
    let (mut same, mut known, mut different, mut skipped) = (0, 0, 0, 0);
    for program @ Program { name, gap, .. } in programs {
        match run(program) {
            Err(reason) => {
                skipped += 1;
                println!("{name} | NOT RUN: {reason}");
            }
            Ok(runs) if runs.differences.is_empty() => {
                same += 1;
                println!("{name} {} | same", runs.summary);
            }
            Ok(runs) if gap.is_empty() => {
                different += 1;
                println!("{name} {} | DIFFERENT", runs.summary);
                println!("    {}", runs.differences.join("\n    "));
            }
            Ok(runs) => {
                known += 1;
                println!("{name} {} | different, as known: it {gap}", runs.summary);
            }
        }
    }
    println!(
        "{same} the same, {known} different as known, {different} different, {skipped} not run"
    );
    ExitCode::from(u8::from(different > 0))
}
