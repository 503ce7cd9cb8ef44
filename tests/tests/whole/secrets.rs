//! The host gets no private file that the job has not read, and keeps none.

use testbed::cluster::Cluster;

#[test]
fn private_files_cross_only_when_they_are_read_and_are_never_cached() {
    let cluster = Cluster::of(2, "[guests]\nwhole = true");
    let said = cluster.node(1).script(
        r#"mkdir user; cd user; export HOME=$PWD; mkdir -p .ssh .tool project/closed public; chmod 700 project/closed
        make() { { echo "mark $1"; head -c $2 /dev/urandom; } > $1; }
        for file in .netrc .tool/config.toml .tool/token.toml .ssh/config .ssh/id public/read.txt public/near.txt \
            project/read.txt project/unread.txt project/closed/read.txt project/closed/unread.txt; do
            case $file in *unread* | *token* | */id | .netrc) make $file 100000 ;; *) make $file 10 ;; esac
        done
        chmod 600 project/*read.txt; cd project; W='mosexec --whole --on n2'
        job='cat ~/.ssh/config ~/.tool/config.toml closed/read.txt read.txt > /dev/null; sleep 0.5'
        $W sh -c 'cat ../public/read.txt; sleep 0.5' > /dev/null; $W --stats ../stats sh -c "$job"
        python3 -c 'import json; print(json.load(open("../stats"))["whole"]["sent_bytes"] < 100_000)'
        $W sh -c 'mkdir out moved; echo mark open > out/file; echo mark moved > moved/file; sync moved/file; mv moved closed
            umask 77; echo mark written > key'
        mosctl containers --end; until ! pgrep homenode-runtim > /dev/null; do sleep 0.02; done"#,
    );
    assert_eq!(said.ok(), "True\n");
    let search = format!(
        "grep -rhao 'mark [a-z./]*' {} | sort -u",
        cluster.node(2).directory().display()
    );
    assert_eq!(
        cluster.node(2).script(&search).ok(),
        "mark open\nmark public/read.txt\n"
    );
}
