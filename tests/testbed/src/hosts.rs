//! Hosts of their own on this machine, and the links between them.
//!
//! A host is a network namespace with an address of its own, a PID namespace, so that it is switched
//! off as exactly as a machine is, a time namespace, as if each had been up for another time, and a
//! `/run` of its own; the files are those of this machine. Its
//! link leads to a switch, which is a bridge in a further network namespace: no packet leaves these.
//! All of it hangs on standard inputs that this process holds, so it ends with this process, however
//! that ends.

use std::fs;
use std::io::{BufRead, BufReader};
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, geteuid};

use crate::programs::{CleanEnvironment, PATH, tool};

/// Required programs, besides root.
const TOOLS: [&str; 7] = ["bash", "unshare", "nsenter", "ip", "ss", "tc", "nft"];

/// Some hosts with numbers from 1 on, each with a link to the same switch.
pub struct Network {
    switch: Namespaces,
    /// `None`: switched off.
    hosts: Vec<Option<Namespaces>>,
}

impl Network {
    /// What hosts need and this machine lacks.
    pub(crate) fn lacking() -> Option<String> {
        let missing = TOOLS.iter().find(|name| tool(name).is_none());
        match geteuid().is_root() {
            true => missing.map(|name| format!("{name}, which ./test.sh installs")),
            false => Some("root, to make network namespaces".to_owned()),
        }
    }

    /// So many hosts. `None` where there can be none, which is said; with `CI` set that is a failure.
    ///
    /// # Panics
    /// They cannot be made though all that is known to be needed is there.
    #[must_use]
    pub fn of(count: usize) -> Option<Network> {
        if let Some(lacking) = Network::lacking() {
            let text = format!("NOT RUN: hosts of their own need {lacking}");
            assert!(std::env::var_os("CI").is_none(), "{text}");
            eprintln!("{text}");
            return None;
        }
        let switch = Namespaces::start(
            "ip link add name lan type bridge && ip link set lan up && \
             nft add table bridge links && \
             nft 'add chain bridge links forward { type filter hook forward priority 0; }'",
            0,
        );
        let mut network = Network {
            switch,
            hosts: Vec::new(),
        };
        for number in 1..=count {
            network.switch.run(&format!(
                "nft add chain bridge links n{number} && \
                 nft add rule bridge links forward iifname v{number} jump n{number} && \
                 nft add rule bridge links forward oifname v{number} jump n{number}"
            ));
            network.hosts.push(None);
            network.power_on(number);
        }
        Some(network)
    }

    /// The address of a host, in this network only.
    #[must_use]
    pub fn address(number: u8) -> Ipv4Addr {
        Ipv4Addr::new(10, 77, 0, number)
    }

    /// By how many seconds the clocks of a host are ahead of this machine's.
    #[must_use]
    pub fn clocks_ahead(number: usize) -> i64 {
        [0, 110, -20][(number - 1) % 3]
    }

    /// By how many nanoseconds CLOCK_MONOTONIC of a host's process is ahead of this machine's.
    ///
    /// # Panics
    /// The host is off, or there is no such process.
    #[must_use]
    pub fn clock_of(&self, number: usize, name: &str) -> i64 {
        let shown = format!("/proc/{}/root/proc", self.host(number).first);
        let entries = fs::read_dir(&shown).expect("a host's /proc").flatten();
        let is_named = |dir: &PathBuf| {
            fs::read_to_string(dir.join("comm")).is_ok_and(|comm| comm.trim_end() == name)
        };
        let mut dirs = entries.map(|entry| entry.path());
        let dir = dirs.find(is_named).expect("a process of this name");
        let text = fs::read_to_string(dir.join("timens_offsets")).expect("its clocks");
        let mut numbers = text.split_whitespace().skip(1).map(str::parse::<i64>);
        let mut next = || numbers.next().and_then(Result::ok).expect("an offset");
        next() * 1_000_000_000 + next()
    }

