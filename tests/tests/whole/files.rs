//! Files: what the job sees of home's, and what home gets of the job's.

use super::{as_natively, output, run};

#[test]
fn a_build_is_right_and_leaves_nothing_to_do_at_home() {
    let said = as_natively(
        r#"echo 'int main(void) { return WORD; }' > main.c; echo '#define WORD 7' > word.h
        printf 'main: main.o\nmain.o: main.c word.h\n\tcc -include word.h -c main.c\n' > Makefile
        $W make -s; ./main; echo $?; make -q; echo $?
        echo '#define WORD 8' > word.h; $W make -s; ./main; echo $?; make -q; echo $?; $W make -q; echo $?"#,
    );
    assert_eq!(said, "7\n0\n8\n0\n0\n");
}

#[test]
fn links_modes_holes_attributes_and_times_arrive() {
    as_natively(
        r#"echo old > kept; ln kept alias; inode=$(stat -c %i kept)
        $W sh -c 'echo new > kept; ln -s nowhere link; mkdir -m 2750 dir; mkfifo dir/fifo; ln kept dir/third
            truncate -s 1G sparse; echo end >> sparse; chmod 411 sparse; touch -h -d "2001-02-03 04:05:06.123456789" link kept sparse dir'
        $W python3 -c 'import os; os.setxattr("kept", "user.word", b"value")'
        stat -c '%N %a %h %F %y' kept alias link dir dir/third sparse; stat -c %F dir/fifo; cat alias; tail -c 4 sparse
        echo $((inode == $(stat -c %i kept))) $(($(stat -c %b sparse) < 1000))
        python3 -c 'import os; print(os.getxattr("alias", "user.word"))'"#,
    );
}

#[test]
fn each_job_begins_with_the_present_files() {
    as_natively(
        r#"show() { $W sh -c 'cat a d/*; ls; readlink l' 2>&1; }
        mkdir d; echo 1 > a; echo 2 > d/b; ln -s a l; show
        # The same size and mtime.
        touch -r a stamp; echo 3 > a; touch -r stamp a; show
        mv d e; mkdir d; echo 4 > d/c; ln -sf e l; show
        # inotify reports no write through a mapping.
        python3 -c 'import mmap; mmap.mmap((file := open("a", "r+b")).fileno(), 0)[0] = 53'; show
        rm -r a d; show; true"#,
    );
}

#[test]
fn files_and_streams_keep_their_order_in_both_directions() {
    let said = as_natively(
        r#"coproc $W sh -c 'while read n; do cat question > answer-$n; echo $n; done'
        for n in $(seq 20); do
            echo "word $n" > question; echo $n >&${COPROC[1]}; read -u ${COPROC[0]} m; cat answer-$m
        done
        exec {COPROC[1]}>&-; wait"#,
    );
    assert!(said.ends_with("word 19\nword 20\n"));
}

#[test]
fn a_temporary_file_never_crosses() {
    let said = output(
        r#"$W --stats stats python3 -c 'import os
for _ in range(400): open("scratch", "wb").write(os.urandom(50_000)); os.remove("scratch")'
        python3 -c 'import json; print(json.load(open("stats"))["whole"]["received_bytes"])'"#,
    );
    assert!(said.trim().parse::<u64>().unwrap() < 10_000_000, "{said}");
}

#[test]
fn a_file_that_both_sides_write_is_kept_twice() {
    // The deputy is stopped, so neither side hears of the other's write before it makes its own.
    let said = run(
        r#"echo old > file; $W true; deputy=$(mosctl containers | awk 'NR == 2 { print $2 }')
        $W sh -c 'cat file > /dev/null; touch ready; kill -STOP $$; echo job > file' & job=$!
        await 'test -e ready && grep -q "^State:.T" /proc/$job/status'
        inner=$(pgrep -f '^sh -c cat file'); halt $deputy; echo at home > file; kill -CONT $inner
        await '! kill -0 $inner 2> /dev/null'; kill -CONT $deputy $job
        wait $job; echo $?; cat file file.conflict-*; $W cat file"#,
    );
    assert_eq!(said.stdout, "74\nat home\njob\nat home\n", "{said:?}");
    assert!(
        said.stderr
            .contains("/file has been changed both at home and by the job"),
        "{said:?}"
    );
}

