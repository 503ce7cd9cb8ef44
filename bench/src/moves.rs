//! `homenode-bench-moves`: how long a process stands still when it moves, and how long until all of
//! its memory has come, beside a raw TCP stream of as many bytes in the same run.
//!
//! The process writes all of its memory, then looks at the clock without end and remembers when it
//! could not; its clock is this program's. With `--touch` it reads all of its memory as soon as it is there, page by page, instead
//! of looking at the clock, and what that takes is shown.

use std::env;
use std::fs::{self, File};
use std::hint::black_box;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bench::product::{BIN_DIR, Product};
use clap::Parser;
use nix::time::{ClockId, clock_gettime};

/// Pauses below this are the scheduler's.
const PAUSE_MIN: Duration = Duration::from_micros(300);
/// Longest time until a process of the bench has written its memory or has all of it.
const PATIENCE: Duration = Duration::from_secs(60);
const PAGE_BYTES: usize = 4096;

/// Measures moves of a process with much written memory.
#[derive(Debug, Parser)]
#[command(version, about)]
struct Options {
    /// Memory of the process in MiB (may be repeated)
    #[arg(long, value_name = "MIB", default_values_t = [1, 16, 256, 1024])]
    mib: Vec<usize>,
    /// Moves to the other node and back
    #[arg(long, value_name = "N", default_value_t = 5)]
    runs: usize,
    /// Fill the memory with what cannot be compressed, instead of a number in each page
    #[arg(long)]
    random: bool,
    /// Ask for huge pages, as NumPy does for large arrays
    #[arg(long)]
    huge: bool,
    /// Touch all memory when the process has gone away
    #[arg(long)]
    touch: bool,
    /// Further options for mosexec
    #[arg(long, value_name = "OPTION", allow_hyphen_values = true)]
    option: Vec<String>,
    /// Be the process that is moved
    #[arg(long, hide = true)]
    hold: Option<usize>,
}

fn main() -> Result<()> {
    let options = Options::parse();
    if let Some(mib) = options.hold {
        return hold(mib << 20, &options);
    }
    let product = Product::find()?;
    let mosexec = product.mosexec().with_context(|| {
        format!("no mosexec in ${BIN_DIR} nor beside the bench: cargo build --release")
    })?;
    println!(
        "{:>6} {:>22} {:>22} {:>22} {:>24} {:>24} {:>24}",
        "MiB",
        "pause away, ms",
        "pause on, ms",
        "pause home, ms",
        "all there, ms",
        "touched, ms",
        "raw TCP, ms"
    );
    for mib in &options.mib {
        let figures = measure(mosexec, *mib, &options)?;
        let shown = figures.map(|mut of| spread(&mut of));
        println!(
            "{mib:>6} {:>22} {:>22} {:>22} {:>24} {:>24} {:>24}",
            shown[0], shown[1], shown[2], shown[3], shown[4], shown[5]
        );
    }
    Ok(())
}

/// Pauses away, to another host and home, mean times of a move until all memory was there, times until all was touched,
/// times of a raw stream; in ms.
fn measure(mosexec: &Path, mib: usize, options: &Options) -> Result<[Vec<f64>; 6]> {
    let mut figures: [Vec<f64>; 6] = Default::default();
    for _ in 0..options.runs {
        figures[5].push(raw_stream(mib << 20)?);
        let run = one_run(mosexec, mib, options)?;
        for (all, one) in figures.iter_mut().zip(run) {
            all.extend(one);
        }
    }
    Ok(figures)
}

