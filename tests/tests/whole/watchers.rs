//! inotify in a job reports what processes at home do.

use super::{as_natively, output};

/// `watch PATH...` starts a watcher, which also watches new directories. `step COMMAND` runs a command at home, and
/// shows its events.
const WATCH: &str = r#"cat > watch.py <<'END'
import ctypes, os, struct, sys
libc, paths = ctypes.CDLL(None), {}
KINDS = dict(modify=2, attrib=4, close=8, out=0x40, into=0x80, create=0x100, delete=0x200, gone=0x400, moved=0x800)
events = libc.inotify_init1(os.O_NONBLOCK)
def watch(path): paths[libc.inotify_add_watch(events, path.encode(), sum(KINDS.values()))] = path
for path in sys.argv[1:]: watch(path)
print(flush=True)
for _ in sys.stdin:
    said, cookies, data = [], {0: ""}, b""
    try:
        while True: data += os.read(events, 1 << 20)
    except BlockingIOError: at = 0
    while at < len(data):
        watched, mask, cookie, size = struct.unpack_from("iIII", data, at)
        path = os.path.join(paths[watched], data[at + 16:at + 16 + size].rstrip(b"\0").decode()).rstrip("/")
        cookie, at = cookies.setdefault(cookie, len(cookies)), at + 16 + size
        said += [f"{kind}{cookie}:{path}" + "/" * (mask >> 30 & 1) for kind, bit in KINDS.items() if mask & bit]
        if mask >> 30 & 1 and mask & 0x100: watch(path)
    print(*dict.fromkeys(said), flush=True)
END
watch() { coproc $W python3 watch.py "$@"; job=$!; read -u ${COPROC[0]}; }
step() { eval "$1"; echo >&${COPROC[1]}; read -u ${COPROC[0]} said; echo $said; }
finish() { exec {COPROC[1]}>&-; wait $job; }
rm -rf src away; mkdir src away
"#;

#[test]
fn each_change_of_home_has_its_native_events() {
    let said = as_natively(&format!(
        r#"{WATCH}echo old | tee src/{{written,saved,removed,renamed,leaving}} away/{{draft,coming}} > /dev/null
        watch src
        step 'echo new >> src/written'; step 'echo new > src/made'; step 'chmod 600 src/made'; step 'rm src/removed'
        step 'mv away/draft src/saved'; step 'mv away/coming src'; step 'mv src/leaving away'
        step 'mv src/renamed src/made'
        step 'ln -s made src/link'; step 'mkdir src/new'; step 'echo new > src/new/file'; step 'mv src/made src/new'
        step 'rm src/new/made'; step 'rm -r src/new'; step true; finish; ls src; $W grep -r '' src | sort"#
    ));
    assert!(
        said.starts_with(
            "modify:src/written close:src/written\ncreate:src/made modify:src/made close:src/made\n"
        ),
        "{said}"
    );
    assert!(
        said.contains("\nout1:src/renamed into1:src/made\n"),
        "{said}"
    );
}

#[test]
fn a_watched_file_is_followed_to_its_end() {
    let said = as_natively(&format!(
        r#"{WATCH}echo old | tee src/log src/other > /dev/null; watch src/log src/other
        step 'echo new >> src/log'; step 'mv src/log src/old'; step 'rm src/old'
        step 'echo new > away/new; mv away/new src/other'
        finish"#
    ));
    assert!(
        said.contains("\nmoved:src/log\nattrib:src/log gone:src/log\n"),
        "{said}"
    );
}

#[test]
fn the_jobs_own_changes_are_reported_once() {
    let said = as_natively(&format!(
        r#"{WATCH}watch src; step '$W sh -c "echo new > src/draft; mv src/draft src/file; mkdir src/x.lock"'; step true
        finish"#
    ));
    assert!(said.ends_with("create:src/x.lock/\n\n"), "{said}");
}

#[test]
fn no_file_is_missed_after_an_overflow_at_home() {
    let said = output(&format!(
        r#"{WATCH}watch src; deputy=$(mosctl containers | awk 'NR == 2 {{ print $2 }}'); halt $deputy
        count=$(($(cat /proc/sys/fs/inotify/max_queued_events) / 4 + 9))
        (cd src; seq $count | xargs touch; seq $count | xargs chmod 600)
        step 'kill -CONT $deputy' > said; tr ' ' '\n' < said | grep -c ^create: | cmp - <(echo $count); finish
        echo done"#
    ));
    assert_eq!(said, "done\n");
}

#[test]
fn a_daemon_hears_of_changes_between_jobs() {
    let said = as_natively(&format!(
        r#"{WATCH}rm -f heard ask; $W sh -c 'mkfifo ask
        setsid sh -c "python3 watch.py src <> ask >> heard" > /dev/null 2>&1 &
            until [ -s heard ]; do sleep 0.02; done'
        mkdir src/new; $W sh -c 'echo > ask; until grep new heard; do sleep 0.02; done; pkill -f "^python3 watch"'"#
    ));
    assert_eq!(said, "create:src/new/\n");
}

/// The stopped deputy cannot hear of the open in the container before the second save.
#[test]
fn a_file_that_is_saved_twice_can_be_read_in_between() {
    let said = output(
        r#"mkdir src; coproc $W sh -c 'ls src; echo; read _'; job=$!; read -u ${COPROC[0]}
        save() { echo $1 > draft; mv draft src/note; }; save first
        deputy=$(mosctl containers | awk 'NR == 2 { print $2 }')
        await 'test -e /proc/$(pgrep -x sh)/cwd/src/note'; halt $deputy; shell=$(pgrep -x sh)
        exec 4< /proc/$shell/cwd/src/note
        save second; kill -CONT $deputy; cat <&4; exec 4<&-; echo >&${COPROC[1]}; wait $job"#,
    );
    assert_eq!(said, "first\n");
}