    /// Switches on a host that is off, with a link that is as it should be.
    ///
    /// # Panics
    /// It cannot be made.
    pub fn power_on(&mut self, number: usize) {
        let host = Namespaces::start(
            "mount -t tmpfs run /run && ip link set lo up",
            Network::clocks_ahead(number),
        );
        // The kernel takes its time to remove the link of a host that was switched off.
        self.switch.run(&format!(
            "ip link del v{number} 2>/dev/null; nft flush chain bridge links n{number} && \
             ip link add name v{number} type veth peer name eth0 address 02:77:00:00:00:{number:02x} netns {} && \
             ip link set v{number} master lan up",
            host.first
        ));
        let address = Network::address(number as u8);
        host.run(&format!(
            "ip addr add {address}/24 dev eth0 && ip link set eth0 up"
        ));
        self.hosts[number - 1] = Some(host);
    }

    /// Gives a host another address, as DHCP may do.
    pub fn renumber(&self, number: usize, address: Ipv4Addr) {
        let script = format!("ip addr flush dev eth0 && ip addr add {address}/24 dev eth0");
        self.host(number).run(&script);
    }

    /// Switches a host off: all of its processes end at once, and nobody is told.
    ///
    /// # Panics
    /// It is off.
    pub fn power_off(&mut self, number: usize) {
        // Discard kernel messages: they are this machine's.
        self.cut(number);
        drop(self.hosts[number - 1].take().expect("a host that is on"));
    }

    /// Whether a host is on.
    #[must_use]
    pub fn is_on(&self, number: usize) -> bool {
        self.hosts[number - 1].is_some()
    }

    /// Nothing passes a host's link any more.
    pub fn cut(&self, number: usize) {
        self.filter(number, "drop");
    }

    /// Lets nothing into a host but answers to its own packets, after this rule in the words of nft(8).
    pub fn firewall(&self, number: usize, rule: &str) {
        self.host(number).run(&format!(
            "printf '%s\\n' 'table inet firewall' 'delete table inet firewall' 'table inet firewall {{' \
             'chain input {{' 'type filter hook input priority 0; policy drop;' 'iif lo accept' \
             '{rule}' 'ct state established,related accept' '}}' '}}' | nft -f -"
        ));
    }

    /// A firewall on a host's link has forgotten the TCP connections that there are: it drops what
    /// belongs to them, and lets new ones pass.
    pub fn forget(&self, number: usize) {
        let shown = self.host(number).run("ss -Htn state established");
        let mut rules = format!("flush chain bridge links n{number}\n");
        for line in shown.lines() {
            let ports = line.split_whitespace().skip(2);
            let ports = ports.filter_map(|address| address.rsplit_once(':'));
            let ports: Vec<&str> = ports.map(|(_, port)| port).collect();
            let [own, other] = ports[..] else {
                continue;
            };
            for (from, to) in [(own, other), (other, own)] {
                rules += &format!(
                    "add rule bridge links n{number} tcp sport {from} tcp dport {to} drop\n"
                );
            }
        }
        self.switch.run(&format!("printf '{rules}' | nft -f -"));
    }

    /// All TCP connections of a host are reset, at both ends.
    pub fn reset(&self, number: usize) {
        self.host(number).run("ss -K -Htn state established");
    }

    /// Of what would pass a host's link so much is lost, in each direction.
    pub fn lossy(&self, number: usize, percent: u8) {
        self.filter(number, &format!("numgen random mod 100 < {percent} drop"));
    }

    /// Nothing that is larger than a tunnel takes passes a host's link, and nobody is told.
    pub fn narrow(&self, number: usize) {
        self.filter(number, "meta length > 1300 drop");
    }

