//! The jobs that are timed, as shell scripts. `$RUN` is the prefix under test, `$TOP` this workspace.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};

/// A job.
#[derive(Debug, Clone)]
pub(crate) struct Job {
    pub(crate) name: String,
    /// Makes its inputs in the working directory.
    pub(crate) prepare: String,
    /// Does the work. Its output must be the same however it runs.
    pub(crate) run: String,
    /// Whether distcc can do the same, with `$CC` as the compiler.
    pub(crate) compiles: bool,
}

impl Job {
    fn new(name: &str, prepare: &str, run: &str) -> Job {
        Job {
            name: name.into(),
            prepare: prepare.into(),
            run: run.into(),
            compiles: run.contains("$CC"),
        }
    }

    /// Returns one of [`JOBS`].
    pub(crate) fn named(name: &str) -> Result<Job> {
        let found = JOBS.iter().find(|[known, ..]| *known == name);
        let [_, prepare, run] =
            found.with_context(|| format!("no job is called {name}: --help lists them"))?;
        Ok(Job::new(name, prepare, run))
    }

    pub(crate) fn of_command(command: &str) -> Job {
        Job::new("command", "", &format!("$RUN bash -c {}", quoted(command)))
    }

    /// Returns a job for each `NAME.sh` in `directory`, which begins beside a copy of the directory `files` there.
    pub(crate) fn of_scripts(directory: &Path) -> Result<Vec<Job>> {
        let doing = || format!("list the scripts in {}", directory.display());
        let directory = directory.canonicalize().with_context(doing)?;
        let files = quoted(&directory.join("files/.").to_string_lossy());
        let prepare = format!("[ ! -d {files} ] || cp -r {files} .");
        let mut jobs = Vec::new();
        for entry in fs::read_dir(&directory).with_context(doing)? {
            let entry = entry.with_context(doing)?;
            if let Some(name) = entry.file_name().to_string_lossy().strip_suffix(".sh") {
                // As an argument: a confined job could not read the file.
                let script = quoted(&fs::read_to_string(entry.path()).with_context(doing)?);
                jobs.push(Job::new(
                    name,
                    &prepare,
                    &format!("LANG=C.UTF-8 $RUN bash -c {script}"),
                ));
            }
        }
        ensure!(
            !jobs.is_empty(),
            "{} has no file NAME.sh",
            directory.display()
        );
        jobs.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(jobs)
    }
}

/// Returns `text` as one word of a shell.
fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}

const LUA: &str = r#"for copy in 1 2; do
    mkdir $copy; cp "$LUA"/lua-5.4*/* $copy
    cp "$TOP/tests/programs/lua_main.c" $copy/main.c; cp "$TOP/tests/programs/lua.mk" $copy/Makefile
done"#;

/// Name, preparation and work.
const JOBS: &[[&str; 3]] = &[
    [
        "make",
        LUA,
        r#"$RUN make -C 1 -sBj4 CC="$CC" CFLAGS=-O2; cat 1/*.o | cksum"#,
    ],
    [
        "pool",
        "",
        r#"$RUN python3 "$TOP/bench/src/over_cable/pool.py""#,
    ],
    [
        "xz",
        "for n in 1 2 3 4; do seq $n 4 2000000 | shuf --random-source=<(yes) > $n; done",
        r#"$RUN sh -c 'ls ? | xargs -P4 -n1 xz -kf'; cat ?.xz | cksum"#,
    ],
    [
        "two-builds",
        LUA,
        "for n in 1 2; do $RUN make -C $n -sBj4 CFLAGS=-O2 & done; wait; cat ?/*.o | cksum",
    ],
    // The others cannot gain, and must not lose.
    [
        "small-files",
        r#"for n in {1..60}; do printf '#include <stdio.h>\nint f(void) { return puts("%d"); }\n' $n > $n.c; done"#,
        "$RUN make -sBj4 {1..60}.o; cat *.o | cksum",
    ],
    [
        "walks",
        "",
        r#"$RUN sh -c 'for n in 1 2 3 4; do find /usr/include /usr/lib /usr/share -mmin +60 -size +1 | wc -l & done; wait'"#,
    ],
    [
        "tiny",
        "",
        "$RUN sh -c 'for n in $(seq 1600); do /bin/true; done'",
    ],
    [
        "configure",
        "",
        r#"$RUN sh -c 'for n in $(seq 100); do echo "int main() { return $n; }" | sed s/int// > try.c; gcc -w -o try try.c; ./try; echo $?; rm try; done'"#,
    ],
    [
        "pipeline",
        "",
        "$RUN sh -c 'seq 12000000 | tr 0-9 a-j | gzip -1 | gzip -d | sha256sum'",
    ],
    // For the ways `far` and `far-again`.
    [
        "imports",
        "",
        "$RUN python3 -c 'import sklearn.ensemble, pandas'",
    ],
    [
        "compiles",
        r#"for n in {1..40}; do printf '#include <stdio.h>\nint f(void) { return puts("%d"); }\n' $n > $n.c; done"#,
        "$RUN make -sB {1..40}.o; cat *.o | cksum",
    ],
    [
        "tree",
        "cp -r /usr/lib/python3.* .",
        "$RUN grep -rqF 'no module says this' --include '*.py' . || test $? = 1",
    ],
    [
        "small-writes",
        "",
        r#"$RUN perl -e 'open F, ">out"; syswrite F, "line $_\n" for 1 .. 200_000'; cksum < out"#,
    ],
    [
        "read",
        "head -c 1G /dev/urandom > in",
        "$RUN perl -e 'open F, \"in\"; 1 while sysread F, $_, 1 << 17'",
    ],
    [
        "write",
        "head -c 1M /dev/urandom > in",
        r#"$RUN perl -e 'open F, "in"; sysread F, $d, 1 << 20; open F, ">out"; syswrite F, $d, 1 << 17, $_ % 8 << 17 for 1 .. 8192'; stat -c %s out"#,
    ],
];
