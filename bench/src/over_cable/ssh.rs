//! `mosexec --ssh` to the far node, beside plain ssh and a cluster's direct lanes.

use std::time::Instant;

use anyhow::Result;
use bench::meter::Sample;
use bench::product::Product;
use testbed::programs::output;
use testbed::rack::{FAR, HOME, Rack};

/// For `HOMENODE_SSH`: at this port the host does not learn home's address, as behind a jump host, so all passes through ssh.
pub(crate) const ALONE: &str = "ssh -p 2022";
/// Alternations of the two commands in one run.
const STARTS: u32 = 5;

/// Lets the near node reach the far one as `ssh n2`, with a key.
pub(crate) fn prepare(pair: &Rack) -> Result<()> {
    let address = pair.cluster.node(FAR).address;
    pair.sh(HOME, &format!(
        "[ ! -e ../key ] || exit 0; cd ..; ssh-keygen -q -t ed25519 -N '' -f key; echo \"* $(cat key.pub)\" > known
         printf 'Host n2\nHostName {address}\nIdentityFile %s/key\nUserKnownHostsFile %s/known\n' $PWD $PWD > ssh
         mount --bind ssh /etc/ssh/ssh_config"
    ))?;
    pair.sh(FAR,
        "! ss -Htln | grep -q :22 || exit 0; cd ..; mkdir /run/sshd; mount -t tmpfs none ~root
         serve() {
             /usr/sbin/sshd -f /dev/null -h $PWD/key -oAuthorizedKeysFile=$PWD/key.pub -oStrictModes=no -oPidFile=none -p \"$@\"
             until ss -Htln | grep -q :$1; do sleep 0.01; done
         }
         serve 22; serve 2022 -oForceCommand='unset SSH_CONNECTION; exec sh'",
    )?;
    // The programs are sent once.
    pair.sh(HOME, "mosexec --ssh n2 true").map(drop)
}

/// Mounts the working directory on the far node with sshfs. Returns a prefix that runs a command there, by ssh.
pub(crate) fn sshfs(pair: &Rack) -> Result<String> {
    prepare(pair)?;
    pair.sh(HOME, r#"own=$(mktemp -dp "${PWD%/*}"); mkdir $own/work; mkfifo $own/requests
        (/usr/lib/openssh/sftp-server < $own/requests | ssh n2 sshfs -o passive :$PWD $own/work > $own/requests) &> /dev/null &
        ssh n2 "timeout 10 sh -c 'until mountpoint -q $own/work; do sleep 0.01; done'"
        echo "exec ssh n2 cd $own/work '&&' "\${@@Q}"" > $own/run
        printf 'bash %s' $own/run"#)
}

/// Returns the time of `mosexec --ssh n2 true`, through ssh `alone` or not, / that of `ssh n2 true`.
pub(crate) fn start(pair: &Rack, alone: bool) -> Result<f64> {
    let time = |words: &[&str]| {
        let (mut command, began) = (pair.command(HOME, words), Instant::now());
        output(command.envs(alone.then_some(("HOMENODE_SSH", ALONE))))
            .map(|_| began.elapsed().as_secs_f64())
    };
    let (mut ours, mut plain) = (0.0, 0.0);
    for _ in 0..STARTS {
        ours += time(&["mosexec", "--ssh", "n2", "true"])?;
        plain += time(&["ssh", "n2", "true"])?;
    }
    Ok(ours / plain)
}

/// Returns the time of a forwarded call through ssh alone / over a direct lane.
pub(crate) fn call(pair: &Rack, product: &Product) -> Result<f64> {
    let time = |option| {
        let mut guest = pair.command(HOME, &["mosexec", option, "n2", "--lock", "--"]);
        guest
            .env("HOMENODE_SSH", ALONE)
            .arg(product.guest())
            .args(["umask", ".", "2000"]);
        anyhow::Ok(serde_json::from_str::<Sample>(&output(&mut guest)?)?.ns_per_op)
    };
    Ok(time("--ssh")? / time("--on")?)
}
