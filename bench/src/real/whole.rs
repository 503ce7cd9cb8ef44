//! `--whole` on the laptop and the bare server of the census: what it adds to each job, and what a container costs.

use std::fmt::Write;
use std::process::Stdio;
use std::time::Instant;

use anyhow::{Context, Result};
use testbed::cable::Shape;
use testbed::programs::output;
use testbed::rack::Rack;
use testbed::server;

use crate::job::Job;
use crate::run::{Run, Way};
use crate::set_up::SetUp;
use crate::{Options, reported, serial};

const HEAD: &str = "\
| job | alone | first | without its bytes | again | MB from home, first | MB to home, again | laptop's CPU, % | busiest thread there, % | busiest lock there, % |
|---|---|---|---|---|---|---|---|---|---|
";
/// The numbers of files whose cost is measured.
const FILES: [u32; 3] = [0, 10_000, 100_000];
const STARTS: usize = 9;

/// Runs each job alone, and twice as a whole. Prints a table, and returns whether all results were right.
pub(crate) fn measure(jobs: &[Job], cable: Shape, options: &Options) -> Result<bool> {
    let set_up = SetUp::Whole(cable);
    let (mut table, mut are_right, mut products) = (HEAD.to_owned(), true, [1.0; 4]);
    println!("{}", set_up.describe());
    for job in jobs {
        let rack = set_up.start()?;
        let run = |way| Run::of(job, set_up, &rack, way, options);
        let alone = run(Way::Alone)?;
        let ideal = alone.as_ideal()?;
        job.hide_files(&rack)?;
        server::strip(&rack)?;
        let first = run(Way::First)?;
        let (again, busiest) = serial::busiest_on_server(&rack, || run(Way::Again));
        let again = again?;
        [&alone, &first, &again]
            .iter()
            .for_each(|run| print!("{}", run.lines(&job.name, &ideal)));
        are_right &= first.is_right(&ideal) && again.is_right(&ideal);
        let on_the_link = (first.usage.sent + first.usage.received) * 1e6 / cable.link().outbound;
        let percent = |seconds: f64| 100.0 * seconds / alone.usage.home;
        let figures = [
            first.seconds / ideal.seconds,
            (first.seconds - on_the_link) / ideal.seconds,
            again.seconds / ideal.seconds,
            percent(again.usage.home),
        ];
        let lock = percent(reported::locked_seconds(&again.output()).unwrap_or(f64::NAN));
        let [first_time, without, again_time, laptop] = figures;
        let (name, seconds, sent, received, thread) = (
            &job.name,
            ideal.seconds,
            first.usage.sent,
            again.usage.received,
            percent(busiest),
        );
        writeln!(
            table,
            "| {name} | {seconds:.1} s | {first_time:.2} | {without:.2} | {again_time:.2} | {sent:.0} | {received:.0} | {laptop:.1} | {thread:.1} | {lock:.1} |"
        )?;
        products
            .iter_mut()
            .zip(figures)
            .for_each(|(product, figure)| *product *= figure);
    }
    let [first, without, again, laptop] =
        products.map(|product| product.powf(1.0 / jobs.len() as f64));
    writeln!(
        table,
        "| geometric mean | | {first:.2} | {without:.2} | {again:.2} | | | {laptop:.1} | | |"
    )?;
    println!("\n{table}\n{}", footprints(&set_up.start()?)?);
    Ok(are_right)
}

/// Returns a table of what a container costs whose jobs have read so many files.
fn footprints(rack: &Rack) -> Result<String> {
    let mut table = "| files that jobs have read | `true` | memory on the server | memory of the deputy |\n|---|---|---|---|\n".to_owned();
    let whole = format!("mosexec -q --whole --ssh {}", server::NAME);
    let sh =
        |script: &str| output(server::command(rack, &["sh", "-ec", script]).stdin(Stdio::null()));
    for files in FILES {
        let make = format!(
            "seq {} | while read n; do mkdir -p files/$n; (cd files/$n; seq 100 | split -l 1); done",
            files / 100
        );
        sh(&format!(
            "mosctl containers --end; rm -rf files; mkdir files; {make}; {whole} grep -r word files || [ $? = 1 ]"
        ))?;
        let start = |_| {
            let began = Instant::now();
            sh(&format!("{whole} true")).map(|_| began.elapsed())
        };
        let mut times = (0..STARTS).map(start).collect::<Result<Vec<_>>>()?;
        times.sort();
        let deputy = sh(
            "awk '/^Pss:/ { print $2 }' /proc/$(mosctl containers | awk 'NR == 2 { print $2 }')/smaps_rollup",
        )?;
        let deputy_kib: u64 = deputy.trim().parse().context("read the deputy's memory")?;
        writeln!(
            table,
            "| {files} | {} ms | {} MB | {} MB |",
            times[STARTS / 2].as_millis(),
            server::memory(rack) / 1_000_000,
            deputy_kib * 1024 / 1_000_000
        )?;
    }
    Ok(table)
}
