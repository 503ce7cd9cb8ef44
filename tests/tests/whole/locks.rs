//! Locks between a job and home, another container, and an ordinary job.

use super::{as_natively, output};

/// `hold FD COMMAND...` starts a command that holds a lock until `release`. The command prints a line when it has the lock.
const HOLDING: &str = r#"hold() { coproc "$@"; read -u ${COPROC[0]}; }
release() { local pid=$COPROC_PID; exec {COPROC[1]}>&-; wait $pid; }
"#;

/// `lock.py MODE HOW ACTION` opens `file`, takes a record lock on its bytes 5 to 9, and then holds it or says how that went.
const RECORDS: &str = r#"touch file; cat > lock.py <<'END'
import fcntl, os, struct, sys
mode, how, action = sys.argv[1:]
file = open("file", mode)
record = lambda: struct.pack("hhqqi4x", fcntl.F_RDLCK if how == "read" else fcntl.F_WRLCK, 0, 5, 5, 0)
if action == "test":
    kind, _, start, length, pid = struct.unpack("hhqqi4x", fcntl.fcntl(file, fcntl.F_GETLK, record()))
    sys.exit(print(kind, start, length, pid > 0))
try: fcntl.fcntl(file, fcntl.F_OFD_SETLK if action == "open" else fcntl.F_SETLK, record()); print("taken", flush=True)
except OSError as error: print(error.strerror)
if action == "hold": sys.stdin.read()
END
"#;

#[test]
fn flock_holds_in_both_directions_for_files_and_directories() {
    let said = as_natively(&format!(
        r#"{HOLDING}touch file; mkdir dir
        for name in file dir new; do for held in -s -x; do
            try() {{ for wanted in -s -x; do "$@" flock -n $wanted $name true; echo -n $?; done; }}
            hold $W flock $held $name sh -c 'echo; cat'; try env; release; try env
            hold flock $held $name sh -c 'echo; cat'; try $W; release; try $W; echo
        done; done"#
    ));
    assert_eq!(said, "01000100\n11001100\n".repeat(3));
}

#[test]
fn the_lock_of_an_inherited_output_is_that_of_its_open_file() {
    let said = as_natively(&format!(
        r#"{HOLDING}try() {{ flock -n file true; echo -n $?; }}
        hold flock file sh -c 'echo; cat'; $W flock -n 9 9>> file; echo -n $?
        $W sh -c 'echo > waits; flock 9; cat last >&9' 9>> file {{COPROC[1]}}>&- & await 'test -e waits'
        echo holder > last; release; wait; cat file
        hold bash -c "exec $W sh -c 'flock 9; echo; read go; seq 9999 >&9; flock -u 9; echo; cat' 9> file"
        try; echo >&${{COPROC[1]}}; flock file wc -l file; release
        exec 9> file; $W flock 9; try; $W flock -n 9; echo -n $?; $W flock -u 9; try"#
    ));
    assert_eq!(said, "1holder\n19999 file\n100");
}

#[test]
fn a_32_bit_program_excludes_home() {
    let said = as_natively(&format!(
        r#"{HOLDING}{RECORDS}cat > lock.c <<'END'
static int call(int number, int a, int b, void *c, int d) {{
    __asm__ volatile("int $0x80" : "+a"(number) : "b"(a), "c"(b), "d"(c), "S"(d) : "memory");
    return number;
}}
void _start(void) {{
    static short record[12] = {{1}};
    char said[] = {{'0' + !call(143, 3, 6, 0, 0), '0' + !call(221, 3, 13, record, 0), '0' + !call(55, 3, 6, record, 0)}};
    call(4, 1, (int)said, (void *)3, 0);
    call(1, 0, 0, 0, 0);
}}
END
        gcc -m32 -nostdlib -static -fno-pie -fno-stack-protector -o lock lock.c
        ./lock 3<> file > /dev/null 2>&1 || {{ echo 'no 32-bit programs'; exit; }}
        try() {{ $W sh -c './lock 3<> file'; echo; }}
        try; hold flock file sh -c 'echo; cat'; try; release; hold python3 lock.py r+ write hold; try; release"#
    ));
    if said == "no 32-bit programs\n" {
        return eprintln!("NOT RUN: this kernel does not run 32-bit programs");
    }
    assert_eq!(said, "111\n011\n100\n");
}

