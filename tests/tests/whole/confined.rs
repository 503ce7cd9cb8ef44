//! `--confine`, with an honest host. `confine.rs` has the hostile one.

use homenode_tests::can_confine;

use super::{NOTHING_LEFT, output};

/// Makes a working directory and another one, and defines `try`. `$C` runs a confined job.
const SITE: &str = r#"mkdir work outside tmp; echo secret > outside/file; export TMPDIR=$PWD/tmp; top=$PWD; cd work; C="$W --confine"
echo 'try() { "$@" > /dev/null 2>&1 && printf y || printf n; }' > try
"#;

#[test]
fn a_job_has_only_the_files_that_it_is_given() {
    if !can_confine() {
        return;
    }
    let said = output(&format!(
        r#"{SITE}cat try - > job <<'END'
try cat ../outside/file; try ls ../outside; try sh -c 'echo > ../outside/new'; try sh -c 'echo x >> ../outside/file'
try chmod 600 ../outside/file; try touch ../outside/file; try ln ../outside/file linked; try rm ../outside/new; echo
END
        # The host's cache has the file.
        $W cat ../outside/file; $C sh job; $C --allow-read ../outside sh job; cat ../outside/*; $C --allow ../outside sh job
        echo 'int main(void) {{ return 7; }}' > main.c; $C sh -c 'cc main.c && ./a.out; echo $?; echo left > $TMPDIR/left'; cat ../tmp/*/left
        chmod 640 ../outside/file; $C --allow-read ../outside cp ../outside/file copy; stat -c %a copy; $C cat < ../outside/file | head -n 1
        mosctl containers --end; {NOTHING_LEFT}; ls ../tmp"#
    ));
    assert_eq!(
        said,
        "secret\nnnnnnnnn\nyynnnnnn\nsecret\nyyyyyyyy\n7\nleft\n640\nsecret\n"
    );
}

#[test]
fn a_job_that_fails_is_told_the_options_that_it_lacks() {
    if !can_confine() {
        return;
    }
    let said = output(&format!(
        r#"{SITE}hint() {{ $C bash -c "exec 2> /dev/null; $1" 2>&1 | sed "s|$top||g"; mosctl containers --end; }}
        hint 'cat ../outside/file'; hint 'mkdir ../outside/new'; hint ': < /dev/tcp/127.0.0.1/9'; hint 'cat ../outside/file; true'"#
    ));
    assert_eq!(
        said,
        "mosexec: --confine has denied reading /outside/file: if the job needs that, add --allow-read /outside\n\
         mosexec: --confine has denied writing /outside: if the job needs that, add --allow /outside\n\
         mosexec: --confine has denied the network: if the job needs that, add --allow-net\n"
    );
}

const SERVERS: &str = r#"import socket as s, time
tcp = s.create_server(("127.0.0.1", 7301)); udp = s.socket(type=s.SOCK_DGRAM); udp.bind(("127.0.0.1", 7301))
unix = [s.create_server(name, family=s.AF_UNIX) for name in ("../outside/socket", "socket", "\0abstract")]
open("ready", "w")
while True: udp.sendto(*udp.recvfrom(9))
"#;

/// The last attempt stays within the container.
const CLIENT: &str = r#"import socket as s
def reach(family, kind, address):
    own = s.socket(family, kind); own.connect(address)
    if kind == s.SOCK_DGRAM: own.send(b"?"); own.recv(9)
inner = s.create_server(("127.0.0.1", 7302))
for to in [(s.AF_INET, kind, ("127.0.0.1", 7301)) for kind in (s.SOCK_STREAM, s.SOCK_DGRAM)] + [
        (s.AF_UNIX, s.SOCK_STREAM, name) for name in ("../outside/socket", "socket", "\0abstract")] + [(s.AF_INET, s.SOCK_STREAM, ("127.0.0.1", 7302))]:
    try: reach(*to); print(end="y")
    except OSError: print(end="n")
print()
"#;

#[test]
fn a_job_has_only_the_connections_that_it_is_given() {
    if !can_confine() {
        return;
    }
    let said = output(&format!(
        r#"{SITE}python3 -c '{SERVERS}' & await 'test -e ready'
        for options in '' '--allow-net --allow ../outside'; do $C $options python3 -c '{CLIENT}'; done; $W python3 -c '{CLIENT}'; kill $!"#
    ));
    assert_eq!(said, "nnnyny\nyyyyny\nyyyyyy\n");
}