#[test]
fn a_file_that_both_sides_create_by_appending_has_all_lines() {
    let said = output(
        r#"$W true; deputy=$(mosctl containers | awk 'NR == 2 { print $2 }')
        $W sh -c 'ls > /dev/null; touch ready; kill -STOP $$; echo job >> log' & job=$!
        await 'test -e ready && grep -q "^State:.T" /proc/$job/status'
        inner=$(pgrep -f '^sh -c ls'); halt $deputy; echo at home >> log; kill -CONT $inner
        await '! kill -0 $inner 2> /dev/null'; kill -CONT $deputy $job
        wait $job; echo $?; cat log*; $W cat log"#,
    );
    assert_eq!(said, "0\nat home\njob\nat home\njob\n");
}

#[test]
fn output_that_home_cannot_write_is_named_and_the_status_is_not_0() {
    let said = run(
        "ulimit -f 100; $W sh -c 'for n in 1 2; do head -c 60000 /dev/zero; done' >> log; echo $?",
    );
    assert_eq!(said.stdout, "74\n", "{said:?}");
    assert!(
        said.stderr
            .contains("cannot write the job's output: File too large"),
        "{said:?}"
    );
}

#[test]
fn a_file_that_a_lost_host_was_writing_does_not_look_finished() {
    let said = run(
        r#"$W sh -c 'echo whole > done; exec 3> half; echo part >&3; echo ready; exec sleep 1000' > >(cat > said) & job=$!
        await 'test -s said'; kill -9 $(pgrep -f '/homenode-runtime$' | head -n 1); wait $job 2> /dev/null; echo $?
        cat done half; find done half -newermt 1971-01-01
        await '! pgrep "homenode|sleep" > /dev/null'"#,
    );
    assert_eq!(said.stdout, "137\nwhole\npart\ndone\n", "{said:?}");
    assert!(
        said.stderr.contains("/half is incomplete, and dated back"),
        "{said:?}"
    );
}

/// Checks that a job writes 120 MB on a host whose disk has this `size`.
fn write_much_on_a_disk_of(size: &str) {
    let said = output(&format!(
        r#"head -c 1000000 /dev/urandom > piece
        cat > job <<'END'
for name in one two; do for n in $(seq 60); do cat piece; done > $name & done; wait; cat one two | cksum
END
        unshare -rm bash -c "cover -t tmpfs -o size={size} none; $W --linger 0 sh job"; cat one two | cksum"#,
    ));
    let (there, here) = said.split_once('\n').expect("two sums");
    assert!(
        here == format!("{there}\n") && there.ends_with(" 120000000"),
        "{said}"
    );
}

#[test]
fn a_job_writes_more_than_the_host_has_room_for() {
    write_much_on_a_disk_of("48m");
}

#[test]
fn a_disk_that_fills_between_two_looks_fails_no_write() {
    write_much_on_a_disk_of("3m");
}

#[test]
fn a_change_of_owner_is_refused_as_for_an_ordinary_user() {
    let said = output(
        r#"mkdir dir; touch dir/file; ln -s nowhere link; $W python3 -c 'import os
for change in [lambda: os.chown("dir/file", 4321, -1), lambda: os.lchown("link", -1, 4321), lambda: os.fchown(os.open("dir", 0), 4321, 4321),
        lambda: os.chown("file", 4321, 4321, dir_fd=os.open("dir", 0)), lambda: os.chown("link", 4321, 4321), lambda: os.chown("dir", -1, os.getgid())]:
    try: change(); print(end="0 ")
    except OSError as error: print(error.errno, end=" ")'
        $W unshare -r chown 0:0 dir/file"#,
    );
    assert_eq!(said, "1 1 1 1 2 0 ");
}
