//! Sockets between a job and home. `ssh/whole.rs` has other machines.

use super::{as_natively, output};

/// `job(CODE)` starts a job that runs this code, with the same helpers. `tell` and `hear` pass values over its standard streams.
const HELPERS: &str = r#"import errno, os, select, signal, struct, subprocess, sys, threading, time
from socket import *
def job(code):
    global child
    child = subprocess.Popen(os.environ["W"].split() + ["python3", "-c", "from helpers import *\n" + code], stdin=-1, stdout=-1, text=True)
child = None
def tell(value=None): print(repr(value), file=child.stdin if child else sys.stdout, flush=True)
def hear(): return eval((child.stdout if child else sys.stdin).readline())
def end(): child.stdin.close(); print(child.stdout.read(), child.wait())
def result(call, *words):
    try: return call(*words)
    except OSError as error: return errno.errorcode[error.errno]
def family(ip): return AF_INET6 if ":" in ip else AF_INET
def bound(ip, kind=SOCK_STREAM, port=0): own = socket(family(ip), kind); own.bind((ip, port)); return own
def listening(ip): own = bound(ip); own.listen(); return own
def place(own): return own.getsockname()[:2]
def everything(own): return b"".join(iter(lambda: own.recv(1 << 20), b""))
"#;

/// Runs Python at home, and checks that it prints the same whether its jobs are whole or native.
fn python(code: &str) -> String {
    as_natively(&format!(
        "cat > helpers.py <<'END'\n{HELPERS}END\nW=$W python3 - <<'END'\nfrom helpers import *\n{code}\nEND"
    ))
}