/// One process, moved away, on and home once.
fn one_run(mosexec: &Path, mib: usize, options: &Options) -> Result<[Option<f64>; 5]> {
    let directory = testbed::temporary::Temporary::new("homenode-moves-")?;
    let statistics = directory.path().join("statistics");
    let mut job = Command::new(mosexec)
        .args(["--embedded", "3", "--on", "2", "--stats"])
        .arg(&statistics)
        .args(&options.option)
        .arg("--")
        .arg(env::current_exe()?)
        .args(["--hold", &mib.to_string()])
        .args(options.random.then_some("--random"))
        .args(options.huge.then_some("--huge"))
        .args(options.touch.then_some("--touch"))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()?;
    let moved = move_about(mosexec, &mut job, mib, options.touch);
    // The process ends when its input does.
    drop(job.stdin.take());
    let mut told = String::new();
    if let Some(mut output) = job.stdout.take() {
        output.read_to_string(&mut told)?;
    }
    ensure!(
        job.wait()?.success(),
        "the process that was moved has failed"
    );
    let times = moved?;
    let pauses: Vec<(Duration, Duration)> = told.lines().filter_map(pause).collect();
    let longest = |(from, to): (Duration, Duration)| {
        let within = pauses
            .iter()
            .filter(|(start, length)| *start < to && *start + *length > from);
        within
            .map(|(_, length)| length.as_secs_f64() * 1e3)
            .fold(0.0, f64::max)
    };
    let told: serde_json::Value = serde_json::from_reader(File::open(&statistics)?)?;
    let transfer_us = told["processes"][0]["transfer_us"]
        .as_f64()
        .context("no transfer time in the statistics")?;
    // Of all moves.
    let transfer_ms = transfer_us / 1e3 / times.len() as f64;
    let touched_ms = times[1].touched.map(|touched| touched.as_secs_f64() * 1e3);
    let [away, on, home] = [1, 2, 3].map(|index| {
        let time = &times[index];
        Some(longest((time.from, time.to))).filter(|_| !options.touch)
    });
    Ok([away, on, home, Some(transfer_ms), touched_ms])
}

/// A move, while it was under way.
#[derive(Clone, Copy, Default)]
struct Move {
    from: Duration,
    to: Duration,
    /// From when the process was there until it had touched all of its memory.
    touched: Option<Duration>,
}

/// Home, away, to another host, home. What is measured begins with the second.
fn move_about(mosexec: &Path, job: &mut Child, mib: usize, touch: bool) -> Result<[Move; 4]> {
    ensure!(line_of(job)? == "ready\n", "the process is not ready");
    let pid = job.id().to_string();
    let mut times = [Move::default(); 4];
    for (time, to) in times.iter_mut().zip(["home", "2", "3", "home"]) {
        let from = now()?;
        let deadline = Instant::now() + PATIENCE;
        let migrate = mosexec.with_file_name("migrate");
        let done = Command::new(migrate).args([&pid, to]).output()?;
        ensure!(
            done.status.success(),
            "migrate {pid} {to}: {}",
            String::from_utf8_lossy(&done.stderr)
        );
        let mut touched = None;
        if touch && to == "2" {
            let there = now()?;
            writeln!(
                job.stdin.as_mut().context("no input of the process")?,
                "touch"
            )?;
            ensure!(
                line_of(job)? == "touched\n",
                "the process does not touch its memory"
            );
            touched = Some(now()? - there);
        }
        // Until all of its memory has come it does not go anywhere else: from one host to another that can only be waited for.
        let is_all_there = |resident_kib: u64| match to {
            "2" => resident_kib < 64 * 1024,
            "3" => false,
            _ => resident_kib >= mib as u64 * 1024,
        };
        let patience = match to {
            "3" => Instant::now() + Duration::from_millis(500 + 5 * mib as u64),
            _ => deadline,
        };
        while !is_all_there(resident_kib(job.id())?) && Instant::now() < patience {
            thread::sleep(Duration::from_millis(5));
        }
        *time = Move {
            from,
            to: now()?,
            touched,
        };
        // And where it was the memory has been given back.
        thread::sleep(Duration::from_millis(300));
    }
    Ok(times)
}

