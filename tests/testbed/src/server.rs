//! A laptop and a server: two nodes of a rack without daemons. An ordinary user has an account on both, and reaches the server by ssh.

use std::fs;
use std::process::Command;

use anyhow::{Context, Result};

use crate::hardware;
use crate::programs::{PATH, tool};
use crate::rack::{FAR, HOME, Rack};

/// The name by which the laptop's ssh knows the server.
pub const NAME: &str = "server";
/// Id of the user and of the group. Debian leaves it unassigned, and only the two nodes know it.
pub const USER: u32 = 65432;
/// Where the laptop has Homenode's programs: the user may not be allowed into the directory of their build.
const PROGRAMS: &str = "/run/programs";

/// Makes the accounts, and starts sshd on [`FAR`]. It accepts the variable [`hardware::CORES`] from ssh.
///
/// # Errors
/// OpenSSH is missing, or does not start.
pub fn set_up(rack: &Rack) -> Result<()> {
    let sshd = tool("sshd").context("the server needs sshd: install openssh-server")?;
    let (sshd, top) = (sshd.display(), rack.cluster.directory().display());
    for number in [HOME, FAR] {
        let own = rack.cluster.node(number).directory().display();
        // Cubic is the congestion control of most machines, whatever this one has.
        rack.sh(
            number,
            &format!(
                "umask 022; chmod a+rx {top}; chown {USER}:{USER} . {own}
             (echo 'homenode-user:*:{USER}:{USER}::{own}:/bin/sh'; cat /etc/passwd) > /run/passwd
             mount --bind /run/passwd /etc/passwd
             ip route change $(ip route show dev eth0 | cut -d ' ' -f 1) dev eth0 congctl cubic"
            ),
        )?;
    }
    let (address, programs) = (
        rack.cluster.node(FAR).address,
        rack.home().programs.display(),
    );
    rack.sh(HOME, &format!(
        r#"umask 022; cd {top}; ssh-keygen -q -t ed25519 -N '' -f key; chown {USER} key; echo "* $(cat key.pub)" > known
        printf '%s\n' 'Host {NAME}' 'HostName {address}' 'IdentityFile {top}/key' 'UserKnownHostsFile {top}/known' > ssh
        mount --bind ssh /etc/ssh/ssh_config
        mkdir {PROGRAMS}; mount --bind '{programs}' {PROGRAMS}"#
    ))?;
    // As udev makes it. Only whole jobs need it.
    rack.sh(FAR, &format!("! [ -c /dev/fuse ] || {{ mknod -m 666 {top}/fuse c 10 229; mount --bind {top}/fuse /dev/fuse; }}"))?;
    let cores = hardware::CORES;
    rack.sh(FAR, &format!(
        "mkdir -m 755 /run/sshd
         {sshd} -f /dev/null -h {top}/key -oAuthorizedKeysFile={top}/key.pub -oStrictModes=no -oPidFile=none -oAcceptEnv={cores}
         timeout 60 sh -c 'until ss -Htln | grep -q :22; do sleep 0.01; done'"
    ))?;
    Ok(())
}

/// Leaves the server nothing in `/usr` but sshd, a shell and the basic tools. No script of the rack runs there afterwards.
///
/// # Errors
/// This is no Debian, or the copies cannot be made.
pub fn strip(rack: &Rack) -> Result<()> {
    let script = r"umask 022; mkdir /run/bare; mount -t tmpfs -o mode=755 none /run/bare
        tools=$(dpkg -L dash coreutils findutils grep sed gzip tar openssh-server | grep -E '^/(usr/)?(s?bin|lib/openssh)/.')
        libraries=$(ldd $tools 2> /dev/null | grep -o '/[^ ]* ' || true)
        printf '%s\n' $tools $libraries | sed -E 's|^(/usr)?|/usr|' | sort -u | xargs cp -L --parents -t /run/bare
        mount --bind /run/bare/usr /usr";
    rack.sh(FAR, script).map(drop)
}

/// Gives the laptop a [lesser processor](hardware::lesser_processor) than the server has, or the same.
///
/// # Errors
/// This machine's processor has nothing to hide.
pub fn set_processors(rack: &Rack, are_alike: bool) -> Result<()> {
    rack.sh(
        HOME,
        "! mountpoint -q /proc/cpuinfo || umount --lazy /proc/cpuinfo",
    )?;
    if !are_alike {
        rack.sh(HOME, &hardware::lesser_processor(rack.cluster.directory())?)?;
    }
    Ok(())
}

/// Returns a command of the user on the laptop.
pub fn command(rack: &Rack, words: &[&str]) -> Command {
    let id = USER.to_string();
    let as_user = ["setpriv", "--reuid", &id, "--regid", &id, "--clear-groups"];
    let mut command = rack.command(HOME, &[&as_user, words].concat());
    command
        .env_remove("HOMENODE_SOCKET")
        .env_remove("HOMENODE_CACHE")
        .env("HOME", rack.home().directory())
        .env("PATH", format!("{PROGRAMS}:{PATH}"));
    command
}

/// Returns the bytes of memory that all processes on the server map, a shared page counted once: their PSS, see proc(5).
pub fn memory(rack: &Rack) -> u64 {
    let first = rack.cluster.hosts().first_process(FAR);
    let entries = fs::read_dir(format!("/proc/{first}/root/proc"));
    let kib = entries.into_iter().flatten().flatten().filter_map(|entry| {
        let sums = fs::read_to_string(entry.path().join("smaps_rollup")).ok()?;
        let (_, rest) = sums.split_once("\nPss:")?;
        rest.split_whitespace().next()?.parse::<u64>().ok()
    });
    kib.sum::<u64>() << 10
}
