//! Whole jobs on hosts that have nothing but sshd.

use testbed::hardware::CORES;
use testbed::programs::UNTIMED;

use super::site::Site;

#[test]
fn one_login_serves_many_jobs_and_the_cache_the_next_container() {
    let Some(site) = Site::of(1) else { return };
    let said = site.sh(
        1,
        r#"head -c 8000000 /dev/urandom > given
        megabytes() { python3 -c 'import json; print(json.load(open("stats"))["whole"]["sent_bytes"] // 4_000_000 * 4)'; }
        mosexec -q --whole --ssh h2 --stats stats sh -c 'head -c 8000000 /dev/urandom > made; cat given made | cksum' > sum; cat given made | cksum | cmp - sum
        HOMENODE_SSH_HOSTS=h2 mosexec -q --whole true; HOMENODE_SSH_HOSTS=h2 mosexec -q --whole --on h2 true; megabytes
        mosctl containers | wc -l; mosctl containers --end
        mosexec -q --whole --ssh h2 --linger 0 --stats stats cat given made | cmp - <(cat given made); megabytes"#,
    );
    assert_eq!(said, "8\n2\n0\n");
    assert_eq!(site.sh(2, "grep -c Accepted /run/sshd.log"), "2\n");
    site.await_nothing_left(&[1, 2]);
}

#[test]
fn other_users_of_the_host_read_neither_replica_nor_cache() {
    let Some(site) = Site::of(1) else { return };
    let job = site.spawn(
        1,
        r#"mkdir -m 700 private; cd private; echo secret word > given; mkdir small
        mount -t tmpfs -o nr_inodes=2 none small; echo > small/full
        mosexec --whole --ssh h2 --linger 0 cp given small 2> /dev/null
        mosexec -q --whole --ssh h2 --linger 0 sh -c 'cp given made; echo begun > ../said; exec cat'"#,
    );
    site.await_text("said", "begun", 1);
    let found = |user| {
        let places = format!(
            "/run/user /var/tmp /proc/$(pgrep -x cat)/root{}",
            site.path("private").display()
        );
        let search = format!(
            "grep -rls 'secret word' {places} | grep -o 'unsent\\|/made\\|/cache/' | sort -u"
        );
        site.sh(
            2,
            &format!("setpriv --reuid {user} --regid {user} --clear-groups bash <<< \"{search}\""),
        )
    };
    assert_eq!([1234, 1235].map(found), ["/cache/\n/made\nunsent\n", ""]);
    assert_eq!(testbed::cluster::Said::at_end_of(job).ok(), "");
}

#[test]
fn a_host_that_cannot_serve_is_passed_over_or_named() {
    let Some(site) = Site::of(2) else { return };
    site.sh(
        2,
        "touch /run/closed; chmod 0 /run/closed; mount --bind /run/closed /dev/fuse",
    );
    let refused = site.run(1, "mosexec --whole --ssh h2 echo run");
    assert_eq!(
        (refused.status, &*refused.stdout, &*refused.stderr),
        (
            125,
            "",
            "mosexec: --whole on h2: this user may not open /dev/fuse, until the administrator runs: chmod 666 /dev/fuse\n"
        )
    );
    let said = site.run(1, "export HOMENODE_SSH_HOSTS=h2,h3; mosexec --whole -v --linger 0 echo run; mosctl doctor | grep -e --whole | cut -c 1-12");
    assert!(said.stderr.contains("the whole job runs on h3"), "{said:?}");
    assert_eq!(said.ok(), "run\nnote  h2 can\nok    h3 can\n");
    site.await_nothing_left(&[1, 2, 3]);
}

