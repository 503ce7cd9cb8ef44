//! Wrong set-ups: the command that fails, or `mosctl doctor`, names cause and remedy in one line. None of
//! them leaves a member that does not live, or a state of a node that is none.

use std::fs::{self, Permissions};
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::process::Command;
use std::time::Duration;

use testbed::cluster::{Cluster, Node, Said};

/// What a user has done, what that says, and the parts of one line that name cause and remedy.
type Row = (&'static str, fn(&mut Cluster) -> Said, [&'static str; 2]);

/// The first node runs; each of these makes another one.
const ROWS: &[Row] = &[
    (
        "an invitation that another node has used",
        |cluster| {
            let words = cluster.node(1).invitation();
            let _ = join(cluster.prepare(""), &[&words[1], &words[2], "--no-start"]).ok();
            let said = join(cluster.prepare(""), &[&words[1], &words[2]]);
            let _ = cluster.node(1).mosctl(&["revoke", "n2"]).ok();
            said
        },
        [
            "good for one node",
            "`mosctl invite` on a member prints another",
        ],
    ),
    (
        "an invitation that has expired",
        |cluster| {
            let socket = cluster.node(1).directory().join("socket");
            let mut stream = UnixStream::connect(socket).expect("the daemon");
            let request = b"{\"invite\":{\"seconds\":1}}\n";
            stream.write_all(request).expect("the daemon");
            let mut answer = String::new();
            let mut answers = BufReader::new(stream);
            answers.read_line(&mut answer).expect("the daemon");
            let answer: serde_json::Value = serde_json::from_str(&answer).expect("JSON");
            let token = answer["Ok"]["invitation"]
                .as_str()
                .expect("an invitation")
                .to_owned();
            std::thread::sleep(Duration::from_millis(1100));
            let address = cluster.address(1).to_string();
            join(cluster.prepare(""), &[&token, &address])
        },
        [
            "this invitation has expired",
            "`mosctl invite` on a member prints another",
        ],
    ),
    (
        "an invitation with a wrong digit",
        |cluster| {
            let address = cluster.address(1).to_string();
            join(
                cluster.prepare(""),
                &["0123-4567-89ab-cdef-0123-4567-89ab-cdef", &address],
            )
        },
        [
            "has no such invitation: it is mistyped",
            "`mosctl invite` there prints another",
        ],
    ),
    (
        "an invitation that was cut in half",
        |cluster| {
            let words = cluster.node(1).invitation();
            join(cluster.prepare(""), &[&words[1][..19], &words[2]])
        },
        [
            "is not an invitation",
            "`mosctl invite` on a member prints one",
        ],
    ),
    (
        "a line whose end was not pasted",
        |cluster| {
            let words = cluster.node(1).invitation();
            join(cluster.prepare(""), &[&words[1]])
        },
        ["the address is missing", "paste the whole line"],
    ),
    (
        "an address with a scheme",
        |cluster| {
            let words = cluster.node(1).invitation();
            join(
                cluster.prepare(""),
                &[&words[1], &format!("http://{}", words[2])],
            )
        },
        [
            "is not a valid node address",
            "perhaps with a port, such as \"alpha\"",
        ],
    ),
    (
        "a port that is a word",
        |cluster| {
            let words = cluster.node(1).invitation();
            let address = words[2].replace("7746", "homenode");
            join(cluster.prepare(""), &[&words[1], &address])
        },
        ["is not a valid node address", "\"10.0.0.1:7746\""],
    ),
    (
        "a port on which nothing listens",
        |cluster| {
            let words = cluster.node(1).invitation();
            let address = words[2].replace("7746", "7747");
            join(cluster.prepare(""), &[&words[1], &address])
        },
        [
            "nothing listens at",
            "use the address that `mosctl invite` shows",
        ],
    ),
    (
        "a node name with a space",
        |cluster| {
            let words = cluster.node(1).invitation();
            join(
                cluster.prepare(""),
                &[&words[1], &words[2], "--name", "my node"],
            )
        },
        [
            "\"my node\" is not a valid node name",
            "letters, digits, '.', '-' or '_'",
        ],
    ),
    (
        "two nodes with one name, or one that was installed again",
        |cluster| {
            let words = cluster.node(1).invitation();
            join(cluster.prepare(""), &[&words[1], &words[2], "--name", "n1"])
        },
        [
            "there is a node \"n1\" already: choose another name (mosctl join --name)",
            "remove it on a member with `mosctl revoke n1`",
        ],
    ),
    (
        "a node that is a member already",
        |cluster| cluster.node(1).mosctl(&["init"]),
        ["this node belongs to a cluster already", "`mosctl leave`"],
    ),
    (
        "a node that is no member yet",
        |cluster| cluster.prepare("").mosctl(&["nodes"]),
        ["no node daemon answers", "init` makes one"],
    ),
    (
        "a second daemon",
        |cluster| cluster.node(1).run("mosd", &["--config", "mosd.toml"]),
        ["a daemon runs already", "`mosctl stop` ends it"],
    ),
    (
        "a port that another program has",
        |cluster| {
            let words = cluster.node(1).invitation();
            let node = cluster.prepare("");
            let _taken = TcpListener::bind((node.address, 7746)).expect("a port");
            join(node, &[&words[1], &words[2]])
        },
        [
            "another program has port 7746",
            "end it (ss -lpn shows it), or set another port",
        ],
    ),
    (
        "an address to listen on that this machine does not have",
        |cluster| {
            let node = cluster.prepare("");
            configure(node, |text| {
                text.replace("listen = \"127.", "listen = \"192.0.2.1\" # 127.")
            });
            node.mosctl(&["init"])
        },
        [
            "this machine does not have the address 192.0.2.1",
            "correct listen",
        ],
    ),
    (
        "a state directory that cannot be written",
        |cluster| {
            let words = cluster.node(1).invitation();
            let node = cluster.prepare("");
            configure(node, |text| {
                text.replace("state = \"", "state = \"/proc/self")
            });
            join(node, &[&words[1], &words[2]])
        },
        [
            "write to the state directory /proc/self",
            "or set state in the configuration to another",
        ],
    ),
    (
        "a secret that all can read",
        |cluster| {
            let node = with_secret(cluster, &"s".repeat(40), 0o644);
            node.mosctl(&["join"])
        },
        ["can be read or written by others (mode 644)", "chmod 600"],
    ),
    (
        "a secret that can be guessed",
        |cluster| with_secret(cluster, "letmein\r\n", 0o600).mosctl(&["join"]),
        ["has 7 bytes", "mosctl secret FILE"],
    ),
    (
        "a secret that is not there",
        |cluster| {
            let settings = "peers = [\"127.0.0.1\"]\nsecret = \"/no/such/file\"";
            cluster.prepare(settings).mosctl(&["join"])
        },
        [
            "the secret /no/such/file: cannot be read",
            "mosctl secret FILE makes one",
        ],
    ),
    (
        "peers without a secret",
        |cluster| cluster.prepare("peers = [\"alpha\"]").mosctl(&["join"]),
        [
            "mosd.toml: line 5: peers needs a secret",
            "mosctl secret FILE makes one",
        ],
    ),
    (
        "neither an invitation nor peers",
        |cluster| cluster.prepare("").mosctl(&["join"]),
        [
            "nothing to join",
            "paste the line that `mosctl invite` has printed",
        ],
    ),
    (
        "a setting that is misspelled",
        |cluster| cluster.prepare("nmae = \"alpha\"").mosctl(&["init"]),
        ["unknown field `nmae`", "expected one of `name`"],
    ),
    (
        "CPUs that the machine does not have",
        |cluster| doctor_of(cluster, "[guests]\ncpus = [0, 60000]"),
        [
            "guests.cpus names CPU 60000, which this machine does not have",
            "it has 0 to",
        ],
    ),
    (
        "a user that the machine does not have",
        |cluster| doctor_of(cluster, "[users.nobody-has-this]"),
        [
            "this machine has no user nobody-has-this",
            "correct the name",
        ],
    ),
    (
        "a node that the cluster does not have",
        |cluster| doctor_of(cluster, "[users.root]\nnodes = [\"betta\"]"),
        [
            "[users.root] names node betta, which the cluster does not have",
            "it has n",
        ],
    ),
    (
        "a node's name with a capital letter",
        |cluster| {
            cluster
                .node(1)
                .run("mosexec", &["--on", "N1", "--", "true"])
        },
        ["there is no node N1", "nodes: n1"],
    ),
    (
        "a program for another node, and no daemon",
        |cluster| {
            cluster
                .prepare("")
                .run("mosexec", &["--on", "n1", "--", "true"])
        },
        ["no node daemon runs here", "`mosctl start` starts it"],
    ),
    (
        "clocks that are a day apart",
        |cluster| {
            let words = cluster.node(1).invitation();
            let number = cluster.prepare("").name[1..].parse().expect("a number");
            let node = cluster.node_mut(number);
            let _ = join(node, &[&words[1], &words[2], "--no-start"]).ok();
            let shim = a_day_ahead(node);
            node.launch(&[], &[("LD_PRELOAD", &shim)]);
            let name = node.name.clone();
            cluster.await_up(2);
            let said = cluster.node(1).mosctl(&["doctor"]);
            let _ = cluster.node(1).mosctl(&["revoke", &name]).ok();
            said
        },
        ["it is 86400.", "set both by NTP"],
    ),
];

