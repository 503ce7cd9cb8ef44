//! Large trees, and contents that the host has already.

use testbed::cluster::Cluster;

use super::crashes::PAUSE;
use super::{output, run};

/// `sent COMMAND` runs a job, and prints the megabytes that its host has been sent, rounded down to an even number.
const SENT: &str = r#"sent() {
    $W --stats stats "$@" > /dev/null
    python3 -c 'import json; print(json.load(open("stats"))["whole"]["sent_bytes"] // 2_000_000 * 2)'
}
"#;

/// A process at home changes `$1` through a mapping that it keeps, of which inotify reports nothing.
const MAPPER: &str = r#"mkdir -p tree/{a,b,c}/below; touch tree/{a,b,c}/{1..400}; cat > mapper.py <<'END'
import mmap, os, sys
mapped = []
for line in sys.stdin:
    path, word = line.split()
    mapped.append(mmap.mmap(os.open(path, os.O_RDWR), 0)); mapped[-1][:3] = word.encode(); print(flush=True)
END
for file in tree/{a,b,c}/below/file; do echo old > $file; done; coproc python3 mapper.py
change() { sleep 0.02; echo "$@" >&${COPROC[1]}; read -u ${COPROC[0]}; }
"#;

#[test]
fn a_job_sees_unreported_changes_in_trees_that_are_checked_after_its_start() {
    let script = r#"$W sh -c 'du tree; cat tree/*/below/file' > /dev/null; $W true
        change tree/a/below/file one; $W true; $W cat tree/a/below/file
        change tree/b/below/file two; (cd tree/b/below; $W cat file)
        change tree/c/below/file new; mv tree/c/below moved; $W cat moved/file"#;
    assert_eq!(output(&format!("{MAPPER}{script}")), "one\ntwo\nnew\n");
}

#[test]
fn a_daemon_within_such_a_tree_sees_them_when_it_works_for_a_later_job() {
    let script = r#"$W sh -c 'du tree; cat tree/*/below/file' > /dev/null
        $W python3 -c 'import os, socket
os.chdir("tree/c/below"); server = socket.socket(socket.AF_UNIX); server.bind("\0reader"); server.listen()
if os.fork() == 0:
    os.closerange(0, 3); os.setsid()
    while True: server.accept()[0].send(open("file", "rb").read())'
        change tree/c/below/file new
        $W python3 -Sc 'import _socket as s; client = s.socket(s.AF_UNIX); client.connect("\0reader"); print(client.recv(3))'"#;
    assert_eq!(output(&format!("{MAPPER}{script}")), "b'new'\n");
}

#[test]
fn a_content_crosses_once_whatever_its_name_until_the_cache_is_emptied() {
    let cluster = Cluster::of(2, "[guests]\nwhole = true");
    let script = r#"W='mosexec --whole --on n2'
        mkdir one; for n in $(seq 40); do head -c 200000 /dev/urandom > one/$n; done; cp -r one two; cp -r one three
        same() { [ "$(cat $1/* | cksum)" = "$($W cat $1/* | cksum)" ] || echo wrong; }
        end() { mosctl containers --end; while pgrep homenode-runtim > /dev/null; do sleep 0.02; done; }
        sent cat one/*; sent cat two/*; same two; end; sent cat three/*; same three; end
        find $host -name '*.pack' -delete; sent cat one/*; same one; end"#;
    let host = cluster.node(2).directory().display();
    let said = cluster
        .node(1)
        .script(&format!("host={host}; {SENT}{script}"));
    assert_eq!(said.ok(), "8\n0\n0\n8\n");
}

#[test]
fn the_hosts_own_files_serve_only_where_their_bytes_are_those_of_home() {
    let cluster = Cluster::of(2, "[guests]\nwhole = true");
    let script = r#"W='mosexec --whole --on n2 --linger 0'; program=$(realpath /usr/bin/python3); sent cat $program
        { head -c 300000 $program; printf x; tail -c +300002 $program; } > changed; ! cmp -s changed $program
        unshare -m sh -c "mount --bind changed $program; $W cat $program" | cmp - changed"#;
    assert_eq!(
        cluster.node(1).script(&format!("{SENT}{script}")).ok(),
        "0\n"
    );
}

/// strace holds the deputy in a write, and then in a listing.
#[test]
fn a_slow_disk_at_home_holds_up_only_what_waits_for_it() {
    let cases = [
        r#"pause 'sleep 0; kill -STOP $$; echo data > written; until cat late/file > /dev/null 2>&1; do sleep 0.05; done; exec sleep 1000'
        delay $deputy from-log "pwrite64:delay_exit=1000s -P $PWD/written"; kill -CONT $job; await 'test -s written'
        mkdir late; echo data > late/file; await 'pgrep -f "^sleep 1000" > /dev/null'"#,
        r#"pause 'sleep 0; kill -STOP $$; until ls late > /dev/null 2>&1; do sleep 0.05; done &
            until [ -e go ]; do sleep 0.05; done; echo data > written; wait'
        delay $deputy from-host getdents64:delay_enter=1000s; kill -CONT $job; mkdir late
        await 'grep -q "^217 " /proc/$thread/syscall'; touch go; await 'test -s written'"#,
    ];
    for case in cases {
        let said = run(&format!(
            "{PAUSE}{case}; kill -9 $tracer $job; wait 2> /dev/null; cat written"
        ));
        assert_eq!(said.stdout, "data\n", "{said:?}");
    }
}
