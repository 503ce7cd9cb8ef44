//! The files that the job's programs have mapped at home, and the nodes to which they have been [sent](super::prefetch).

use std::collections::{BTreeSet, HashMap};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use image::capture::maps;
use sys::thread::lock;

/// Most executables whose files are remembered, and most files of each.
const EXECUTABLES_MAX: usize = 64;
const FILES_MAX: usize = 256;
/// CPU time in seconds below which no program is worth a host.
const CPU_MIN: f64 = 0.02;

/// Path and inode of a file.
pub(crate) type Mapped = (String, u64);

/// The files of a job's programs, by executable.
#[derive(Default)]
pub(crate) struct ProgramFiles(Mutex<HashMap<PathBuf, Program>>);

struct Program {
    files: BTreeSet<Mapped>,
    /// By node: the bytes that it has lacked; `None` while they are being sent.
    sent: HashMap<u32, Option<u64>>,
}

impl ProgramFiles {
    /// Records the files of process `pid`, which is about to end at home and has used `cpu` seconds.
    pub(crate) fn note(&self, pid: i32, cpu: f64) {
        let mut all = lock(&self.0);
        if cpu >= CPU_MIN
            && all.len() < EXECUTABLES_MAX
            && let Ok(executable) = fs::read_link(format!("/proc/{pid}/exe"))
        {
            all.entry(executable).or_insert_with(|| Program {
                files: code_of(pid),
                sent: HashMap::new(),
            });
        }
    }

    /// Returns the files that are to be sent to `node`. `None`: that has begun before, or no run has ended yet.
    pub(crate) fn begin(&self, executable: &Path, node: u32) -> Option<BTreeSet<Mapped>> {
        let mut all = lock(&self.0);
        let program = all
            .get_mut(executable)
            .filter(|program| !program.sent.contains_key(&node))?;
        program.sent.insert(node, None);
        Some(program.files.clone())
    }

    /// Records that `node` has them, and has lacked so many `bytes`.
    pub(crate) fn end(&self, executable: &Path, node: u32, bytes: u64) {
        if let Some(program) = lock(&self.0).get_mut(executable) {
            program.sent.insert(node, Some(bytes));
        }
    }

    /// Returns the nodes that have got the files of `executable`.
    pub(crate) fn done(&self, executable: &Path) -> Vec<u32> {
        let all = lock(&self.0);
        let sent = all
            .get(executable)
            .into_iter()
            .flat_map(|program| &program.sent);
        sent.filter_map(|(node, bytes)| bytes.map(|_| *node))
            .collect()
    }

    /// Returns how many bytes of them `node` has lacked.
    pub(crate) fn lacked(&self, executable: &Path, node: u32) -> u64 {
        let all = lock(&self.0);
        all.get(executable)
            .and_then(|program| *program.sent.get(&node)?)
            .unwrap_or(0)
    }
}

/// Returns the files whose code process `pid` has mapped. The next run probably has other data.
fn code_of(pid: i32) -> BTreeSet<Mapped> {
    let text = sys::proc_text::read(format!("/proc/{pid}/maps")).unwrap_or_default();
    let lines = text.lines().filter_map(maps::parse_line);
    let code = lines.filter(|line| line.inode != 0 && line.prot & libc::PROT_EXEC != 0);
    code.map(|line| (line.name, line.inode))
        .take(FILES_MAX)
        .collect()
}
