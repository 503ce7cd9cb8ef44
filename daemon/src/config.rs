//! The configuration: one TOML file, which need not exist. Every value has a default.

mod complaints;
mod examples;
mod http;
mod peers;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use serde::de::{Error, IgnoredAny};
use serde::{Deserialize, Deserializer};

use node::api::paths::{socket, state};
use node::config_file::{self, Allow, below_home, usual};
use node::resources::baseline::Baseline;
use node::resources::memory::{LIMIT_WORDS, limit};

use crate::membership::members::check_name;
pub use peers::Peer;

/// Port of the node daemon, TCP and UDP.
pub const PORT: u16 = 7746;

/// The configuration file.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Name of this node; the host's name if `None`. It counts when the node joins.
    pub name: Option<String>,
    /// Address to listen on, TCP and UDP.
    #[serde(deserialize_with = "listen")]
    pub listen: SocketAddr,
    /// Address under which others reach this node; as they see it if `None`.
    pub address: Option<IpAddr>,
    /// Directory of the node's key and of the list of members.
    pub state: PathBuf,
    /// Socket on which this node's tools and jobs reach the daemon.
    pub socket: PathBuf,
    /// Speed of a core, 0.01 to 100; 1 is the cluster's reference. Measured if `None`.
    pub speed: Option<f64>,
    /// Address for monitoring systems; `None`: no metrics.
    #[serde(deserialize_with = "http::metrics")]
    pub metrics: Option<SocketAddr>,
    /// Whether that may be an address that other machines can connect to.
    pub metrics_open: bool,
    /// Address of the web page; `None`: there is none.
    #[serde(deserialize_with = "http::web")]
    pub web: Option<SocketAddr>,
    /// Whether that may be an address that other machines can connect to.
    pub web_open: bool,
    /// Other nodes of the cluster; they are asked until they answer.
    pub peers: Vec<Peer>,
    /// File with the secret that lets nodes in which have it, too.
    pub secret: Option<PathBuf>,
    /// Memory that guests and this node's own jobs may use, in bytes; what there is if `None`. What the machine has,
    /// and the daemon's cgroup, limit it as well.
    #[serde(deserialize_with = "memory")]
    pub memory: Option<u64>,
    /// What programs that start here may use of processors; `None`: what this node's has.
    pub processor: Option<String>,
    /// Whether jobs that start here run as with `mosexec --survive`.
    pub survive: bool,
    /// Seconds for which they wait for a silent host, as with `mosexec --host-timeout`.
    #[serde(deserialize_with = "host_timeout")]
    pub host_timeout: Option<u64>,
    // The keys of `node::defaults`.
    pub(crate) way: IgnoredAny,
    pub(crate) ssh: IgnoredAny,
    pub(crate) jobs: IgnoredAny,
    pub(crate) linger: IgnoredAny,
    pub(crate) or_home: IgnoredAny,
    pub(crate) there: IgnoredAny,
    pub(crate) bring: IgnoredAny,
    /// Nodes that only confined jobs may use; `*`: all.
    pub confine: Vec<String>,
    /// What confined jobs get. mosexec reads that itself.
    pub allow: Allow,
    /// Further programs that `mosexec --jobs` tells its number. mosexec reads them itself.
    #[serde(deserialize_with = "node::tools::deserialize")]
    pub tool: Vec<node::tools::Tool>,
    /// Limits for guests of other nodes.
    pub guests: Guests,
    /// Decisions about where programs run.
    pub balance: Balance,
    /// Permissions of this node's users, by name or number.
    pub users: BTreeMap<String, User>,
}

/// Permissions of one user of this node.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct User {
    /// Nodes that processes of the user may run on, besides this one; all if `None`.
    pub nodes: Option<Vec<String>>,
}

/// Limits for guests of other nodes.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Guests {
    /// Most jobs of other nodes that may have guests here at once; 0: none.
    pub jobs_max: u32,
    /// CPUs that guests may use; all if `None`.
    pub cpus: Option<Vec<u16>>,
    /// Nice value of guests, 0 to 19: this node's own programs come first.
    pub nice: u8,
    /// Size limit of the cache of their files, in MiB; 0: none is kept.
    pub cache_mib: u32,
    /// Minutes for which guests are kept while their home does not answer, as when it sleeps.
    pub keep_minutes: u32,
    /// Whether members may run whole jobs here.
    pub whole: bool,
    /// The directories that those may see by `--there`.
    #[serde(deserialize_with = "node::config_file::absolute")]
    pub lend: Vec<PathBuf>,
    /// Whether they may use the GPUs.
    pub gpu: bool,
}

