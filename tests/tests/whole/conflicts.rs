//! Whom a failure or conflict concerns, what a conflict copy holds, and names that both sides have won.

use super::output;

/// `job NAME CODE` starts Python in the directory `work`, and returns at its first `step()`. `step NAME` lets it run to
/// the next one. `end NAME` prints its status, and the number of its messages. `unseen COMMANDS` runs while neither
/// side hears of the other.
const STEPS: &str = r#"mkdir work said; cat > steps.py <<'END'
import os, signal, sys
from ctypes import CDLL
steps, libc = 0, CDLL(None)
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
def step():
    global steps; steps += 1
    libc.prctl(15, f"{sys.argv[1]}-{steps}".encode()); signal.sigwait([signal.SIGUSR1])
def put(name, text="job", mode="w"):
    with open(name, mode) as file: file.write(text)
for directory, _, names in os.walk("."): [os.lstat(f"{directory}/{name}") for name in names]
exec(sys.argv[2])
END
cd work; declare -A jobs steps
job() { $W python3 ../steps.py "$@" 2> ../said/$1 & jobs[$1]=$!; steps[$1]=1; await "pgrep -x $1-1 > /dev/null"; }
resume() { kill -USR1 $(pgrep -x $1-${steps[$1]}); steps[$1]=$((steps[$1] + 1)); }
step() { resume $1; await "pgrep -x $1-${steps[$1]} > /dev/null"; }
end() { resume $1; wait ${jobs[$1]}; echo $1 $? $(grep -c "${2:-.}" ../said/$1); }
unseen() { deputy=$(pgrep -x homenode-whole); halt $deputy; eval "$1"; kill -CONT $deputy; }
"#;

fn in_steps(script: &str) -> String {
    output(&format!("{STEPS}{script}"))
}

#[test]
fn a_conflict_concerns_only_the_job_that_has_made_the_change() {
    let said = in_steps(
        r#"echo old > index; job other 'step()'
        job maker 'def replace(name):
    if os.fork() == 0: os.setsid(); put("new"); os.rename("new", name); os._exit(0)
    os.wait(); step()
replace("warm"); replace("index")'
        unseen 'step maker; echo home > index'; end maker; end other; grep '' index*"#,
    );
    assert_eq!(
        said,
        "maker 74 1\nother 0 0\nindex:home\nindex.conflict-2-1:job\n"
    );
}

#[test]
fn a_failure_holds_back_only_its_job_and_those_that_build_on_it() {
    let said = in_steps(
        r#"mkdir gone; for name in kept removed replaced shared; do echo old > $name; done
        job long 'step()'; job fails 'step(); put("gone/file"); step(); os.remove("kept")'
        job depends 'step(); put("gone/file", "+more", "a"); step()'
        job other 'step(); os.remove("removed"); put("replaced", "new\n")'
        unseen 'step fails; step depends; rmdir gone'; end other; end fails fetch; end depends fetch
        $W sh -c 'ls; echo later > shared' 2> /dev/null; echo $?; end long
        cat replaced shared; $W --fetch 2> /dev/null; ls; cat gone/file"#,
    );
    assert_eq!(
        said,
        "other 0 0\nfails 74 1\ndepends 74 1\nkept\nreplaced\nshared\n0\nlong 0 0\nnew\nlater\n\
         gone\nreplaced\nshared\njob+more"
    );
}

#[test]
fn the_end_of_one_job_leaves_the_failure_of_another_in_force() {
    let said = in_steps(
        r#"mkdir one two; echo old > source
        job first 'step(); put("one/copy"); step()'; job second 'step(); put("two/copy"); step(); os.remove("source")'
        unseen 'step first; step second; rmdir one two'; end first two/
        $W true 2>&1 | sed -n 's/.*missing here://p' | grep -o '[a-z]*/copy'; end second one/; ls; $W --fetch 2> /dev/null; find . -type f | sort"#,
    );
    assert_eq!(
        said,
        "first 74 0\none/copy\nsecond 74 0\nsource\n./one/copy\n./two/copy\n"
    );
}

/// The host has the rest of one file, and home still holds the other open.
#[test]
fn a_conflict_copy_is_the_version_that_the_job_has_had() {
    let said = in_steps(
        r#"seq 100000 > read; seq 2 100000 > held; { printf job; tail -c +4 read; } > ../patched
        job one 'open("read").read(); held = open("held", "a"); held.write("first\n"); held.flush(); os.fsync(held); step()
put("read", mode="r+"); held.write("job\n"); held.close(); step()'
        unseen 'step one; printf home | dd of=read bs=1 seek=300000 conv=notrunc status=none
            echo home > ../new; mv ../new held'
        end one; cmp ../patched read.conflict-2-1; { seq 2 100000; echo first; echo job; } | cmp - held.conflict-2-1
        cat held"#,
    );
    assert_eq!(said, "one 74 2\nhome\n");
}

#[test]
fn a_version_that_nobody_has_any_more_gets_no_conflict_copy() {
    let said = in_steps(
        r#"head -c 3000000 /dev/urandom > data; chmod 600 data; job one 'step(); put("data", mode="r+"); step()'
        unseen 'step one; seq 1000000 > data'; end one fetch; ls
        $W --fetch 2> /dev/null; echo $?; seq 1000000 | cmp - data; ls; tr -d '\0' < data.fragments-2-1"#,
    );
    assert_eq!(said, "one 74 1\ndata\n74\ndata\ndata.fragments-2-1\njob");
}

#[test]
fn a_name_that_both_sides_have_won_is_a_conflict() {
    let said = in_steps(
        r#"touch source draft; job one 'step()
put("empty", "", "x"); put("appended", "a", "x"); os.link("source", "linked"); os.symlink("same", "symbolic")
assert libc.renameat2(-100, b"draft", -100, b"renamed", 1) == 0; os.mkdir("directory", 0o700); step()'
        unseen 'step one; touch empty renamed; printf a > appended; mkdir directory; ln source linked; ln -s same symbolic'
        end one; ls | grep conflict; grep -c 'directory has been made both' ../said/one"#,
    );
    let copies = ["appended", "empty", "linked", "renamed", "symbolic"]
        .map(|name| format!("{name}.conflict-2-1\n"));
    assert_eq!(said, format!("one 74 6\n{}1\n", copies.concat()));
}

#[test]
fn caches_and_mkdir_p_are_shared_without_a_conflict() {
    let said = in_steps(
        r#"git init -q .; mkdir target; touch target/CACHEDIR.TAG
        job one 'from subprocess import run; run(["mkdir", "-pm700", "warm"]); step()
run(["mkdir", "-pm700", "out/a"])
for name in "__pycache__", ".git/objects/ab", "target/debug": os.mkdir(name); put(name + "/same", mode="x")
step()'
        unseen 'step one; mkdir -p out/a; for name in __pycache__ .git/objects/ab target/debug; do
            mkdir $name; printf job > $name/same; done'
        end one; find . -name '*conflict*'"#,
    );
    assert_eq!(said, "one 0 0\n");
}

#[test]
fn home_decides_who_gets_the_first_directories_of_a_job() {
    let said = in_steps(
        r#"job one 'step()
try: os.mkdir("run-0")
except FileExistsError: os.mkdir("run-1")
step()'
        unseen 'resume one; await "grep -qs \"^\(83\|258\) \" /proc/\$(pgrep -x one-1)/syscall"; mkdir run-0'
        await 'pgrep -x one-2 > /dev/null'; end one; ls"#,
    );
    assert_eq!(said, "one 0 0\nrun-0\nrun-1\n");
}
