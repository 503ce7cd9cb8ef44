//! Home's mounts: their boundaries, flags and room, what they refuse, and `/dev/shm`.

use super::{as_natively, output};

/// Returns a script that runs this one in a mount namespace.
fn apart(script: &str) -> String {
    format!(
        "cd $(mktemp -d -p .); cat > .script <<'APART'\n{script}\nmosctl containers --end\nAPART\nW=$W unshare -rm bash .script"
    )
}

#[test]
fn tools_stop_at_another_file_system() {
    let said = as_natively(&apart(
        r#"mkdir -p tree/{other,same} again; mount -t tmpfs none tree/other; mkdir tree/other/{inner,part}
        mount -t tmpfs none tree/other/inner
        mount --bind tree/same tree/same; mount --bind tree/other/part again
        echo only | tee tree/{junk,{other,same,other/inner}/kept} > again/file
        $W sh -c 'find tree -xdev -type f | sort; find tree/other -xdev -type f | sort; cp again/file tree/other/part/file; mountpoint tree/same' 2>&1
        $W rm -rf --one-file-system tree 2> /dev/null; find tree -type f | sort; cat again/file"#,
    ));
    assert!(
        said.contains("are the same file") && said.ends_with("tree/other/part/file\nonly\n"),
        "{said}"
    );
}

#[test]
fn each_job_has_the_present_mounts_and_their_flags() {
    let said = as_natively(&apart(
        r#"mkdir disk
        show() { $W sh -c 'ls disk; test -w disk; echo $?; disk/true 2> /dev/null; echo $?; stat -c %d . disk | uniq | wc -l' | xargs; }
        show; mount -t tmpfs -o size=8m none disk; cp /bin/true disk; show; $W df -k --output=size,avail disk
        mount -o remount,ro disk; show; mount -o remount,rw,noexec disk; show
        mkdir above; mount --move disk above; mv above/true above/moved; mount --move above disk; show
        $W flock disk touch disk/locked; umount disk; show; mount -t tmpfs none disk; touch disk/new; show"#,
    ));
    assert!(
        said.contains("true 1 0 2\ntrue 0 126 2\n") && said.ends_with("0 127 1\nnew 0 127 2\n"),
        "{said}"
    );
}