/// Decisions about where programs run.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Balance {
    /// Share of its cores that this node's own programs want before any of them leaves, 0 to 100.
    pub leave_above: f64,
    /// Whether this node's processes are moved while they run, wherever they are.
    pub migrate: bool,
}

impl Default for Config {
    fn default() -> Config {
        Config {
            name: None,
            listen: (Ipv4Addr::UNSPECIFIED, PORT).into(),
            address: None,
            state: state(),
            socket: socket(),
            speed: None,
            metrics: None,
            metrics_open: false,
            web: None,
            web_open: false,
            peers: Vec::new(),
            secret: None,
            memory: None,
            processor: None,
            survive: false,
            host_timeout: None,
            way: IgnoredAny,
            ssh: IgnoredAny,
            jobs: IgnoredAny,
            linger: IgnoredAny,
            or_home: IgnoredAny,
            there: IgnoredAny,
            bring: IgnoredAny,
            confine: Vec::new(),
            tool: Vec::new(),
            allow: Allow::default(),
            guests: Guests::default(),
            balance: Balance::default(),
            users: BTreeMap::new(),
        }
    }
}

impl Default for Guests {
    fn default() -> Guests {
        Guests {
            jobs_max: 256,
            cpus: None,
            nice: 5,
            whole: false,
            lend: Vec::new(),
            gpu: false,
            cache_mib: 4096,
            keep_minutes: 120,
        }
    }
}

impl Default for Balance {
    fn default() -> Balance {
        Balance {
            leave_above: 0.05,
            migrate: true,
        }
    }
}

impl Config {
    /// Reads this file; without one, the file of the user or of root where there is one.
    ///
    /// # Errors
    /// It cannot be read, or a value is not allowed: with file, line and what is allowed.
    pub fn load(file: Option<&Path>) -> anyhow::Result<Config> {
        config_file::read(file, Config::parse)
    }

    /// The configuration in this text.
    ///
    /// # Errors
    /// As [`load`](Self::load), without the file's name.
    pub fn parse(text: &str) -> anyhow::Result<Config> {
        let config = toml::from_str::<Config>(text);
        let mut config = config.map_err(|error| examples::explained(text, &error))?;
        node::defaults::parse(text, "".as_ref(), false)?;
        for path in [&mut config.state, &mut config.socket]
            .into_iter()
            .chain(&mut config.secret)
        {
            *path = below_home(path);
        }
        let wrong = |key: &str, error| match line_of(text, key) {
            Some(line) => anyhow::anyhow!("line {line}: {error}"),
            None => error,
        };
        if let Some(name) = &config.name {
            check_name(name).map_err(|error| wrong("name", error))?;
        }
        let named = config.users.values().filter_map(|user| user.nodes.as_ref());
        for name in named.flatten() {
            check_name(name).map_err(|error| wrong("nodes", error))?;
        }
        let refuse = |key, allowed: &'static str| Err(wrong(key, anyhow::anyhow!(allowed)));
        if !(0.0..=100.0).contains(&config.balance.leave_above) {
            return refuse(
                "leave_above",
                "balance.leave_above is a number from 0 to 100",
            );
        }
        if let Some(speed) = config.speed
            && !(0.01..=100.0).contains(&speed)
        {
            return refuse("speed", "speed is a number from 0.01 to 100");
        }
        if config.address.is_some_and(|own| own.is_unspecified()) {
            return refuse("address", "address is one that other nodes can connect to");
        }
        if config.guests.cpus.as_ref().is_some_and(Vec::is_empty) {
            return refuse(
                "cpus",
                "guests.cpus is a list of CPU numbers, at least one; jobs_max = 0 allows no guests",
            );
        }
        if config.guests.nice > 19 {
            return refuse("nice", "guests.nice is a number from 0 to 19");
        }
        if let Some(Err(error)) = config.processor.as_deref().map(Baseline::parse) {
            return Err(wrong("processor", error.context("processor")));
        }
        http::check_metrics(&config).map_err(|error| wrong("metrics", error))?;
        http::check_web(&config).map_err(|error| wrong("web", error))?;
        peers::check(&config).map_err(|error| wrong("peers", error))?;
        Ok(config)
    }

    /// Address under which others reach this node, if that is not for them to see.
    pub fn own_address(&self) -> Option<IpAddr> {
        let listen = self.listen.ip();
        self.address
            .or_else(|| (!listen.is_unspecified()).then_some(listen))
    }

    /// Name of this node, to join with.
    ///
    /// # Errors
    /// The host's name is no name of a node: one is to be configured.
    pub fn own_name(&self) -> anyhow::Result<String> {
        if let Some(name) = &self.name {
            return Ok(name.clone());
        }
        let host = nix::unistd::gethostname().context("ask for this host's name")?;
        let host = host.to_string_lossy().into_owned();
        check_name(&host).context("this host's name; choose another with --name")?;
        Ok(host)
    }
}