#[test]
fn record_locks_hold_in_both_directions() {
    let said = as_natively(&format!(
        r#"{HOLDING}{RECORDS}for held in 'r read' 'r+ write'; do
            try() {{ for wanted in 'r read once' 'r+ write once' 'w write open' 'r write once'; do "$@" python3 lock.py $wanted; done; }}
            hold $W python3 lock.py $held hold; try env; release
            hold python3 lock.py $held hold; try $W; $W python3 lock.py r write test; release; try $W
        done"#
    ));
    assert!(said.contains("\n0 5 5 True\n") && said.contains("\n1 5 5 True\n"));
}

#[test]
fn a_wait_for_a_lock_of_home_ends_with_a_signal_or_with_the_lock() {
    let said = as_natively(&format!(
        r#"{HOLDING}echo old > file; hold flock file sh -c 'echo; cat; echo new > file'
        $W cat file; $W flock -w 0.1 file true; echo $?
        $W timeout 0.1 flock file true; echo $?
        $W sh -c 'touch waits; sync waits; flock file cat file' & await '[ -e waits ]'; release; wait"#
    ));
    assert_eq!(said, "old\n1\n124\nnew\n");
}

#[test]
fn a_lock_is_free_or_shared_again_while_the_job_goes_on() {
    let said = as_natively(&format!(
        r#"{HOLDING}touch file
        hold $W sh -c 'exec 3< file; flock 3; echo; read _; echo one > data; flock -s 3; read _; echo two > data; exec 3<&-; cat'
        echo >&${{COPROC[1]}}; flock -s file cat data; flock -n file true; echo $?
        echo >&${{COPROC[1]}}; flock file cat data; release"#
    ));
    assert_eq!(said, "one\n1\ntwo\n");
}

#[test]
fn a_counter_under_a_lock_is_right_whoever_counts() {
    let said = output(
        r#"echo 0 > count; count='for _ in $(seq 25); do flock lock sh -c "n=\$(cat count); echo \$((n + 1)) > count"; done'
        for way in env "$W" "$W" 'mosexec --whole --embedded 3' 'mosexec --embedded 2 --on 2'; do $way sh -c "$count" & done
        wait; cat count; ls"#,
    );
    assert_eq!(said, "125\ncount\nlock\n");
}

#[test]
fn a_database_keeps_every_row_of_three_writers() {
    let said = output(
        r#"cat > add.py <<'END'
import sqlite3, sys
for _ in range(5):
    base = sqlite3.connect(sys.argv[1], timeout=170, isolation_level=None)
    for _ in range(8): base.execute("insert into t values(randomblob(3000))")
    base.close()
END
        ask() { python3 -c 'import sqlite3, sys; base = sqlite3.connect(sys.argv[1]); print(*[word for text in sys.argv[2:] for row in base.execute(text) for word in row])' "$@"; }
        for mode in delete wal; do
            ask $mode "pragma journal_mode=$mode" 'create table t(x)'
            for way in env "$W" 'mosexec --whole --embedded 3'; do $way python3 add.py $mode & done; wait
            ask $mode 'select count(*) from t' 'pragma integrity_check'
        done"#,
    );
    assert_eq!(said, "delete\n120 ok\nwal\n120 ok\n");
}

#[test]
fn a_file_in_a_new_directory_is_locked_when_home_gets_it() {
    let said = as_natively(&format!(
        r#"{HOLDING}hold $W sh -c 'mkdir new; flock new/lock flock -s new sh -c "echo; cat"'
        flock -n new/lock true; echo $?; flock -n new true; echo $?; release; flock -n new/lock flock -n new echo free"#
    ));
    assert_eq!(said, "1\n1\nfree\n");
}
