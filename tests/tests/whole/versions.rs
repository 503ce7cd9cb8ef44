//! A job reads the content that home has, also where inotify and times do not tell of a change.

use super::{as_natively, output, run};

/// Starts a job that runs each command that it is `ask`ed to.
const ASK: &str = r#"coproc $W bash -c 'while read command; do eval "$command" 2>&1; echo; done'
ask() { echo "$1" >&${COPROC[1]}; while read -u ${COPROC[0]} line && [ -n "$line" ]; do echo $line; done; }
finish() { exec {COPROC[1]}>&-; wait $COPROC_PID; }
"#;

#[test]
fn an_edit_by_another_link_precedes_later_input() {
    let said = as_natively(&format!(
        r#"rm -rf store file; echo old > file; {ASK}ask 'cat file'; mkdir store; ln file store/link
        for word in one two; do echo $word > store/link; ask 'cat file'; done; finish"#
    ));
    assert_eq!(said, "old\none\ntwo\n");
}

#[test]
fn edits_are_found_without_watches() {
    let said = run(&format!(
        r#"cat > script <<'END'
echo 0 > /proc/sys/user/max_inotify_watches; echo old > file; {ASK}ask 'cat file'; echo edited > file; echo made > new
ask 'cat file new'
echo 'until [ -e late ]; do sleep 0.05; done; touch seen' >&${{COPROC[1]}}; sleep 0.2; touch late; until [ -e seen ]
do sleep 0.02; done; finish
END
        W="$W --linger 0" unshare -r bash script"#
    ));
    assert_eq!(said.stdout, "old\nedited\nmade\n", "{said:?}");
}

#[test]
fn each_write_through_a_mapping_at_home_is_seen() {
    let said = as_natively(&format!(
        r#"printf '0\n' > file; rm -f digits written; mkfifo digits written; {ASK}
        python3 -c 'import mmap
memory = mmap.mmap((file := open("file", "r+b")).fileno(), 1); memory[0]
while digit := open("digits").read(): memory[0] = ord(digit); open("written", "w").close()' & writer=$!
        put() {{ printf $1 > digits; cat written; }}
        put 1; ask 'cat file'; put 2; ask 'cat file'; put 3; $W cat file; put 4; : > digits; wait $writer; $W cat file
        finish"#
    ));
    assert_eq!(said, "1\n2\n3\n4\n");
}

#[test]
fn an_open_file_keeps_its_content_when_home_replaces_or_removes_it() {
    let said = as_natively(&format!(
        r#"echo one > replaced.a; echo two > removed.b; {ASK}ask 'exec 3< replaced.a 4< removed.b'
        echo new > draft; mv draft replaced.a; rm removed.b; ask 'cat <&3; cat <&4; cat replaced.a'; finish"#
    ));
    assert_eq!(said, "one\ntwo\nnew\n");
}

/// strace holds the deputy behind its write of `shared`, at the next change of that batch.
#[test]
fn a_write_of_home_during_a_batch_is_seen() {
    let said = run(&format!(
        r#"echo ---- > shared; {ASK}ask 'cat shared; ls > /dev/null'
        deputy=$(mosctl containers | awk 'NR == 2 {{ print $2 }}')
        strace -f -p $deputy -o /dev/null -e inject=mkdirat:delay_enter=1000s 2> attached & tracer=$!
        await 'grep -qs attached attached'
        echo 'exec 3<> shared; printf J >&3; mkdir dir' >&${{COPROC[1]}}; await 'grep -q J shared'
        printf H | dd of=shared bs=1 seek=3 conv=notrunc status=none; kill $tracer; wait $tracer; read -u ${{COPROC[0]}}
        ask 'exec 3>&-; cat shared'; finish; $W cat shared"#
    ));
    assert_eq!(said.stdout, "----\nJ--H\nJ--H\n", "{said:?}");
}

/// The kernel ignores the invalidation of a file whose entry it is still waiting for.
#[test]
fn a_change_during_the_first_lookup_of_a_file_is_seen() {
    let said = output(
        r#"touch file
        coproc HOMENODE_FAULT=slow-entry $W sh -c 'test -e none; echo; test -e file; echo; read changed
            test -s file && echo seen || echo missed'
        exec 3<&${COPROC[0]} 4>&${COPROC[1]}; job=$COPROC_PID
        read -u 3 asks; sleep 0.1; echo text > file; read -u 3 has_asked; echo >&4; head -n 1 <&3; wait $job"#,
    );
    assert_eq!(said, "seen\n");
}

#[test]
fn an_edit_by_a_new_link_reaches_the_next_job_although_no_job_has_used_the_file() {
    let said = output(
        r#"mkdir -p project/below store; cd project; echo old | tee source > below/mapped; $W ls . below > /dev/null
        ln source ../store/link; echo edited > ../store/link
        python3 -c 'import mmap, os; page = mmap.mmap(os.open("below/mapped", os.O_RDWR), 0); page[:3] = b"new"
os.system("$W stat -c %s source; $W find below -type f -newer source; $W cat source below/mapped".replace("$W", "'"$W"'"))'"#,
    );
    assert!(
        said.starts_with("7\n") && said.ends_with("edited\nnew\n"),
        "{said}"
    );
}

#[test]
fn a_program_that_an_earlier_job_has_run_stays_whole_when_home_replaces_it() {
    let said = output(
        r#"head -c 20000000 /dev/urandom > noise; gcc -o program -x c - <<'END'
#include <stdio.h>
__asm__(".section .rodata; table: .incbin \"noise\"; .byte 7; .incbin \"noise\"; .text");
extern const volatile char table[];
int main(int count) { puts("running"); fflush(stdout); if (count > 1) { getchar(); printf("%d\n", table[20000000]); } }
END
        $W ./program > /dev/null; mkfifo input output; $W ./program again < input > output & exec 3> input 4< output
        read <&4; rm program; echo >&3; cat <&4; wait $!"#,
    );
    assert_eq!(said, "7\n");
}