#[test]
fn what_cannot_fit_fails_in_the_job() {
    let said = as_natively(&apart(
        r#"head -c 3000000 /dev/urandom > given; cp given photos; mkdir small; mount -t tmpfs -o size=4m none small
        cp given small/data
        $W sh -c 'mv photos small; echo $?; gzip small/data; echo $?; fallocate -l 100M small/large; echo $?; ls photos small/data*
            rm small/*; for _ in 1 2 3; do cp given small/again && rm small/again; echo $?; done
            fallocate -l 2M small/fits' 2> /dev/null
        du -k small/fits; cmp given photos"#,
    ));
    assert_eq!(
        said,
        "1\n1\n1\nphotos\nsmall/data\n0\n0\n0\n2048\tsmall/fits\n"
    );
}

#[test]
fn an_overlay_copies_up_and_refuses_as_natively() {
    let said = as_natively(&apart(
        r#"mkdir layers merged; mount -t tmpfs none layers; mkdir -p layers/{lower/{a,b,c,out},upper,work}
        for dir in a b c out; do echo old > layers/lower/$dir/file; done; ln layers/lower/c/{file,link}
        mount -t overlay -o lowerdir=layers/lower,upperdir=layers/upper,workdir=layers/work,userxattr none merged
        cd merged
        $W sh -c 'cat c/*; echo new > a/file; mv b/file b/moved; echo new >> b/moved; echo new >> c/file; sync c/file; echo more >> c/file
            python3 -c "import os; os.rename(\"out\", \"saved\")" 2>&1 | tail -n 1; mv out saved; mkdir out; echo new > out/file'
        grep -r '' | sort; $W grep -r '' | sort"#,
    ));
    assert!(
        said.contains("cross-device") && said.contains("c/link:old\nout/file:new\nsaved/file:old"),
        "{said}"
    );
}

#[test]
fn a_program_that_runs_at_home_is_not_written() {
    let said = as_natively(
        r#"rm -f app; cp /bin/sleep app; ./app 1000 & await 'test /proc/$!/exe -ef app'
        $W sh -c 'cp /bin/true app; echo $?; { echo x >> app; } 2> /dev/null || echo refused; cmp app /bin/sleep; cp -f /bin/true app' 2> /dev/null
        cmp app /bin/true; kill $!; wait; $W cp /bin/false app; cmp app /bin/false"#,
    );
    assert_eq!(said, "1\nrefused\n");
}

#[test]
fn each_side_sees_the_others_files_in_shared_memory() {
    let said = as_natively(
        r#"cd /dev/shm; rm -rf *; mkdir old; echo 1 | tee edited gone renamed old/file > kept
        $W sh -c 'cat kept; echo 2 >> edited; rm -r gone old; mv renamed moved; mkdir -m 750 old new; seq 3 > new/file; ln -s kept link'
        list() { find . -mindepth 1 -printf '%p %m %y\n' | sort; grep -r '' | sort; }; list
        coproc $W sh -c 'while read command; do eval "$command" 2>&1 | xargs; done'
        ask() { echo "$1" >&${COPROC[1]}; read -u ${COPROC[0]} answer; echo $answer; }
        ask 'cat late; echo 3 > own; rm kept'; cat own; echo 4 | tee late own > kept; rm edited
        ask 'cat late own kept edited'
        exec 5> lock; flock 5; ask 'flock -n lock echo taken; echo end'; exec 5>&-
        exec {COPROC[1]}>&-; wait; list; $W grep -r '' | sort"#,
    );
    assert!(
        said.contains("\n3\n4 4 4 cat: edited: No such file or directory\nend\n"),
        "{said}"
    );
}

/// Many files make each look at the job's changes slow, and the rewrites are closer than a tick of the kernel's clock.
#[test]
fn output_follows_each_change_of_shared_memory() {
    let said = as_natively(
        r#"cd /dev/shm; rm -rf *
        coproc $W bash -c 'touch {1..300}; while read round; do echo $round > file; echo; done'
        for round in {10..40}; do
            echo $round >&${COPROC[1]}; read -u ${COPROC[0]}; read found < file; [ $found = $round ] || echo $found
        done
        exec {COPROC[1]}>&-; wait; cat file"#,
    );
    assert_eq!(said, "40\n");
}

#[test]
fn shared_memory_in_use_never_crosses() {
    let said = output(
        r#"$W --stats stats python3 -c 'import os; from multiprocessing.shared_memory import SharedMemory
memory = SharedMemory(create=True, size=20_000_000)
for _ in range(3): memory.buf[:] = os.urandom(memory.size); print(end=".", flush=True)
memory.unlink()' | cat; ls /dev/shm; python3 -c 'import json
print(json.load(open("stats"))["whole"]["received_bytes"] < 1_000_000)'"#,
    );
    assert_eq!(said, "...True\n");
}

/// Home's figures for a file system last a second, so each call here asks for them.
#[test]
fn files_that_home_lacks_have_the_file_system_of_their_directory() {
    as_natively(
        r#"rm -rf made; $W python3 -c 'import os, time
def show(make): time.sleep(1.1); file = make(); print(os.pathconf(file, "PC_NAME_MAX"), os.statvfs(file).f_blocks)
show(lambda: os.makedirs("made/below") or "made/below")
show(lambda: os.open("made/file", os.O_CREAT | os.O_WRONLY))
show(lambda: os.open("made", os.O_TMPFILE | os.O_WRONLY))'"#,
    );
}

#[test]
fn inode_numbers_fit_an_old_program_on_each_file_system() {
    let said = as_natively(&apart(
        r#"mkdir one two; for disk in one two; do mount -t tmpfs none $disk; echo $disk > $disk/file; done
        at_home=$(stat -c %i {one,two}/file /etc/passwd); [ "$($W stat -c %i {one,two}/file /etc/passwd)" = "$at_home" ] && echo same
        $W bash -c 'mkdir one/dir; touch made one/made; for number in $(stat -c %i made one/*); do echo $((number >> 32)); done
            stat -c %d.%i {one,two}/* made | sort | uniq -d'"#,
    ));
    assert_eq!(said, "same\n0\n0\n0\n0\n");
}