/// Each job waits until all have begun, so none finds a core that another has left.
#[test]
fn jobs_that_start_together_fill_all_hosts() {
    let Some(site) = Site::of(2) else { return };
    // Both hosts are this machine. Each would sample the load of other tests at another moment.
    let idle = format!(r#"export HOMENODE_SSH="ssh -oSetEnv={CORES}=$(nproc)""#);
    let sweep = r#"export HOMENODE_SSH_HOSTS=h2,h3; mkdir begun; n=$((2 * $(nproc)))
        seq $n | xargs -P $n -I {} mosexec -v --whole --linger 0 sh -c \
            "touch begun/{}; until [ \$(ls begun | wc -l) = $n ]; do sleep 0.05; done" 2> said
        grep -o 'runs on h.' said | sort -u"#;
    let said = site.sh(1, &format!("{idle}; {sweep}"));
    assert_eq!(said, "runs on h2\nruns on h3\n");
    site.await_nothing_left(&[1, 2, 3]);
}

#[test]
fn tasks_pass_over_a_host_that_cannot_serve_and_their_results_are_the_native_ones() {
    let Some(site) = Site::of(2) else { return };
    site.sh(
        2,
        "touch /run/closed; chmod 0 /run/closed; mount --bind /run/closed /dev/fuse",
    );
    let said = site.run(
        1,
        r#"mkdir src; cd src
        for n in $(seq 6); do seq 200 | sed "s/.*/int f&(int x) { while (x < &) x = x * $n + 1; return x; }/" > $n.c; done
        echo 'all: 1.o 2.o 3.o 4.o 5.o 6.o' > Makefile; make -s CFLAGS=-O2; cat *.o | cksum > sum; rm *.o
        mosexec -v --tasks --spare-home --ssh h2,h3 --linger 0 make -s CFLAGS=-O2; cat *.o | cksum | cmp - sum"#,
    );
    let has = |text| said.stderr.contains(text);
    assert!(
        has("is placed on h3") && !has("is placed on h2"),
        "{said:?}"
    );
    assert_eq!(said.ok(), "");
    site.await_nothing_left(&[1, 2, 3]);
}

#[test]
fn a_job_gets_a_new_container_if_the_host_has_rebooted() {
    let Some(mut site) = Site::of(1) else { return };
    site.sh(1, "mosexec --whole --ssh h2 true");
    site.network.power_off(2);
    site.network.power_on(2);
    site.start_sshd(2, false);
    assert_eq!(
        site.sh(1, "sleep 2; mosexec --whole --ssh h2 --linger 0 echo again"),
        "again\n"
    );
}

/// On host 3: answers with the peer's address, by TCP and UDP on port 7000, and calls itself `far.example` as a name server.
const FAR_SERVERS: &str = r#"exec python3 -c 'import select, socket as s
tcp = s.create_server(("::", 7000), family=s.AF_INET6, dualstack_ipv6=True)
udp, names = s.socket(s.AF_INET6, s.SOCK_DGRAM), s.socket(type=s.SOCK_DGRAM); udp.bind(("::", 7000)); names.bind(("", 53))
print("ready", file=open("far", "w"), flush=True)
while True:
    for own in select.select([tcp, udp, names], [], [])[0]:
        if own is tcp: peer, address = tcp.accept(); peer.send(address[0].encode()); peer.close(); continue
        asked, peer = own.recvfrom(999); is_v4 = asked[-3:-2] == b"\1"
        answer = asked[:2] + b"\x81\x80\0\1\0" + bytes([is_v4]) + bytes(4) + asked[12:] + b"\xc0\x0c\0\1\0\1\0\0\0\1\0\4\x0a\x4d\0\3" * is_v4
        own.sendto(answer if own is names else peer[0].encode(), peer)'"#;

/// The job has the servers' port, too. Then it tries what it cannot reach, the host's sshd last.
const FAR_CLIENT: &str = r#"import socket as s
tcp = s.create_server(("::", 7000), family=s.AF_INET6, dualstack_ipv6=True); udp = s.socket(s.AF_INET6, s.SOCK_DGRAM); udp.bind(("::", 7000))
for name, mapped in ("far.example", "::ffff:10.77.0.3"), ("fd77::3",) * 2:
    own = s.create_connection((name, 7000)); print(own.getsockname()[0], own.getpeername()[:2], own.recv(99))
    udp.sendto(b"?", (mapped, 7000)); print(*udp.recvfrom(99))
tcp.close(); tcp = s.socket(s.AF_INET6); tcp.bind(("::", 7000)); tcp.listen()
for to in ("10.77.0.3", 7001), ("fd77::3", 7001), ("192.0.2.1", 80), ("2001:db8::1", 80), ("10.99.0.1", 80), ("127.0.0.1", 22):
    try: s.create_connection(to)
    except OSError as error: print(error.strerror)
"#;

#[test]
fn a_job_reaches_the_machines_that_home_reaches_and_its_host_does_not() {
    let Some(site) = Site::of(2) else { return };
    site.sh(2, "ip route add prohibit 10.77.0.3");
    site.sh(3, "ip address add fd77::3/64 dev eth0 nodad");
    site.sh(
        1,
        "ip address add fd77::1/64 dev eth0 nodad; ip route add unreachable 10.99.0.0/16
        echo nameserver 10.77.0.3 > resolver; mount --bind resolver /etc/resolv.conf",
    );
    let mut servers = site.spawn(3, FAR_SERVERS);
    site.await_text("far", "ready", 1);
    std::fs::write(site.path("client.py"), FAR_CLIENT).unwrap();
    let native = site.sh(1, "python3 client.py");
    assert!(native.starts_with("10.77.0.1 ('10.77.0.3', 7000) b'::ffff:10.77.0.1'\n"));
    assert_eq!(
        site.sh(1, "mosexec --whole --ssh h2 python3 client.py"),
        native
    );
    site.sh(3, "cd /run/user; git init -q far; git -C far -c user.name=a -c user.email=a commit -qm fetched --allow-empty; chown -R 1234 far");
    let fetch = r#"git init -q near; GIT_SSH_COMMAND="ssh -F /dev/null -o UserKnownHostsFile=$PWD/known" ssh-agent sh -c '
        ssh-add -q key; mosexec --whole --ssh h2 --linger 0 git -C near fetch -q user@far.example:far'; git -C near log --format=%s FETCH_HEAD"#;
    assert_eq!(site.sh(1, fetch), "fetched\n");
    servers.kill().and_then(|()| servers.wait()).unwrap();
}

/// Runs a command on a terminal, and prints what that shows.
const ON_TERMINAL: &str = "python3 -c 'import pty, sys; pty.spawn(sys.argv[1:])'";

#[test]
fn a_long_wait_is_shown_in_both_directions() {
    let Some(site) = Site::of(1) else { return };
    site.sh(
        1,
        "head -c 20000000 /dev/urandom > given; mosexec --whole --ssh h2 cp /etc/passwd copy",
    );
    let slow = "tc qdisc add dev eth0 root tbf rate 2mbit burst 16kb latency 100ms";
    (1..=2).for_each(|host| _ = site.sh(host, slow));
    let job = site.spawn(1, &format!("{ON_TERMINAL} mosexec --whole --ssh h2 --linger 0 cp given copy > shown; cmp given copy"));
    for (host, text) in [(1, "the job waits for its files"), (2, "MB are left")] {
        site.await_text("shown", text, 1);
        site.sh(host, "tc qdisc del dev eth0 root");
    }
    assert_eq!(testbed::cluster::Said::at_end_of(job).ok(), "");
}

#[test]
fn a_long_wait_is_shown_in_a_log_with_the_file_and_the_rate() {
    let Some(site) = Site::of(1) else { return };
    site.sh(
        1,
        "head -c 20000000 /dev/urandom > given; mosexec --whole --ssh h2 cksum /etc/passwd
        tc qdisc add dev eth0 root tbf rate 2mbit burst 16kb latency 100ms",
    );
    let job = site.spawn(
        1,
        &format!(
            "env -u {UNTIMED} mosexec --whole --ssh h2 --linger 0 cksum given 2>&1 > sum | cat > log
            cksum given | cmp - sum"
        ),
    );
    site.await_text("log", "/given, with up to", 1);
    site.await_text("log", "MB/s", 1);
    site.sh(1, "tc qdisc del dev eth0 root");
    assert_eq!(testbed::cluster::Said::at_end_of(job).ok(), "");
}

#[test]
fn a_new_user_sets_a_host_up_builds_there_and_removes_all() {
    let Some(site) = Site::of(1) else { return };
    let script = format!(
        r#"export HOME=$PWD HOMENODE_SSH="ssh -oSetEnv={CORES}=16"; printf 'all:\n\t@echo $$HOMENODE_HOST\n' > Makefile
        mosctl setup h2 > /dev/null && mosexec make && mosctl status | grep -c '^h2 ' && mosctl clean"#
    );
    std::fs::write(site.path("script"), script).unwrap();
    let said = site.sh(1, "unshare --map-user=1 --map-group=1 bash script");
    assert_eq!(said, "h2\n4\nNothing of Homenode is left on h2.\n");
    site.await_nothing_left(&[1, 2]);
    assert_eq!(site.sh(2, "find /run/user -name '*homenode*'"), "");
}

#[test]
fn a_job_that_no_host_takes_runs_at_home_if_it_may() {
    let Some(site) = Site::of(1) else { return };
    let said = site.run(
        1,
        r#"job='cat /proc/1/comm | grep -c homenode; echo $MAKEFLAGS; ulimit -n; cat; exit 3'; ulimit -Sn 999
        echo input | mosexec --whole --ssh h2 --or-home --linger 0 -j=2 sh -c "$job"; echo $?
        echo 'or_home = true' > .homenode.toml; printf '#!/bin/sh\n[ -e tried ] && exec sleep 1; touch tried; exit 255' > login; chmod +x login
        for time in 1 2; do echo input | HOMENODE_SSH=$PWD/login mosexec --whole --ssh away -j=2 sh -c "$job"; echo $?; done
        mosexec --whole --ssh h2 --confine --via false true 2> /dev/null; echo $?"#,
    );
    let last =
        "away failed last time: see `mosctl doctor`\nmosexec: the command runs here (--or-home)\n";
    assert!(said.stderr.ends_with(last), "{said:?}");
    assert_eq!(
        said.ok(),
        ["1", "0", "0"]
            .map(|there| format!("{there}\n-j2\n999\ninput\n3\n"))
            .concat()
            + "125\n"
    );
}

#[test]
fn the_lasting_directories_of_a_host_are_listed_and_removed_from_home() {
    let Some(site) = Site::of(1) else { return };
    let said = site.sh(
        1,
        r#"mosexec -q --whole --ssh h2 --linger 0 --there target touch target/made
        mosctl there --ssh h2 | tail -n 1 | sed "s|$PWD/||; s/[0-9a-f]\{32\}/NAME/" | xargs
        until HOMENODE_SSH_HOSTS=h2 mosctl there --remove target; do :; done 2> /dev/null; mosctl there --ssh h2 | wc -l"#,
    );
    assert_eq!(
        said,
        "h2 target /run/user/.local/state/homenode/there/NAME/files\n1\n"
    );
    site.await_nothing_left(&[1, 2]);
}

#[test]
fn a_host_without_network_namespaces_serves_a_job_that_asks_for_its_network() {
    let Some(site) = Site::of(1) else { return };
    // The limit holds within a user namespace, so the job starts behind one.
    site.sh(
        2,
        r#"printf '#!/bin/sh\nexec unshare -r sh -c "echo 0 > /proc/sys/user/max_net_namespaces; exec $1"' > strict; chmod +x strict
        echo 'nameserver 10.77.0.2' > /run/resolver; mount --bind /run/resolver /etc/resolv.conf"#,
    );
    let said = site.sh(
        1,
        r#"cat > job <<'END'
import socket
print(socket.create_connection(("127.0.0.1", 22)).recv(4), open("/etc/resolv.conf").read().strip())
own = socket.create_server(("127.0.0.1", 0)); socket.create_connection(own.getsockname())
agent = socket.socket(socket.AF_UNIX); agent.connect("agent"); print(agent.recv(4))
END
        python3 -c 'import socket; s = socket.socket(socket.AF_UNIX); s.bind("new"); s.listen(); __import__("os").rename("new", "agent"); s.accept()[0].send(b"home")' &
        until [ -e agent ]; do sleep 0.02; done
        mosexec -q --whole --ssh h2 --via $PWD/strict true 2>&1 | grep -o 'only .*'
        mosexec -q --whole --ssh h2 --via $PWD/strict --host-network python3 job 2>&1 || kill $!"#,
    );
    assert_eq!(
        said,
        "only `mosexec --whole --host-network` works\n\
         b'SSH-' nameserver 10.77.0.2\nb'home'\n"
    );
    site.await_nothing_left(&[1, 2]);
}
