//! distcc on the nodes of a rack: the yardstick of C and C++ builds.

use anyhow::Result;
use testbed::rack::Rack;

/// Whether this machine has distcc.
pub fn is_installed() -> bool {
    testbed::programs::tool("distccd").is_some()
}

/// Starts distcc's daemon on each host that lacks one. Returns a value for `DISTCC_HOSTS`, with `flags` behind each host.
pub fn serve(rack: &Rack, flags: &str) -> Result<String> {
    let home = rack.home().address;
    let mut hosts = String::new();
    for host in rack.hosts() {
        let own = rack.cluster.node(host).address;
        let start = format!(
            "distccd --daemon --allow {home} --listen {own} --jobs 3 --enable-tcp-insecure"
        );
        rack.sh(host, &format!("ss -Htln | grep -q :3632 || {start}"))?;
        hosts += &format!("{own}/2{flags} ");
    }
    // With more hosts, home is busy preprocessing for them.
    if rack.hosts().count() == 1 {
        hosts += "localhost/1";
    }
    Ok(hosts)
}