    /// All hosts but the first are behind a router that passes on no larger packets, and tells the sender.
    pub fn route(&self, packet_bytes: u16) {
        const ROUTER: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 254);
        self.switch.run(&format!(
            "ip addr add {ROUTER}/24 dev lan && cd /proc/sys/net/ipv4 && echo 1 >ip_forward && \
             echo 0 >conf/all/send_redirects && echo 0 >conf/lan/send_redirects"
        ));
        let first = Network::address(1);
        let narrow = |to: Ipv4Addr| {
            let route = format!("ip route add {to}/32 dev lan mtu {packet_bytes}");
            self.switch.run(&route);
        };
        narrow(first);
        for number in 2..=self.hosts.len() {
            let address = Network::address(number as u8);
            narrow(address);
            let by_router = |to: Ipv4Addr| format!("ip route add {to}/32 via {ROUTER}");
            self.host(1).run(&by_router(address));
            self.host(number).run(&by_router(first));
        }
    }

    /// Puts a cable into a host's link. `plug` gets its ends: a process in their network namespace, and a name for each.
    pub fn splice<Cable>(
        &self,
        number: usize,
        plug: impl FnOnce([(u32, &str); 2]) -> Cable,
    ) -> Cable {
        let [near, far] = ["near", "far"].map(|end| format!("{end}{number}"));
        let switch = self.switch.first.cast_unsigned();
        let cable = plug([(switch, &near), (switch, &far)]);
        self.switch.run(&format!(
            "ip link add name lan{number} type bridge && ip link set lan{number} up && \
             ip link set {near} master lan{number} up && ip link set {far} master lan up && \
             ip link set v{number} master lan{number}"
        ));
        cable
    }

    /// A host's link has this rate in each direction, in the words of tc(8): `2mbit`.
    pub fn slow(&self, number: usize, rate: &str) {
        let shaped = format!("root tbf rate {rate} burst 16kb latency 400ms");
        let switch = format!("tc qdisc replace dev v{number} {shaped}");
        self.switch.run(&switch);
        let host = format!("tc qdisc replace dev eth0 {shaped}");
        self.host(number).run(&host);
    }

    /// Everything passes a host's link again, as fast as it comes.
    pub fn mend(&self, number: usize) {
        self.filter(number, "accept");
        // There is nothing to delete on a link that was not slow.
        let quick = |device: &str| format!("tc qdisc del dev {device} root 2>/dev/null || :");
        self.switch.run(&quick(&format!("v{number}")));
        if let Some(host) = &self.hosts[number - 1] {
            host.run(&quick("eth0"));
        }
    }

    fn filter(&self, number: usize, verdict: &str) {
        // At once: no packet passes in between.
        self.switch.run(&format!(
            "printf '%s\\n' 'flush chain bridge links n{number}' \
             'add rule bridge links n{number} {verdict}' | nft -f -"
        ));
    }

    fn host(&self, number: usize) -> &Namespaces {
        self.hosts[number - 1].as_ref().expect("a host that is on")
    }

    /// The words before a command that let it run on a host.
    ///
    /// # Panics
    /// The host is off.
    #[must_use]
    pub fn entrance(&self, number: usize) -> Vec<String> {
        self.host(number).entrance()
    }

    /// The first process of a host, by its pid on this machine.
    ///
    /// # Panics
    /// The host is off.
    #[must_use]
    pub fn first_process(&self, number: usize) -> u32 {
        self.host(number).first.cast_unsigned()
    }

    /// Names of all processes on a host, but for the first, which is its own: bodies too.
    ///
    /// # Panics
    /// The host is off.
    #[must_use]
    pub fn processes(&self, number: usize) -> Vec<String> {
        let shown = format!("/proc/{}/root/proc", self.host(number).first);
        let entries = fs::read_dir(&shown).expect("a host's /proc");
        let pids = entries.flatten().filter_map(|entry| {
            let name = entry.file_name().into_string().ok()?;
            name.parse().ok().filter(|pid: &i32| *pid > 1)
        });
        let mut pids: Vec<i32> = pids.collect();
        pids.sort_unstable();
        let name = |pid: &i32| fs::read_to_string(format!("{shown}/{pid}/comm")).ok();
        let names = pids.iter().filter_map(name);
        names.map(|name| name.trim_end().to_owned()).collect()
    }

    /// Memory of a process of a host that is there, in pages. 0: it has ended.
    ///
    /// # Panics
    /// The host is off.
    #[must_use]
    pub fn resident_pages(&self, number: usize, pid: u32) -> u64 {
        let statm = format!("/proc/{}/root/proc/{pid}/statm", self.host(number).first);
        let statm = fs::read_to_string(statm).unwrap_or_default();
        let pages = statm.split_whitespace().nth(1);
        pages.and_then(|pages| pages.parse().ok()).unwrap_or(0)
    }

    /// Names in a host's `/run`.
    ///
    /// # Panics
    /// The host is off.
    #[must_use]
    pub fn run_files(&self, number: usize) -> Vec<String> {
        let run = format!("/proc/{}/root/run", self.host(number).first);
        let entries = fs::read_dir(run).expect("a host's /run").flatten();
        let names = entries.map(|entry| entry.file_name().to_string_lossy().into_owned());
        names.collect()
    }
}