/// A file beside the place of the configuration that has another name, and so is not read.
pub fn misnamed() -> Option<PathBuf> {
    let usual = usual();
    let beside = std::fs::read_dir(usual.parent()?).ok()?.flatten();
    let mut beside = beside.map(|entry| entry.path()).filter(|_| !usual.exists());
    beside.find(|path| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let name = name.to_lowercase();
        name.starts_with("mosd.") && !name.ends_with('~')
    })
}

/// An address, with [`PORT`] if it names none.
fn listen<'de, D: Deserializer<'de>>(value: D) -> Result<SocketAddr, D::Error> {
    let text = String::deserialize(value)?;
    let address = text.parse::<IpAddr>().map(|address| (address, PORT).into());
    let address = address.or_else(|_| text.parse::<SocketAddr>()).ok();
    address
        .filter(|address| address.port() != 0)
        .ok_or_else(|| {
            D::Error::custom(format!(
                "listen is an address of this machine, perhaps with a port: \"0.0.0.0:{PORT}\""
            ))
        })
}

/// A limit of memory as users write it.
fn memory<'de, D: Deserializer<'de>>(value: D) -> Result<Option<u64>, D::Error> {
    let text = String::deserialize(value)
        .map_err(|_| D::Error::custom(format!("memory is {LIMIT_WORDS}: \"2G\"")))?;
    let limit = limit(&text).map_err(|error| D::Error::custom(format!("memory: {error:#}")))?;
    Ok(Some(limit))
}

fn host_timeout<'de, D: Deserializer<'de>>(value: D) -> Result<Option<u64>, D::Error> {
    let seconds = node::host_timeout::parse(&String::deserialize(value).unwrap_or_default());
    seconds
        .map(Some)
        .map_err(|why| D::Error::custom(format!("host_timeout: {why}, in quotes")))
}

/// Number of the first line that sets `key`.
fn line_of(text: &str, key: &str) -> Option<usize> {
    let sets = |line: &str| {
        let rest = line.trim_start().strip_prefix(key);
        rest.is_some_and(|rest| rest.trim_start().starts_with('='))
    };
    text.lines().position(sets).map(|at| at + 1)
}

