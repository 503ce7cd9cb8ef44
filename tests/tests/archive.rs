//! The archive for machines without root: two machines that have no more than a kernel, busybox and the
//! archive become a cluster.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use homenode_tests::{CleanEnvironment, tool};
use tempfile::TempDir;
use testbed::cluster::Said;
use testbed::hosts::Network;

/// Replaces all files of a host by busybox (`$2`), the archive (`$3`), and what users and names need.
const REPLACE: &str = r#"
set -e
mount -t tmpfs bare "$1"
cd "$1"
mkdir bin dev etc home old proc tmp
cp "$2" busybox
for applet in $(./busybox --list); do ln -s ../busybox bin/$applet; done
tar -xzf "$3" -C home
chown 1000 home
chmod 1777 tmp
echo 'somebody:x:1000:1000::/home:/bin/sh' >etc/passwd
echo '10.77.0.1 first' >etc/hosts
# What a static glibc would want libraries for.
echo 'passwd: sss files systemd' >etc/nsswitch.conf
mount --rbind /dev dev
mount -t proc proc proc
pivot_root . old
cd /
/bin/umount -l old
"#;

const JOB: &str = r#"
set -e
test "$(mosexec --on beta -- sh -c 'echo $((6 * 7))')" = 42
# The C library, or its caller, hands a script without `#!` to the shell.
echo 'echo $0 $1' >script
chmod +x script
test "$(PATH=$PATH:. mosexec --on beta -- script first)" = "./script first"
mkfifo line
mosexec --on beta -- sh -c 'echo runs; read word; echo $word' <line >said &
exec 3>line
until grep -q runs said; do sleep 0.1; done
mosps -o host,user,command | grep '^beta *somebody *sh'
migrate $! alpha
mosps -o host,user,command | grep '^alpha *somebody *sh'
echo moved >&3
wait $!
cat said
"#;

/// Runs a script as a user of a bare host.
fn run(network: &Network, host: usize, script: &str) -> Said {
    let entrance = network.entrance(host);
    let script = format!("cd && PATH=$(echo ~/homenode-*/bin):/bin && {script}");
    let job = Command::new(&entrance[0])
        .args(&entrance[1..])
        .args(["su", "somebody", "-c", &script])
        .clean_env()
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn();
    Said::at_end_of(job.expect("nsenter"))
}

/// The archive that `./test.sh --long` has left in the target directory: building it takes minutes. That says so
/// if there can be none.
fn archive() -> Option<PathBuf> {
    let name = concat!("homenode-", env!("CARGO_PKG_VERSION"), "-x86_64.tar.gz");
    let archive = Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name(name);
    if archive.exists() {
        return Some(archive);
    }
    eprintln!("NOT RUN: `packaging/tarball` makes {}", archive.display());
    None
}

#[test]
fn campaign_the_archive_makes_a_cluster_of_machines_without_a_c_library() {
    let (Some(archive), Some(network)) = (archive(), Network::of(2)) else {
        return;
    };
    let busybox = tool("busybox").expect("busybox, which ./test.sh installs");
    let root = TempDir::with_prefix("homenode-bare-").expect("a directory");
    for host in [1, 2] {
        let entrance = network.entrance(host);
        let replaced = Command::new(&entrance[0])
            .args(&entrance[1..])
            .args(["bash", "-c", REPLACE, "bash"])
            .args([root.path(), &busybox, &archive])
            .output();
        let _ = Said::of(replaced.expect("nsenter")).ok();
    }
    let libraries = run(&network, 1, "find / -xdev -name '*.so*'");
    assert_eq!(libraries.ok(), "");
    let invited = run(&network, 1, "mosctl init --name alpha").ok();
    let words = invited.split_whitespace();
    let token = words.skip_while(|word| *word != "join").nth(1);
    let join = format!("mosctl join --name beta {} first", token.expect(&invited));
    let said = run(&network, 2, &join);
    assert!(said.stdout.contains("the cluster has 2 nodes"), "{said:?}");
    let said = run(&network, 1, JOB);
    assert!(said.stdout.ends_with("\nruns\nmoved\n"), "{said:?}");
}
