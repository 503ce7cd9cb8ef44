//! What comes home from the host's directories: rebuilt programs, and the files of `--bring`.

use super::{output, run};

const PROJECT: &str = r#"mkdir -p project/target/debug/deps; cd project; echo 'there = ["target"]' > .homenode.toml
program() { echo "echo $1" > $2; chmod +x $2; }; export -f program
"#;

#[test]
fn a_program_that_home_has_comes_home_and_the_steps_of_its_build_stay() {
    let said = output(&format!(
        r#"{PROJECT}cd target; mkdir .state; program old debug/app; program old debug/deps/app-1
        echo old | tee lib.jar debug/a.o > .state/fresh; printf '#!/bin/sh\n' > script; cd ..
        $W bash -c 'cd target; mkdir -p debug/deps .state; program new debug/deps/app-1; ln debug/deps/app-1 debug/app
            touch -d 2001-01-01 debug/app; program new other; echo new | tee lib.jar debug/a.o > .state/fresh
            {{ echo \#!/bin/sh; echo echo new; }} > script; exit 3'; echo $?
        cd target; debug/app; sh script; stat -c '%h %.4y' debug/app; cat lib.jar debug/a.o .state/fresh; find . -type f | wc -l"#
    ));
    assert_eq!(said, "3\nnew\nnew\n2 2001\nnew\nold\nold\n6\n");
}

#[test]
fn the_latest_build_wins_on_either_side() {
    let said = output(&format!(
        r#"{PROJECT}$W bash -c 'program first target/app'; ls target
        program home target/app; $W true; target/app
        $W bash -c 'program second target/app'; target/app; before=$(stat -c %i.%z target/app); $W true
        [ "$before" = "$(stat -c %i.%z target/app)" ] && echo once
        $W bash -c 'program lost target/app; : > built; sleep 997' 2> /dev/null & await '[ -e built ]'
        {{ pkill -9 homenode-init; wait; }} 2> /dev/null; await '! pgrep homenode-whole > /dev/null'
        target/app; $W -q true; target/app"#
    ));
    assert_eq!(said, "debug\nhome\nsecond\nonce\nsecond\nlost\n");
}

#[test]
fn another_file_that_stays_old_is_named() {
    let said = output(&format!(
        r#"{PROJECT}echo old > target/report; $W sh -c 'echo new > target/report' 2>&1 | sed "s|$PWD/||"
        $W cat target/report; cat target/report; $W --bring target/report true; cat target/report"#
    ));
    let line = "this machine keeps its older target/report, which the job has changed on 2: --bring gets such files";
    assert_eq!(said, format!("mosexec: {line}\nnew\nold\nnew\n"));
}

#[test]
fn patterns_of_the_option_and_of_the_project_name_further_results() {
    let said = output(
        r#"mkdir -p host/runs project/below; cd project; printf 'there = ["out"]\r\nbring = ["out/**/*.pdf", "out/none"]\r\n' > .homenode.toml
        echo best > ../host/runs/best.pt; echo last > ../host/runs/last.pt; cd below
        $W --there runs=host/runs --bring runs/best.pt --bring ../out/site --bring 'runs/*.txt' sh -c '
            cd ../out; mkdir -p a/b site/c; touch a/b/1.pdf a/2.aux site/c/.page; ln -s c site/link' 2>&1 | sed "s|$PWD/||"
        cd ..; find . ! -type d -printf '%y %p\n' | sort; cat below/runs/best.pt"#,
    );
    let files = "f ./.homenode.toml\nf ./below/runs/best.pt\nf ./out/a/b/1.pdf\nf ./out/site/c/.page\nl ./out/site/link\n";
    assert_eq!(
        said,
        format!("mosexec: --bring: no file on 2 matches runs/*.txt\n{files}best\n")
    );
}

#[test]
fn no_program_of_the_host_replaces_one_of_home_unless_a_job_has_built_it() {
    let said = output(&format!(
        r#"{PROJECT}mkdir -p tools node_modules/a ../host/{{tools,opt}} ../opt; program home tools/cc; program home ../opt/cc
        program home node_modules/a/cli; program host ../host/tools/cc
        $W --there tools=host/tools --there ~/opt=host/opt --there node_modules bash -c '
            program host ../opt/cc; mkdir node_modules/a; program host node_modules/a/cli'
        tools/cc; ../opt/cc; node_modules/a/cli; $W --there tools=host/tools bash -c 'program built tools/cc'; tools/cc"#
    ));
    assert_eq!(said, "home\nhome\nhome\nbuilt\n");
}

#[test]
fn a_result_that_cannot_come_home_fails_the_job() {
    let said = run(r#"echo file > out; $W --there out --bring out/a sh -c 'echo > out/a'"#);
    assert!(
        said.status == 74 && said.stderr.contains("out/a home: "),
        "{said:?}"
    );
    let said = run("$W --there out --bring 'out/[' echo run");
    assert!(
        said.status == 125 && said.stderr.contains("--bring out/["),
        "{said:?}"
    );
}

#[test]
fn a_detached_job_brings_its_results_while_home_is_away() {
    let said = output(&format!(
        r#"{PROJECT}program old target/debug/app; mkdir ../host; mkfifo ../host/go
        $W -q --there host=host --detach job bash -c 'build() {{ mkdir -p target/debug; program new target/debug/$1; }}
            build trial; : > begun; read < host/go; build app'
        await '[ -e begun ]'; pkill -9 -x homenode-whole; echo > ../host/go; await '! pgrep homenode-runtim > /dev/null'
        $W --attach job 2> /dev/null; target/debug/app"#
    ));
    assert_eq!(said, "new\n");
}

#[test]
fn results_of_two_disks_with_one_inode_number_stay_two_files() {
    let said = output(
        r#"mkdir one two project; cat > script <<'END'
for disk in one two; do mount -t tmpfs none $disk; echo $disk > $disk/file; ln $disk/file $disk/link; done
stat -c %i one/file two/file | uniq | wc -l; cd project
$W --linger 0 --there a=one --there b=two --bring a --bring b true; cat a/* b/*
END
        W=$W unshare -rm sh script | xargs"#,
    );
    assert_eq!(said, "1 one one two two\n");
}