/// As [`ROWS`], on two hosts: the first node runs, the second one is none yet. No packet leaves them.
const HOSTS: &[Row] = &[
    (
        "a name that nobody has",
        |cluster| join_from(cluster, "", "alhpa"),
        [
            "find the address of alhpa",
            "use the one that `mosctl invite` shows",
        ],
    ),
    (
        "an own name that /etc/hosts gives to the machine itself",
        |cluster| {
            let hosts = "echo 127.0.1.1 alpha >hosts; mount --bind hosts /etc/hosts;";
            join_from(cluster, hosts, "alpha")
        },
        [
            "127.0.1.1:7746, which is this machine itself",
            "use the address that `mosctl invite` shows",
        ],
    ),
    (
        "IPv6 without a way there",
        |cluster| join_from(cluster, "", "[fd00::1]:7746"),
        [
            "there is no route to [fd00::1]:7746",
            "use an IPv4 address of that machine",
        ],
    ),
    (
        "a machine that is off",
        |cluster| join_from(cluster, "", "10.77.0.9"),
        [
            "10.77.0.9:7746 cannot be reached: the machine is off",
            "open it for TCP and UDP",
        ],
    ),
    (
        "a full disk",
        |cluster| {
            let full = "mkdir -p state; mount -t tmpfs -o size=64k,mode=700 full state;";
            join_from(cluster, full, "10.77.0.1")
        },
        [
            "its file system is full",
            "remove something there, or set state",
        ],
    ),
    (
        "a disk that is mounted read-only",
        |cluster| {
            let fixed = "mkdir -p state; mount -t tmpfs -o ro,mode=700 fixed state;";
            join_from(cluster, fixed, "10.77.0.1")
        },
        [
            "its file system is mounted read-only",
            "or set state in the configuration",
        ],
    ),
    (
        "a state directory of another user",
        |cluster| {
            let others = "mkdir -p state; mount -t tmpfs -o uid=65534,mode=700 others state;";
            join_from(cluster, others, "10.77.0.1")
        },
        [
            "belongs to user 65534; it must belong to user 0",
            "configure another",
        ],
    ),
    (
        "a firewall that drops TCP",
        |cluster| {
            cluster.hosts().firewall(1, "udp dport 7746 accept");
            join_from(cluster, "", "10.77.0.1")
        },
        [
            "10.77.0.1:7746 does not answer",
            "open it there for TCP and UDP (ufw allow 7746)",
        ],
    ),
];

