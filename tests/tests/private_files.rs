//! A host gets a private file only after the job has opened it, and gives it no name on its disk.

use testbed::cluster::{Cluster, wait_for};

/// Runs `script` in a project below a home directory that the host cannot enter. `secret BYTES FILE` makes a file that
/// can be recognised, and `sent COMMAND` prints the bytes that home sends for a job.
fn in_project(cluster: &Cluster, script: &str) -> String {
    let top = cluster.directory().display();
    let before = format!(
        r#"set -e; umask 022; export HOME={top}/user; mkdir -p $HOME/project; chmod 700 $HOME; cd $HOME/project
        secret() {{ {{ echo "word of $2"; head -c $1 /dev/urandom; }} > $2; }}
        sent() {{
            mosexec --on n2 --lock --report -- "$@" > output 2> report || {{ cat report >&2; false; }}
            awk '$2 == "carried" {{ print $3 $4 }}' report | numfmt --from auto --suffix B | tr -d B
        }}"#
    );
    cluster.node(1).script(&format!("{before}\n{script}")).ok()
}

/// Returns the names of the files that `secret` has made and that the host has on its disk, when all its runtimes have
/// ended.
fn kept(cluster: &Cluster) -> String {
    let host = cluster.node(2);
    let count = |text| host.log().matches(text).count();
    wait_for(
        || count("runs guests of") == count("has ended"),
        || host.log(),
    );
    host.script("grep -rhao 'word of [a-z./_0-9]*' state | cut -c 9- | sort -u | xargs -r")
        .ok()
}

#[test]
fn private_neighbours_of_a_file_are_not_prefetched() {
    let cluster = Cluster::of(2, "");
    let script = r#"mkdir -m 700 ../.ssh ../mail; mkdir ../.tool open
        for directory in ../.ssh ../mail ../.tool open; do
            for n in $(seq 20); do secret 40k $directory/$n; done; for name in a b c d e f; do echo > $directory/$name
            done
        done
        chmod 600 ../.ssh/1; sleep 1.1
        for directory in open ../.ssh ../mail ../.tool; do
            HOMENODE_CACHE= sent sh -c 'for name in a b c d e f; do read line < $0/$name; sleep 0.05; done' $directory
        done"#;
    let sent = in_project(&cluster, script);
    let kept = kept(&cluster);
    assert!(kept.contains("open/") && !kept.contains("../"), "{kept}");
    let sent = Vec::from_iter(
        sent.lines()
            .map(|bytes| bytes.parse::<u64>().expect("bytes")),
    );
    assert!(
        sent[1..].iter().all(|bytes| bytes + 100_000 < sent[0]),
        "{sent:?}"
    );
}

#[test]
fn a_key_that_an_earlier_run_has_read_is_not_sent_ahead() {
    let cluster = Cluster::of(2, "");
    let script = r#"mkdir -m 700 ../.ssh; echo > ../.ssh/config; secret 1000k ../.ssh/key; chmod 600 ../.ssh/key
    sleep 1.1
        job() { NAME=$1 sent python3 -c 'import os, time; open("../.ssh/" + os.environ["NAME"], "rb").read(); time.sleep(0.3)'; }
        job key; job config"#;
    let sent = in_project(&cluster, script);
    let sent = Vec::from_iter(
        sent.lines()
            .map(|bytes| bytes.parse::<u64>().expect("bytes")),
    );
    assert!(
        sent[0] > 1_000_000 && sent[1] + 900_000 < sent[0],
        "{sent:?}"
    );
    assert_eq!(kept(&cluster), "");
}

#[test]
fn private_files_are_read_run_and_mapped_but_not_cached() {
    let cluster = Cluster::of(2, "");
    let script = r#"for kind in closed open; do
            secret 9k $kind.small; secret 3M $kind.long; secret 9k $kind.mapped; secret 5M $kind.library
            secret 9k $kind.input
            secret 5M $kind.program; cat /bin/echo $kind.program > joined; mv joined $kind.program
            chmod +x $kind.program
        done
        chmod go= closed.*; sleep 1.1
        for kind in closed open; do
            job="sha256sum $kind.small $kind.long -; ./$kind.program runs; python3 -c 'import mmap, os, sys, zlib
for name in sys.argv[1:]: print(zlib.crc32(mmap.mmap(os.open(name, os.O_RDONLY), 0, prot=mmap.PROT_READ)))' $kind.mapped $kind.library"
            sent sh -ec "$job" < $kind.input > /dev/null; sh -ec "$job" < $kind.input | cmp - output
        done"#;
    in_project(&cluster, script);
    assert_eq!(
        kept(&cluster).replace("open.input ", ""),
        "open.library open.long open.mapped open.program open.small\n"
    );
}

#[test]
fn private_files_of_a_process_that_moves_are_not_cached() {
    let cluster = Cluster::of(2, "");
    let script = r#"secret 5M closed; secret 5M open; chmod 600 closed; mkfifo input; sleep 1.1
        mosexec python3 -c 'import mmap, os, sys
maps = [mmap.mmap(os.open(name, os.O_RDONLY), 0, mmap.MAP_PRIVATE, mmap.PROT_READ) for name in ("closed", "open")]
print(flush=True); sys.stdin.read(); print(maps[0].readline().decode(), end="")' < input > output &
        exec 3> input; until [ -s output ]; do kill -0 $!; sleep 0.05; done
        migrate $! n2 > /dev/null; exec 3>&-; wait $!; cat output"#;
    assert_eq!(in_project(&cluster, script), "\nword of closed\n");
    assert_eq!(kept(&cluster), "open\n");
}