#[test]
fn a_connection_to_home_has_its_addresses_its_bytes_and_its_end() {
    let said = python(
        r#"job('''for _ in range(3):
    to = hear(); own = create_connection(to); print(own.getpeername()[1] == to[1], file=open("peer", "w"), flush=True)
    own.sendall(bytes(range(256)) * 40000); own.shutdown(SHUT_WR); tell(everything(own))''')
for ip, name in ("127.0.0.1",) * 2, ("::1",) * 2, ("127.0.0.2", "::ffff:127.0.0.2"):
    server = listening(ip); tell((name, place(server)[1])); peer = server.accept()[0]
    peer.send(b"%d" % (everything(peer) == bytes(range(256)) * 40000)); peer.close(); print(open("peer").read().strip(), hear())
end()"#,
    );
    assert_eq!(said, "True b'1'\n".repeat(3) + " 0\n");
}

#[test]
fn refusals_resets_and_waits_are_those_of_home() {
    let said = python(
        r#"closed, server, full = bound("127.0.0.1"), listening("127.0.0.1"), bound("127.0.0.1")
full.listen(0); first = create_connection(place(full))
job('''closed, server, full = hear()
print(result(socket().connect, closed), result(socket().connect, ("192.0.2.1", 80)))
own = socket(); own.setblocking(False); print(result(own.connect, closed)); select.select([], [own], []); print(own.getsockopt(SOL_SOCKET, SO_ERROR))
own = socket(); own.setblocking(False); print(result(own.connect, full), result(own.connect, full), select.select([], [own], [], .2)[1])
signal.signal(signal.SIGALRM, lambda *_: 1 / 0); signal.setitimer(signal.ITIMER_REAL, .2)
try: socket().connect(full)
except ZeroDivisionError: print("interrupted")
own = create_connection(server); own.send(b"?"); print(result(own.connect, server), result(own.recv, 9))''')
tell([place(own) for own in (closed, server, full)]); peer = server.accept()[0]; peer.recv(1)
peer.setsockopt(SOL_SOCKET, SO_LINGER, struct.pack("ii", 1, 0)); peer.close(); end()"#,
    );
    assert!(said.ends_with("EINPROGRESS EALREADY []\ninterrupted\nEISCONN ECONNRESET\n 0\n"));
}

#[test]
fn home_reaches_the_listeners_of_a_job_and_shares_its_ports() {
    let said = python(
        r#"taken, spare = listening("127.0.0.1"), listening("127.0.0.1"); free = place(spare); spare.close()
job('''taken, free = hear()
print(result(socket().bind, taken), result(socket().bind, ("192.0.2.1", 0)), result(socket().bind, ("192.0.2.1", 8000)), file=open("binds", "w"), flush=True)
create_server(free).close(); unbound = socket(); unbound.listen()
for own in create_server(free), unbound, create_server(("::", 0), family=AF_INET6, dualstack_ipv6=True):
    tell(place(own)[1]); peer, address = own.accept(); peer.send(b"%d" % address[1]); everything(peer); peer.close(); own.close(); tell()
hear()''')
tell((place(taken), free))
for ip in "127.0.0.1", "127.0.0.3", "::1":
    port = hear(); own = create_connection((ip, port))
    print(int(own.recv(9)) == place(own)[1], result(bound, ip, SOCK_STREAM, port)); own.close()
    hear(); print(result(create_connection, (ip, port)))
tell(); print(open("binds").read()); end()"#,
    );
    assert!(said.starts_with(&"True EADDRINUSE\nECONNREFUSED\n".repeat(3)));
}

#[test]
fn datagrams_cross_in_both_directions_and_those_within_the_job_do_not() {
    let said = python(
        r#"for ip in "127.0.0.1", "::1":
    server, closed = bound(ip, SOCK_DGRAM), bound(ip, SOCK_DGRAM); nobody = place(closed); closed.close()
    job('''server, nobody = hear(); ip = server[0]; new = lambda: socket(family(ip), SOCK_DGRAM)
own, client = bound(ip, SOCK_DGRAM), new(); client.sendto(b"within", place(own)); own.sendto(*own.recvfrom(99)); print(client.recv(99))
loose = new(); loose.sendto(b"x" * 60000, server); data, peer = loose.recvfrom(1 << 16); print(len(data), peer[:2] == server)
tied = new(); tied.connect(server); tied.send(b""); print(tied.recv(9))
tied.setsockopt(17, 103, 2); tied.send(b"aabbc"); print([tied.recv(9) for _ in range(3)])
tied = new(); tied.connect(nobody); tied.send(b"?"); print(result(tied.recv, 9))
own.sendto(b"%d" % place(own)[1], server); print(own.recv(9), own.recv(9)); new().sendto(b"last", server)''')
    tell((place(server), nobody))
    for _ in range(5): server.sendto(*server.recvfrom(1 << 16))
    port, peer = server.recvfrom(9); print(int(port) == peer[1]); server.sendto(b"one", peer); bound(ip, SOCK_DGRAM).sendto(b"two", peer)
    end(); print(server.recv(9))"#,
    );
    assert_eq!(
        said.matches("ECONNREFUSED\nb'one' b'two'\n 0\nb'last'")
            .count(),
        2
    );
}

#[test]
fn unix_sockets_lead_to_home_and_to_the_job() {
    let said = python(
        r#"os.mkdir("d"); os.symlink(os.path.abspath("d"), "link"); socket(AF_UNIX).bind("dead"); socket(AF_UNIX).bind("denied")
def server(name, kind=SOCK_STREAM): own = socket(AF_UNIX, kind); own.bind(name); own.listen(); return own
stream, packets, unnamed = server("d/s"), server("p", SOCK_SEQPACKET), server("\0home")
job('''def client(name, kind=SOCK_STREAM): own = socket(AF_UNIX, kind); own.connect(name); return own
tell([result(client, name) for name in ("dead", "none", "helpers.py", "p", "\\0none")] + [result(socket(AF_UNIX).bind, "\\0home")])
for name in "d/s", "link/../d/s", f"/proc/self/fd/{os.open('d', os.O_PATH)}/s", "\\0home": tell(everything(client(name)))
own = client("p", SOCK_SEQPACKET); tell([len(own.recv(1 << 20)) for _ in range(3)])
for name in "own", "\\0own":
    own = socket(AF_UNIX); own.bind(name); own.listen(); inner = client(name); own.accept()
    tell(name); own.accept()[0].send(b"job"); own.close(); tell(result(client, name))''')
print(hear())
for own in stream, stream, stream, unnamed: own.accept()[0].send(b"home"); print(hear())
peer = packets.accept()[0]; peer.send(b"a"); peer.send(b"b" * 100000); peer.close(); print(hear())
for _ in range(2):
    name = hear(); own = socket(AF_UNIX); own.connect(name); print(everything(own), hear(), result(socket(AF_UNIX).connect, name))
end(); print(sorted(os.listdir())[-2:], oct(os.stat("own").st_mode))"#,
    );
    assert!(said.contains("[1, 100000, 0]\nb'job' ECONNREFUSED ECONNREFUSED\n"));
}

#[test]
fn files_are_there_before_a_connection_names_them() {
    let said = python(
        r#"server = listening("127.0.0.1")
job('''own = create_connection(hear())
while own.recv(1): open("answer", "w").write(open("question").read()); own.send(b"!")''')
tell(place(server)); peer = server.accept()[0]
for number in range(20): open("question", "w").write(str(number)); peer.send(b"?"); peer.recv(1); print(open("answer").read())
peer.close(); end()"#,
    );
    assert!(said.ends_with("18\n19\n 0\n"));
}

#[test]
fn jobs_that_end_beside_a_full_connection_lose_none_of_its_bytes() {
    let said = python(
        r#"server = listening("127.0.0.1")
job('''own = create_connection(hear()); own.sendall(bytes(200 << 20)); own.setblocking(False); sent = 200 << 20; hear()
while select.select([], [own], [], .5)[1]: sent += own.send(bytes(1 << 20))
tell(sent); hear()''')
tell(place(server)); peer = server.accept()[0]; got = 0
while got < 200 << 20: got += len(peer.recv(1 << 20))
tell(); sent = hear()
for _ in range(12): subprocess.run(os.environ["W"].split() + ["true"], check=True, stdin=subprocess.DEVNULL)
tell(); end(); print(got + len(everything(peer)) == sent)"#,
    );
    assert_eq!(said, " 0\nTrue\n");
}

#[test]
fn a_connection_whose_container_is_lost_does_not_end_as_if_complete() {
    let said = super::output(&format!(
        r#"cat > helpers.py <<'END'
{HELPERS}END
W=$W python3 - 2> /dev/null <<'END'
from helpers import *
server = listening("127.0.0.1"); job("own = create_connection(hear()); own.send(b'?'); hear()")
tell(place(server)); peer = server.accept()[0]; peer.recv(1)
os.kill(int(subprocess.getoutput("mosctl containers").splitlines()[1].split()[1]), signal.SIGKILL)
print(result(peer.recv, 1)); end()
END"#
    ));
    assert_eq!(said, "ECONNRESET\n -9\n");
}

#[test]
fn many_connections_are_open_at_once_and_the_last_bytes_outlast_the_container() {
    let said = python(
        r#"os.environ["W"] += " --linger 0" * (os.environ["W"] != "env")
server = bound("127.0.0.1"); server.listen(300)
job('''to = hear(); all = [create_connection(to) for _ in range(200)]
for own in all: own.sendall(b"x" * 20000)
os._exit(0)''')
tell(place(server)); end(); print(sum(len(everything(server.accept()[0])) for _ in range(200)))"#,
    );
    assert_eq!(said, " 0\n4000000\n");
}

#[test]
fn a_slow_peer_gets_the_last_bytes_of_a_job_that_has_ended() {
    let said = output(
        r#"python3 -c 'import socket as s, time
server = s.create_server("socket", family=s.AF_UNIX); peer = server.accept()[0]; time.sleep(23); print(len(peer.makefile("rb").read()))' &
        await 'test -e socket'; $W --linger 0 python3 -c 'import socket as s; own = s.socket(s.AF_UNIX); own.connect("socket"); own.sendall(bytes(2_000_000))'; wait"#,
    );
    assert_eq!(said, "2000000\n");
}

/// Home has all ports that a container tries first, and would share them.
#[test]
fn a_free_port_is_one_that_nobody_has() {
    let said = python(
        r#"import resource; resource.setrlimit(resource.RLIMIT_NOFILE, resource.getrlimit(resource.RLIMIT_NOFILE)[1:] * 2)
code = """def shared(kind, port):
    own = socket(AF_INET, kind); own.setsockopt(SOL_SOCKET, SO_REUSEADDR, 1); own.bind(("127.0.0.1", port)); return own
"""
exec(code)
for kind in SOCK_STREAM, SOCK_DGRAM:
    taken = [shared(kind, port) for port in range(61000, 65536)]
    job(code + f"""all = [shared({kind}, 0) for _ in range(20)] + [socket() for _ in range(20) if {kind} == SOCK_STREAM]
for own in all[20:]: own.listen()
tell([place(own)[1] for own in all]); hear()""")
    ports = hear(); print(max(ports) < 61000, {result(bound, "127.0.0.1", kind, port) for port in ports}); tell(); end()"#,
    );
    assert_eq!(said, "True {'EADDRINUSE'}\n 0\n".repeat(2));
}
