//! A job: a script of bash with the functions that `bench/real/common.sh` describes.

use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use testbed::programs::output;
use testbed::rack::Rack;

const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/real");

/// A job whose sources and tools are there.
pub(crate) struct Job {
    pub(crate) name: String,
    script: PathBuf,
    /// Which of the script's variants it is; empty if that has none.
    variant: String,
    /// Its part of the store.
    directory: PathBuf,
}

impl Job {
    /// Finds a job by its name or path, and downloads what `store` lacks of it. A script with variants stands for all of them,
    /// and `SCRIPT-VARIANT` for one.
    pub(crate) fn prepare(name: &str, store: &Path) -> Result<Vec<Job>> {
        let (script, variant) = match name.contains('/') {
            true => (PathBuf::from(name), ""),
            false => {
                let (script, variant) = name.split_once('-').unwrap_or((name, ""));
                (Path::new(SCRIPTS).join(format!("{script}.sh")), variant)
            }
        };
        let script = script
            .canonicalize()
            .with_context(|| format!("find the job {name} (--help lists the jobs)"))?;
        let job = Job::new(&script, variant, store)?;
        let jobs = match variant.is_empty() && job.defines("variants") {
            true => {
                let lines = job.call("variants")?;
                let names = lines.lines().filter_map(|line| line.split(' ').next());
                let jobs = names.map(|variant| Job::new(&script, variant, store));
                jobs.collect::<Result<_>>()?
            }
            false => vec![job],
        };
        for job in &jobs {
            job.call("prepare_once")
                .with_context(|| format!("prepare the job {}", job.name))?;
        }
        Ok(jobs)
    }

    fn new(script: &Path, variant: &str, store: &Path) -> Result<Job> {
        let stem = script.file_stem().unwrap_or_default().to_string_lossy();
        let name = match variant {
            "" => stem.into_owned(),
            _ => format!("{stem}-{variant}"),
        };
        let directory = std::path::absolute(store)?.join(&name);
        fs::create_dir_all(directory.join("runs"))
            .with_context(|| format!("make {}", directory.display()))?;
        Ok(Job {
            name,
            script: script.to_owned(),
            variant: variant.to_owned(),
            directory,
        })
    }

    /// Makes `bash`, a command that ends with that word, run `code` with the job's functions.
    pub(crate) fn arguments<'a>(&self, bash: &'a mut Command, code: &str) -> &'a mut Command {
        let script = format!(r#". "$0/common.sh"; . "$1"; {code}"#);
        bash.args(["-ec", &script, SCRIPTS])
            .arg(&self.script)
            .env("STORE", &self.directory)
            .env("VARIANT", &self.variant)
    }

    /// Returns a script that does the same by itself, for a user who cannot read this source tree.
    pub(crate) fn as_one_script(&self, code: &str) -> Result<String> {
        let common = fs::read_to_string(Path::new(SCRIPTS).join("common.sh"))?;
        let (store, own) = (
            self.call("declare -p STORE VARIANT")?,
            fs::read_to_string(&self.script)?,
        );
        Ok(format!("{store}{common}{own}\n{code}\n"))
    }

    /// Calls one of the job's functions outside the cluster, and returns its output.
    pub(crate) fn call(&self, function: &str) -> Result<String> {
        output(self.arguments(&mut Command::new("bash"), function))
    }

    pub(crate) fn defines(&self, function: &str) -> bool {
        self.call(&format!("declare -F {function}")).is_ok()
    }

    /// Hides the job's sources, packages and toolchain from the hosts.
    pub(crate) fn hide_files(&self, rack: &Rack) -> Result<()> {
        self.call("hidden")?
            .lines()
            .try_for_each(|directory| rack.hide(directory.as_ref()))
    }

    /// The path of a file about a run.
    pub(crate) fn run_file(&self, name: &str) -> PathBuf {
        self.directory.join("runs").join(name)
    }

    /// The file of the ideal run on the described `cluster`. Another version of the script has another file.
    pub(crate) fn ideal_file(&self, cluster: &str) -> Result<PathBuf> {
        let mut hasher = DefaultHasher::new();
        (cluster, fs::read(&self.script)?).hash(&mut hasher);
        Ok(self.run_file(&format!("ideal-{:x}.json", hasher.finish())))
    }
}