/// Namespaces and the process that holds them: the first one inside, whose end is that of all others.
struct Namespaces {
    /// The parent of the first process.
    holder: Child,
    /// The pid of the first process out here.
    first: i32,
}

impl Namespaces {
    /// New ones, in which this was done first, with clocks that are ahead by so many seconds.
    fn start(setup: &str, clocks_ahead: i64) -> Namespaces {
        // Not another shell: what is left to the first process must be reaped, and not end the read.
        let script = format!("{setup} && echo ready && read -r _");
        let mut holder = Command::new("unshare")
            .args([
                "--net",
                "--pid",
                "--mount",
                "--fork",
                "--kill-child",
                "--time",
            ])
            .args(["--monotonic", "--boottime"].map(|clock| format!("{clock}={clocks_ahead}")))
            .args(["--mount-proc", "bash", "-c", &script])
            .clean_env()
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            // The shell complains when the first process is killed.
            .stderr(Stdio::null())
            .spawn()
            .expect("unshare");
        let mut said = String::new();
        let output = holder.stdout.take().expect("a pipe");
        // Fails as if it had said nothing.
        let _ = BufReader::new(output).read_line(&mut said);
        let first = child_of(holder.id());
        let (true, Some(first)) = (said == "ready\n", first) else {
            let _ = holder.kill();
            panic!("namespaces cannot be made: {setup}");
        };
        Namespaces { holder, first }
    }

    fn entrance(&self) -> Vec<String> {
        let target = self.first.to_string();
        let words = [
            "nsenter", "--target", &target, "--net", "--pid", "--time", "--mount", "--",
        ];
        words.map(str::to_owned).to_vec()
    }

    /// Runs a script that sees only the network from inside. Returns its output.
    fn run(&self, script: &str) -> String {
        let done = Command::new("nsenter")
            .args(["--target", &self.first.to_string(), "--net", "--"])
            .args(["sh", "-c", script])
            .env_clear()
            .env("PATH", PATH)
            .output()
            .expect("nsenter");
        assert!(done.status.success(), "{script}: {done:?}");
        String::from_utf8_lossy(&done.stdout).into_owned()
    }
}

impl Drop for Namespaces {
    fn drop(&mut self) {
        // Kills all others inside, and ends when they have ended.
        let _ = kill(Pid::from_raw(self.first), Signal::SIGKILL);
        let _ = self.holder.wait();
    }
}

/// The only child of a process.
pub(crate) fn child_of(pid: u32) -> Option<i32> {
    let children = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"));
    children.ok()?.split_whitespace().next()?.parse().ok()
}

/// The pid on its host of a command that was started through an [`entrance`](Network::entrance), once
/// it is inside. `None`: not yet, or not any more.
#[must_use]
pub fn pid_inside(entering: u32) -> Option<u32> {
    let status = fs::read_to_string(format!("/proc/{}/status", child_of(entering)?)).ok()?;
    let line = status.lines().find(|line| line.starts_with("NSpid:"))?;
    line.split_whitespace().last()?.parse().ok()
}
