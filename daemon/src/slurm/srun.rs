//! The daemons on the other nodes of a Slurm job: one step of srun(1), which shares all that the job has
//! with the job's other steps.

use std::io::Write;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::Context;
use node::supervisor_process::each_line;
use sys::thread::lock;

/// Most bytes of what srun and the daemons have said that are kept, the latest.
const SAID_BYTES_MAX: usize = 2000;
/// Longest time for the other daemons to end.
const END_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval at which it is checked whether srun has ended.
const CHECK_EVERY: Duration = Duration::from_millis(10);

/// The step. The daemons end at [`end`](Self::end), or when this process ends.
pub(super) struct Step {
    srun: Mutex<Child>,
    /// Standard input of all the daemons.
    input: Mutex<Option<ChildStdin>>,
    /// What srun and the daemons have written to standard error.
    said: Arc<Mutex<Vec<u8>>>,
}

impl Step {
    /// Starts one daemon on each of the `count` nodes of the job that are not `home`, and sends them this
    /// line.
    pub(super) fn start(
        job: &str,
        home: Option<&str>,
        count: usize,
        line: &str,
    ) -> anyhow::Result<Step> {
        let own = std::env::current_exe().context("find our own program")?;
        let mut command = Command::new("srun");
        // Options of the job's own steps, which the job's environment has, are not for this one.
        for (name, _) in std::env::vars_os() {
            let name_bytes = name.as_encoded_bytes();
            let is_option = [&b"SLURM_"[..], b"SRUN_"]
                .iter()
                .any(|start| name_bytes.starts_with(start));
            // These tell where Slurm's configuration is.
            if is_option && ![&b"SLURM_CONF"[..], b"SLURM_CONF_SERVER"].contains(&name_bytes) {
                command.env_remove(&name);
            }
        }
        command.arg(format!("--jobid={job}"));
        command.args(home.map(|home| format!("--exclude={home}")));
        command.arg(format!("--nodes={count}"));
        command.args([
            "--ntasks-per-node=1",
            // All CPUs and all memory of the job, and other steps get them as well.
            "--overlap",
            "--mem=0",
            "--cpu-bind=none",
            "--mpi=none",
            // A node that is lost, or a daemon that ends, is no reason to end the others.
            "--no-kill",
            "--kill-on-bad-exit=0",
            "--wait=0",
            "--job-name=homenode",
            "--quiet",
        ]);
        command.arg(own).arg("--slurm-job=member");
        let mut srun = command
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .context("start srun, which starts mosd on the job's other nodes")?;
        let mut input = srun.stdin.take();
        if let Some(input) = &mut input {
            // Fails if srun has ended already, which is noticed next.
            let _ = writeln!(input, "{line}");
        }
        let said = Arc::new(Mutex::new(Vec::new()));
        if let Some(errors) = srun.stderr.take() {
            let said = Arc::clone(&said);
            let keep = move || each_line(errors, |line| keep_latest(&mut lock(&said), line));
            sys::thread::spawn("srun-errors", sys::thread::SMALL_STACK_BYTES, keep)?;
        }
        Ok(Step {
            srun: Mutex::new(srun),
            input: Mutex::new(input),
            said,
        })
    }

    /// Whether srun has ended, and so all of the daemons.
    pub(super) fn has_ended(&self) -> bool {
        !matches!(lock(&self.srun).try_wait(), Ok(None))
    }

    /// What srun and the daemons have said last.
    pub(super) fn said(&self) -> String {
        let said = String::from_utf8_lossy(&lock(&self.said)).trim().to_owned();
        match said.is_empty() {
            true => "srun said nothing".to_owned(),
            false => said,
        }
    }

    /// Ends the daemons, and waits for them.
    pub(super) fn end(&self) {
        drop(lock(&self.input).take());
        let deadline = Instant::now() + END_TIMEOUT;
        while !self.has_ended() && Instant::now() < deadline {
            std::thread::sleep(CHECK_EVERY);
        }
    }
}

fn keep_latest(kept: &mut Vec<u8>, line: &[u8]) {
    kept.extend(line);
    let surplus = kept.len().saturating_sub(SAID_BYTES_MAX);
    kept.drain(..surplus);
}