/// Next line of the process's output.
fn line_of(job: &mut Child) -> Result<String> {
    let mut line = String::new();
    let output = job.stdout.as_mut().context("no output of the process")?;
    // One byte at a time, so that nothing of the rest is read.
    BufReader::with_capacity(1, output).read_line(&mut line)?;
    Ok(line)
}

/// Memory that a process at home occupies: a deputy has almost none.
fn resident_kib(pid: u32) -> Result<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let kib = line.and_then(|line| line.split_whitespace().next()?.parse().ok());
    Ok(kib.unwrap_or(0))
}

/// The process: start and length of each pause, in nanoseconds, a line each.
fn hold(bytes: usize, options: &Options) -> Result<()> {
    let mut memory = memmap2::MmapOptions::new().len(bytes).map_anon()?;
    if options.huge {
        memory.advise(memmap2::Advice::HugePage)?;
    }
    if options.random {
        fill_randomly(&mut memory);
    } else {
        for (number, page) in memory.chunks_mut(PAGE_BYTES).enumerate() {
            page[..8].copy_from_slice(&(number as u64 + 1).to_ne_bytes());
        }
    }
    println!("ready");
    if options.touch {
        for line in std::io::stdin().lines() {
            ensure!(line? == "touch", "nothing else is asked");
            let sum = memory
                .iter()
                .step_by(PAGE_BYTES)
                .fold(0, |sum, byte| black_box(sum ^ byte));
            black_box(sum);
            println!("touched");
        }
        return Ok(());
    }
    let over = thread::spawn(|| std::io::stdin().read_to_end(&mut Vec::new()));
    let mut pauses = Vec::with_capacity(4096);
    let mut last = now()?;
    while !over.is_finished() {
        let this = now()?;
        if this - last > PAUSE_MIN {
            pauses.push((last, this - last));
        }
        last = this;
    }
    black_box(&memory[..]);
    let mut out = std::io::stdout().lock();
    for (start, length) in pauses {
        writeln!(out, "{} {}", start.as_nanos(), length.as_nanos())?;
    }
    Ok(())
}

/// Fills `memory` by a xorshift generator (Marsaglia, 2003).
fn fill_randomly(memory: &mut [u8]) {
    let mut state = 0x9e37_79b9_7f4a_7c15u64;
    for word in memory.chunks_exact_mut(8) {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        word.copy_from_slice(&state.to_ne_bytes());
    }
}

fn pause(line: &str) -> Option<(Duration, Duration)> {
    let (start, length) = line.split_once(' ')?;
    Some((
        Duration::from_nanos(start.parse().ok()?),
        Duration::from_nanos(length.parse().ok()?),
    ))
}

/// CLOCK_MONOTONIC, which is the same for the process wherever it runs.
fn now() -> Result<Duration> {
    Ok(clock_gettime(ClockId::CLOCK_MONOTONIC)?.into())
}

/// So many bytes over loopback, in pieces of 512 KiB; in ms.
fn raw_stream(bytes: usize) -> Result<f64> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let mut to = TcpStream::connect(listener.local_addr()?)?;
    let (mut from, _) = listener.accept()?;
    let piece = vec![0x5a; 512 * 1024];
    let mut room = piece.clone();
    let start = Instant::now();
    let writer = thread::spawn(move || {
        (0..bytes.div_ceil(piece.len())).try_for_each(|_| to.write_all(&piece))
    });
    while from.read(&mut room)? > 0 {}
    let took = start.elapsed();
    writer
        .join()
        .map_err(|_| anyhow::anyhow!("the sender failed"))??;
    Ok(took.as_secs_f64() * 1e3)
}

/// Median and range.
fn spread(of: &mut [f64]) -> String {
    of.sort_by(f64::total_cmp);
    match &*of {
        [] => "-".to_owned(),
        [first, .., last] => format!("{:.1} ({first:.1}-{last:.1})", of[of.len() / 2]),
        [only] => format!("{only:.1}"),
    }
}