/// Refuses paths that a socket cannot have.
///
/// # Errors
/// It is too long.
pub fn check_socket(path: &Path) -> anyhow::Result<()> {
    // sun_path of unix(7), with its final zero.
    const BYTES_MAX: usize = 107;
    if path.as_os_str().len() > BYTES_MAX {
        bail!(
            "the socket's path {} is longer than the {BYTES_MAX} bytes that the kernel allows; set \
             socket in the configuration",
            path.display()
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_values() {
        let text = "name = \"alpha\"\nlisten = \"127.0.0.1:1\"\naddress = \"10.0.0.1\"\n\
                    state = \"/s\"\nsocket = \"/s/sock\"\nspeed = 2\nmemory = \"2G\"\n\
                    processor = \"common\"\n\
                    metrics = \"10.0.0.1:9\"\nmetrics_open = true\n\
                    web = \"10.0.0.1:8\"\nweb_open = true\n\
                    peers = [\"a\", \"10.0.0.2:8\"]\nsecret = \"/s/secret\"\n\
                    [guests]\njobs_max = 3\ncpus = [0, 2]\nnice = 0\n\
                    [balance]\nleave_above = 1\nmigrate = false\n\
                    [users.alice]\nnodes = [\"beta\"]\n";
        let config = Config::parse(text).unwrap();
        assert_eq!(config.own_name().unwrap(), "alpha");
        assert_eq!(config.users["alice"].nodes, Some(vec!["beta".to_owned()]));
        assert_eq!((config.guests.nice, Guests::default().nice), (0, 5));
        assert_eq!(config.guests.cpus, Some(vec![0, 2]));
        assert_eq!(config.balance.leave_above, 1.0);
        assert_eq!((config.balance.migrate, config.speed), (false, Some(2.0)));
        assert_eq!(config.metrics, Some("10.0.0.1:9".parse().unwrap()));
        assert_eq!(config.web, Some("10.0.0.1:8".parse().unwrap()));
        assert_eq!(config.peers[1], Peer::parse("10.0.0.2:8").unwrap());
        assert_eq!(config.secret, Some("/s/secret".into()));
        let local = Config::parse("metrics = \"[::1]:9746\"").unwrap();
        assert_eq!(local.metrics, Some("[::1]:9746".parse().unwrap()));
        assert_eq!(config.memory, Some(2 << 30));
        assert_eq!(config.processor.as_deref(), Some("common"));
        assert_eq!(Config::parse("").unwrap(), Config::default());
        let home = PathBuf::from(std::env::var_os("HOME").unwrap());
        let state = Config::parse("state = \"~/state\"").unwrap().state;
        assert_eq!(state, home.join("state"));
        for (text, expected) in [("10.0.0.1", "10.0.0.1:7746"), ("::", "[::]:7746")] {
            let config = Config::parse(&format!("listen = \"{text}\"")).unwrap();
            assert_eq!(config.listen, expected.parse().unwrap());
        }
    }

    #[test]
    fn the_documentation_shows_all_keys_with_their_defaults() {
        let page = include_str!("../../docs/reference/configuration.md");
        let shown = examples::ALL;
        assert!(
            page.contains(&format!("```toml\n{shown}```")),
            "as in example.toml"
        );
        assert_eq!(Config::parse(shown).unwrap(), Config::default());
        // Settings without a default are shown in comments.
        let shown = format!("\n{shown}").replace("\n# ", "\n");
        Config::parse(&shown).unwrap();
        for table in ["", "[guests]", "[balance]", "[users.alice]"] {
            let error = Config::parse(&format!("{table}\nno-key = 1")).unwrap_err();
            let error = error.to_string();
            let (_, keys) = error.split_once("expected").unwrap();
            for key in keys.split('`').skip(1).step_by(2) {
                let is_shown = [format!("\n{key} = "), format!("[{key}")];
                let is_shown = is_shown.iter().any(|line| shown.contains(line));
                assert!(is_shown, "{table} {key}");
            }
        }
    }

    #[test]
    fn errors_name_the_line_and_what_is_allowed() {
        for (text, expected) in [
            (
                "\nname = \"home\"",
                "line 2: \"home\" is not a valid node name",
            ),
            (
                "nmae = \"x\"",
                "unknown field `nmae`, expected one of `name`",
            ),
            (
                "[balance]\nleave_above = -1",
                "line 2: balance.leave_above is a number from 0 to 100",
            ),
            (
                "[users.alice]\nnodes = [\"home\"]",
                "line 2: \"home\" is not a valid node name",
            ),
            (
                "[users.alice]\nnode = [\"a\"]",
                "unknown field `node`, expected `nodes`",
            ),
            ("listen = \"here\"", "line 1"),
            (
                "listen = \"10.0.0.1:0\"",
                "listen is an address of this machine, perhaps with a port: \"0.0.0.0:7746\"",
            ),
            ("[guests]\ncpus = []", "line 2: guests.cpus is a list"),
            (
                "[guests]\nnice = 20",
                "line 2: guests.nice is a number from 0 to 19",
            ),
            ("address = \"0.0.0.0\"", "line 1: address is one that"),
            ("\nspeed = 0", "line 2: speed is a number from 0.01 to 100"),
            (
                "\n\nmemory = \"2 GB\"",
                "line 3, column 10\n  |\n3 | memory = \"2 GB\"\n  |          ^^^^^^\nmemory: \"2 GB\" is not a number of bytes with K, M",
            ),
            ("memory = 5", "memory is a number of bytes with K, M"),
            ("[balance]\nmigrate = 1", "line 2"),
            ("[guests]\njobs_max = -1", "line 2"),
            ("\nmetrics = 9746", "line 2, column 11"),
            (
                "metrics = \"localhost\"",
                "metrics is an address with a port, such as \"127.0.0.1:9746\"",
            ),
            (
                "\nmetrics = \"0.0.0.0:9746\"",
                "line 2: metrics is an address of this machine alone, such as 127.0.0.1:9746; with \
                 metrics_open = true any",
            ),
            (
                "\npeers = [\"a\"]",
                "line 2: peers needs a secret that all nodes share",
            ),
            (
                "secret = \"/s\"\npeers = [\"a\", \"b c\"]",
                "line 2, column",
            ),
            (
                "peers = [\"b c\"]",
                "\"b c\" is not a valid node address: that is a host name",
            ),
            (
                "\nweb = \"10.0.0.1:9747\"",
                "line 2: web is an address of this machine alone, such as 127.0.0.1:9747; with web_open = true any",
            ),
            ("web = 1", "web is an address with a port, such as"),
            (
                "metrics = \"127.0.0.1:0\"",
                "line 1: metrics has a port from 1",
            ),
        ] {
            let error = format!("{:#}", Config::parse(text).unwrap_err());
            assert!(error.contains(expected), "{text:?}: {error}");
        }
    }
}