/// Set-ups that look wrong and work.
#[test]
fn what_can_only_mean_one_thing_is_taken_for_it() {
    let mut cluster = Cluster::of(1, "");
    let words = cluster.node(1).invitation();
    let node = cluster.prepare("");
    // As Windows saves it, without a port.
    configure(node, |text| {
        format!(
            "\u{feff}{}",
            text.replace(":7746", "").replace('\n', "\r\n")
        )
    });
    let config = node.directory().join("mosd.toml");
    let text = fs::read_to_string(&config).expect("a file of our own");
    let bytes: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    fs::write(config, bytes).expect("a file of our own");
    // As a mail program shows it, behind a proxy for web pages.
    let token = words[1].to_uppercase().replace('-', "–");
    let script = format!(
        "export http_proxy=http://127.0.0.1:9 https_proxy=http://127.0.0.1:9 ALL_PROXY=http://127.0.0.1:9
        mosctl --config mosd.toml join {token} {} --no-start",
        words[2]
    );
    let said = node.script(&script);
    assert!(said.ok().contains("the cluster has 2 nodes"));
    // An editor has put a mark before the secret, and ended the line in its own way.
    let secret = format!("\u{feff}{}\r\n", "s".repeat(40));
    let said = with_secret(&mut cluster, &secret, 0o600).mosctl(&["join", "--no-start"]);
    assert!(said.ok().contains("looks for its peers"));
}

