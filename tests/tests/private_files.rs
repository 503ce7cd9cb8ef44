//! A host gets a file ahead of the job only if the user has put it in play, and stores no private file.

use std::collections::{BTreeMap, BTreeSet};

use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify};
use testbed::cluster::{Cluster, wait_for};

/// Runs `script` in a project below a home directory that the host cannot enter. `secret BYTES FILE` makes a file that
/// can be recognised, and `sent COMMAND` prints the bytes that home sends for a job.
fn in_project(cluster: &Cluster, script: &str) -> String {
    let top = cluster.directory().display();
    let before = format!(
        r#"set -e; umask 022; export HOME={top}/user; mkdir -p $HOME/project; chmod 700 $HOME; cd $HOME/project
        secret() {{ {{ echo "codeword of $2"; head -c $1 /dev/urandom; }} > $2; }}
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
    host.script(
        "grep -rhao 'codeword of [A-Za-z./_0-9]*' state | cut -c 13- | LC_ALL=C sort -u | xargs -r",
    )
    .ok()
}

/// Directories, from the project, in which no unread JSON file may cross. `linked` leads out of the project.
const WITHHELD: &str = "../.ssh ../mail ../.tool ../.config/gh ../Documents ../other ../../media ignored local .git/hooks \
    node_modules/package venv/lib secrets linked";

/// Runs a job that reads six JSON files and six modules in `open`, in `library` and in each of [`WITHHELD`]. `start`
/// runs the program `./read` on the host. Checks which other files home reads, and which the host stores.
fn assert_prefetches_only_what_is_in_play(start: &str) {
    let cluster = Cluster::of(2, "[guests]\nwhole = true");
    let all = format!("open ../library {WITHHELD}");
    let prepare = format!(
        r#"git init -q . ; git init -q ../other; echo /ignored > .gitignore; echo local > .git/info/exclude
        mkdir -m 700 ../.ssh ../mail; mkdir ../Pictures venv; ln -s ../Pictures linked; : > venv/pyvenv.cfg
        for directory in {all}; do
            mkdir -p $directory; secret 100 $directory/unread.json
            for n in 1 2 3 4 5 6; do echo $directory > $directory/$n.json; done
        done
        for n in 1 2 3 4 5 6; do echo $n > ../library/$n.py; done; secret 100 ../library/unread.py
        secret 100 open/credentials.json; secret 100 open/.env.json; secret 100 .env
        cat > read <<'END'
#!/usr/bin/python3
import os, time
while time.process_time() < 0.15: pass
if os.environ["WAY"] == "tasks" and os.readlink("/proc/self/ns/pid") == os.environ["NAMESPACE"]: exit(1)
for name in ["open/%d.json", "../library/%d.py"] + [it + "/%d.json" for it in "../library {WITHHELD}".split()]:
    for n in range(1, 7): open(name % n).read()
open(".env", "rb").read(); import argparse; print("read")
END
        chmod +x read; sleep 1.1"#
    );
    in_project(&cluster, &prepare);
    let project = cluster.directory().join("user/project");
    let reads = Inotify::init(InitFlags::IN_NONBLOCK | InitFlags::IN_CLOEXEC).expect("inotify");
    let watch = |directory| {
        let watch = reads.add_watch(&project.join(directory), AddWatchFlags::IN_ACCESS);
        (watch.expect("a watch"), directory)
    };
    let directories = BTreeMap::from_iter(all.split_whitespace().map(watch));
    let job = format!("{start}; mosctl containers --end > /dev/null");
    assert_eq!(in_project(&cluster, &job), "read\n");
    // Only whole jobs and tasks guess contents.
    let guesses = !start.starts_with("WAY=ordinary");
    let in_play = if guesses {
        "../library/unread.py open/unread.json"
    } else {
        ""
    };
    assert_eq!(kept(&cluster).trim_end(), in_play);
    // A private file would cross without being stored.
    let unread = std::iter::from_fn(|| reads.read_events().ok())
        .flatten()
        .filter(|event| !event.mask.contains(AddWatchFlags::IN_ISDIR))
        .filter_map(|event| Some((directories[&event.wd], event.name?.into_string().ok()?)))
        .filter(|(_, name)| !name.starts_with(char::is_numeric))
        .map(|(directory, name)| format!("{directory}/{name}"));
    assert_eq!(
        Vec::from_iter(BTreeSet::from_iter(unread)).join(" "),
        in_play
    );
}

#[test]
fn private_neighbours_of_a_file_are_not_prefetched() {
    assert_prefetches_only_what_is_in_play("WAY=ordinary mosexec --on n2 --lock ./read");
}

#[test]
fn a_whole_job_prefetches_only_what_is_in_play() {
    assert_prefetches_only_what_is_in_play("WAY=whole mosexec --whole --on n2 ./read");
}

#[test]
fn a_task_prefetches_only_what_is_in_play() {
    assert_prefetches_only_what_is_in_play(
        "WAY=tasks NAMESPACE=$(readlink /proc/self/ns/pid) mosexec --tasks --spare-home --linger 0 sh -c 'until ./read; do :; done'",
    );
}

#[test]
fn a_document_that_an_earlier_run_has_read_is_not_sent_ahead() {
    let cluster = Cluster::of(2, "");
    let script = r#"git init -q .; mkdir ../Documents
        job() { NAMES=$1 sent python3 -c 'import os; [open(it).read() for it in os.environ["NAMES"].split()]; import argparse'; }
        echo > ../Documents/notes; echo > notes; sleep 1.1; job '../Documents/notes notes'
        secret 100 ../Documents/notes; secret 100 notes; sleep 1.1; job ''"#;
    in_project(&cluster, script);
    assert_eq!(kept(&cluster), "notes\n");
}

#[test]
fn each_job_of_a_container_has_its_present_project_and_rules() {
    let cluster = Cluster::of(2, "[guests]\nwhole = true");
    let script = r#"git init -q .; mkdir early late
        for directory in early late; do echo > $directory/read.txt; secret 100 $directory/unread.txt; done
        job() { mosexec --whole --on n2 sh -c "$1; python3 -c 'import argparse'" > /dev/null; }
        (cd ..; job 'ls project/*'); job 'cat early/read.txt'
        echo late > .gitignore; job 'cat late/read.txt'; mosctl containers --end"#;
    in_project(&cluster, script);
    assert_eq!(kept(&cluster), "early/unread.txt\n");
}

#[test]
fn an_interpreter_outside_the_project_is_prefetched_only_if_it_is_a_program() {
    let cluster = Cluster::of(2, "[guests]\nwhole = true");
    let script = r##"mkdir ../tools; cd ../tools; secret 9 text; secret 9 program; cat /bin/true program > joined
        mv joined program; chmod +x *; for name in text program; do echo "#!$PWD/$name" > ../project/$name; done; cd ../project
        mosexec --whole --on n2 sh -c 'cat text program; python3 -c "import argparse"'; mosctl containers --end"##;
    in_project(&cluster, script);
    assert_eq!(kept(&cluster), "program\n");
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
    assert_eq!(in_project(&cluster, script), "\ncodeword of closed\n");
    assert_eq!(kept(&cluster), "open\n");
}
