//! The jobs that are timed, as shell scripts. `$RUN` is the prefix under test, `$TOP` this workspace.

/// A job.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Job<'a> {
    pub(crate) name: &'a str,
    /// Makes its inputs in the working directory.
    pub(crate) prepare: &'a str,
    /// Does the work. Its output must be the same however it runs.
    pub(crate) run: &'a str,
    /// Whether distcc can do the same, with `$CC` as the compiler.
    pub(crate) compiles: bool,
}

const LUA: &str = r#"for copy in 1 2; do
    mkdir $copy; cp "$LUA"/lua-5.4*/* $copy
    cp "$TOP/tests/programs/lua_main.c" $copy/main.c; cp "$TOP/tests/programs/lua.mk" $copy/Makefile
done"#;

pub(crate) const JOBS: &[Job<'_>] = &[
    Job {
        name: "make",
        prepare: LUA,
        run: r#"$RUN make -C 1 -sBj4 CC="$CC" CFLAGS=-O2; cat 1/*.o | cksum"#,
        compiles: true,
    },
    Job {
        name: "pool",
        prepare: "",
        run: r#"$RUN python3 "$TOP/bench/pools/executor.py""#,
        compiles: false,
    },
    Job {
        name: "xz",
        prepare: "for n in 1 2 3 4; do seq $n 4 4000000 | shuf --random-source=<(yes) > $n; done",
        run: r#"$RUN sh -c 'ls ? | xargs -P4 -n1 xz -kf'; cat ?.xz | cksum"#,
        compiles: false,
    },
    Job {
        name: "two-builds",
        prepare: LUA,
        run: "for n in 1 2; do $RUN make -C $n -sBj4 CFLAGS=-O2 & done; wait; cat ?/*.o | cksum",
        compiles: false,
    },
    // The others cannot gain, and must not lose.
    Job {
        name: "small-files",
        prepare: r#"for n in {1..60}; do printf '#include <stdio.h>\nint f(void) { return puts("%d"); }\n' $n > $n.c; done"#,
        run: "$RUN make -sBj4 {1..60}.o; cat *.o | cksum",
        compiles: false,
    },
    Job {
        name: "walks",
        prepare: "",
        run: r#"$RUN sh -c 'for n in 1 2 3 4; do find /usr/include /usr/lib /usr/share -mmin +60 -size +1 | wc -l & done; wait'"#,
        compiles: false,
    },
    Job {
        name: "pipeline",
        prepare: "",
        run: "$RUN sh -c 'seq 12000000 | tr 0-9 a-j | gzip -1 | gzip -d | sha256sum'",
        compiles: false,
    },
];
