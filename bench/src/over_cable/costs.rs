//! Checks the costs of `cluster::distance` against the cable. Each check returns measured / predicted time.

use anyhow::{Context, Result};
use cluster::distance::{self, Distance};
use cluster::link::Traffic;
use testbed::cable::Shape;
use testbed::rack::{HOME, Rack};

type Check = fn(&Rack, Distance) -> Result<f64>;

pub(crate) const CHECKS: [(&str, Check); 4] = [
    ("true", |pair, distance| program(pair, distance, "true")),
    ("calls", |pair, distance| {
        program(pair, distance, "perl -e 'umask 0 for 1 .. 200'")
    }),
    ("small move", |pair, distance| {
        Ok(small_move(pair)? / distance::moving(0, None, Some(distance)))
    }),
    ("32 MiB", |pair, distance| {
        let predicted =
            distance.starting_runtime() + distance::moving(32 << 20, None, Some(distance));
        Ok(large_move(pair, 32)? / predicted)
    }),
];

/// Returns the distance over a cable to an idle home.
pub(crate) fn distance(shape: &Shape) -> Distance {
    Distance::new(shape.link())
}

/// Runs a script that prints the time twice. Returns the difference in seconds.
fn seconds(pair: &Rack, script: &str) -> Result<f64> {
    let said = pair.sh(HOME, script)?;
    let mut times = said.lines().filter_map(|line| line.parse::<f64>().ok());
    let (began, ended) = times
        .next()
        .zip(times.next())
        .with_context(|| format!("{script} has printed {said:?}"))?;
    Ok(ended - began)
}

/// Checks the time that a job takes longer on the far node than at home, given its round trips.
fn program(pair: &Rack, distance: Distance, command: &str) -> Result<f64> {
    let report = pair.sh(
        HOME,
        &format!("mosexec --on n2 --lock --report -- {command} 2>&1"),
    )?;
    let count = report
        .split_once("round trips: ")
        .and_then(|(_, rest)| rest.lines().next()?.parse().ok());
    let traffic =
        Traffic::of_round_trips(count.with_context(|| format!("no round trips in {report:?}"))?);
    let time = |options| {
        seconds(
            pair,
            &format!("echo $EPOCHREALTIME; mosexec {options} -- {command}; echo $EPOCHREALTIME"),
        )
    };
    let predicted = distance.starting_runtime() + distance.starting() + distance.waiting(&traffic);
    Ok((time("--on n2 --lock")? - time("--home")?) / predicted)
}

/// Returns the seconds that `migrate` takes for a small process, to a node that its job has used before.
fn small_move(pair: &Rack) -> Result<f64> {
    seconds(
        pair,
        r#"coproc mosexec --on n2 --lock -- sh -c 'echo $$; read _'
        read -r pid <&"${COPROC[0]}"
        migrate $pid n1; sleep 0.3
        echo $EPOCHREALTIME; migrate $pid n2; echo $EPOCHREALTIME
        echo >&"${COPROC[1]}"; wait"#,
    )
}

/// Moves a process with so much random memory. Returns the seconds from `migrate` until home has dropped that memory.
pub(crate) fn large_move(pair: &Rack, mib: u32) -> Result<f64> {
    let script = format!(
        r#"coproc mosexec --lock -- python3 -Sc 'import os; memory = os.urandom({mib} << 20); print(os.getpid(), flush=True); input()'
        read -r pid <&"${{COPROC[0]}}"
        echo $EPOCHREALTIME
        migrate $pid n2
        while read -r _ pages _ < /proc/$pid/statm && ((pages > {mib} * 128)); do sleep 0.02; done
        echo $EPOCHREALTIME
        echo >&"${{COPROC[1]}}"; wait"#
    );
    seconds(pair, &script)
}
