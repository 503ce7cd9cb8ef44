//! Names that are locks, pid files, and files that both sides make alike.

use super::{as_natively, output};

/// `both COMMAND` runs a command at home and in a job at once. The command prints a line when it is ready, and gets its
/// side.
const BOTH: &str = r#"both() { $W "$@" job | { read; "$@" home > /dev/null; }; echo ${PIPESTATUS[*]}; }
"#;

#[test]
fn a_name_has_one_holder_who_sees_the_last_holders_files() {
    let said = as_natively(&format!(
        r#"{BOTH}cat > add <<'END'
echo ready; cd $1
take() {{ case $1 in mkdir) mkdir the.lock ;; create) (set -C; : > the.lock) ;;
    symlink) ln -sn $$ the.lock ;; link) ln ../add the.lock ;; esac; }}
for _ in $(seq 30); do
    until take $1 2> /dev/null; do sleep 0.005; done
    read n < count; read m < ../far/count; echo $((n + 1)) > next; mv next count; echo $((m + 1)) > ../far/count
    rm -r the.lock; sleep 0.005
done
END
        mkdir far; echo 0 > far/count
        for kind in mkdir create symlink link; do mkdir $kind; echo 0 > $kind/count; both sh add $kind; ls $kind; done
        cat */count"#
    ));
    assert!(
        said.ends_with("0 0\ncount\n60\n240\n60\n60\n60\n"),
        "{said}"
    );
}

#[test]
fn each_confirmed_commit_of_either_side_is_on_the_branch() {
    let said = as_natively(&format!(
        r#"{BOTH}git config --global user.name user; git config --global user.email user@example.org
        git init -q repo; cd repo; git commit -q --allow-empty -m first
        both sh -c 'echo; for n in $(seq 15); do
            GIT_AUTHOR_NAME=$0-$n git commit -q --allow-empty --allow-empty-message -m next 2> /dev/null &&
                echo $0-$n >> ../made-$0
        done; :' 2>&1
        test -s ../made-job; echo $?; comm -23 <(sort ../made-*) <(git log --format=%an | sort); git fsck --no-dangling
        find . -name '*conflict*'"#
    ));
    assert_eq!(said, "0 0\n0\n");
}

#[test]
fn an_open_that_is_not_exclusive_finds_homes_new_lock_file() {
    let said = output(
        r#"coproc $W sh -c 'test -e the.lock; echo; kill -STOP $$; echo job >> the.lock'; job=$!; read -u ${COPROC[0]}
        deputy=$(mosctl containers | awk 'NR == 2 { print $2 }')
        await 'shell=$(pgrep -x -r T sh) && ps -o state= $job | grep -q T'
        halt $deputy; kill -CONT $shell
        await "grep -q ^257 /proc/$shell/syscall"; echo home > the.lock; kill -CONT $deputy $job; wait $job; echo $?
        cat the.lock*"#,
    );
    assert_eq!(said, "0\nhome\njob\n");
}

#[test]
fn equal_versions_are_no_conflict() {
    let said = output(
        r#"echo same > source; touch renamed; mkdir -p .cache; coproc $W sh -c 'ls . .cache > /dev/null; cat source; kill -STOP $$
            cat source > made; cp source draft; mv draft renamed; cp source .cache/draft; ln .cache/draft .cache/linked
            rm .cache/draft; kill -STOP $$'
        job=$!; read -u ${COPROC[0]}; deputy=$(mosctl containers | awk 'NR == 2 { print $2 }')
        await 'shell=$(pgrep -x -r T sh)'; $W sh -c 'cp source warm; mv warm warmer; ln warmer warm; rm warm warmer'
        halt $deputy; kill -CONT $shell
        await 'test -e /proc/$shell/cwd/.cache/linked && pgrep -x -r T sh > /dev/null'
        for name in made renamed .cache/linked; do cp source $name; done
        kill -CONT $deputy $shell; await 'kill -CONT $job 2> /dev/null; ! ps $job > /dev/null'; wait $job; echo $?
        ls .cache/linked*; ls"#,
    );
    assert_eq!(said, "0\n.cache/linked\nmade\nrenamed\nsource\n");
}

#[test]
fn of_files_that_both_sides_rewrite_only_those_that_matter_and_differ_are_conflicts() {
    let said = output(
        r#"mkdir .git; echo old | tee same other .git/{COMMIT_EDITMSG,config} > /dev/null
        $W sh -c 'cat same other .git/* > /dev/null; : > ready; kill -STOP $$
            echo new > same; for name in other .git/*; do echo job > $name; done' 2> said & job=$!
        await 'test -e ready && ps -o state= $job | grep -q T'; deputy=$(mosctl containers | awk 'NR == 2 { print $2 }')
        shell=$(pgrep -x sh); halt $deputy; echo new | tee same other .git/* > /dev/null; kill -CONT $shell
        await '! kill -0 $shell 2> /dev/null'; kill -CONT $deputy $job; wait $job; echo $?
        grep '' same* other* .git/*"#,
    );
    assert_eq!(
        said,
        "74\nsame:new\nother:new\nother.conflict-2-1:job\n\
         .git/COMMIT_EDITMSG:new\n.git/config:new\n.git/config.conflict-2-1:job\n"
    );
}

#[test]
fn a_process_of_home_is_alive_until_it_ends() {
    let said = as_natively(
        r#"sleep 1000 & pid=$!; test() { $W sh -c 'kill -0 $0 2> /dev/null; echo $?; true & wait $!
        kill -0 $! 2> /dev/null; echo $?' $pid; }
        test; kill $pid; wait; test"#,
    );
    assert_eq!(said, "0\n1\n1\n1\n");
}