#[test]
fn each_wrong_set_up_is_named_with_its_remedy() {
    let mut cluster = Cluster::of(1, "");
    judge(&mut cluster, ROWS);
}

#[test]
fn each_wrong_set_up_of_a_network_or_disk_is_named_with_its_remedy() {
    let Some(mut cluster) = Cluster::empty_hosts(2) else {
        return;
    };
    for _ in 0..2 {
        let node = cluster.prepare("");
        configure(node, |text| text.replace("listen", "# listen"));
    }
    let _ = cluster.node(1).mosctl(&["init"]).ok();
    judge(&mut cluster, HOSTS);
}

fn judge(cluster: &mut Cluster, rows: &[Row]) {
    let mut wrong = Vec::new();
    for (what, try_it, expected) in rows {
        let said = try_it(cluster);
        let lines = said.stderr.lines().chain(said.stdout.lines());
        let names_all = |line: &str| expected.iter().all(|part| line.contains(part));
        if said.status == 0 || !lines.clone().any(names_all) {
            wrong.push(format!("{what}: {expected:?}\n{said:?}"));
        }
        let nodes = cluster.node(1).mosctl(&["nodes"]).ok();
        if nodes.lines().count() != 2 {
            wrong.push(format!("{what} leaves a member:\n{nodes}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

fn join(node: &Node, words: &[&str]) -> Said {
    node.mosctl(&[&["join"], words].concat())
}

/// The second host joins by this address of the first, after these commands.
fn join_from(cluster: &mut Cluster, before: &str, address: &str) -> Said {
    let token = &cluster.node(1).invitation()[1];
    let node = cluster.node(2);
    let said = node.script(&format!(
        "{before} mosctl --config mosd.toml join {token} '{address}'"
    ));
    assert!(!node.directory().join("state/key").exists(), "{said:?}");
    said
}

/// Changes the configuration of a node.
fn configure(node: &Node, change: impl Fn(&str) -> String) {
    let file = node.directory().join("mosd.toml");
    let text = fs::read_to_string(&file).expect("a file of our own");
    fs::write(file, change(&text)).expect("a file of our own");
}

/// A node with this secret in a file of this mode.
fn with_secret<'a>(cluster: &'a mut Cluster, secret: &str, mode: u32) -> &'a Node {
    let path = cluster.directory().join(format!("secret-{mode:o}"));
    fs::write(&path, secret).expect("a file of our own");
    fs::set_permissions(&path, Permissions::from_mode(mode)).expect("a file of our own");
    let peer = cluster.address(1);
    let settings = format!("peers = [\"{peer}\"]\nsecret = \"{}\"", path.display());
    cluster.prepare(&settings)
}

/// What `mosctl doctor` says where the first node has these settings.
fn doctor_of(cluster: &mut Cluster, settings: &str) -> Said {
    let node = cluster.node(1);
    let own = node.directory().join("mosd.toml");
    let before = fs::read_to_string(&own).expect("a file of our own");
    configure(node, |text| format!("{text}\n{settings}\n"));
    let said = node.mosctl(&["doctor"]);
    fs::write(own, before).expect("a file of our own");
    said
}

/// Makes a library that sets the clock of a program a day ahead, and returns its path.
fn a_day_ahead(node: &Node) -> String {
    const SOURCE: &str = r#"
        #include <sys/syscall.h>
        #include <time.h>
        #include <unistd.h>
        int clock_gettime(clockid_t clock, struct timespec *now) {
            int result = syscall(SYS_clock_gettime, clock, now);
            if (clock == CLOCK_REALTIME) now->tv_sec += 86400;
            return result;
        }
    "#;
    let source = node.directory().join("ahead.c");
    let library = source.with_extension("so");
    fs::write(&source, SOURCE).expect("a file of our own");
    let made = Command::new("cc")
        .args(["-shared", "-fPIC", "-o"])
        .args([&library, &source])
        .status();
    assert!(made.expect("cc").success());
    library.display().to_string()
}
