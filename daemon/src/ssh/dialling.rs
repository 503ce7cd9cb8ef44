//! Whether an ssh has reached any machine yet. It says so only when it gives up, minutes later.

use std::path::PathBuf;

use node::supervisor_process::children;
use sys::proc_text;

/// Most generations of processes below ssh: shells, and the ssh of each jump host.
const DEPTH_MAX: u32 = 4;

/// A state of a socket, by its number in proc_net(5).
#[derive(Clone, Copy)]
pub(super) enum TcpState {
    Established = 1,
    SynSent = 2,
}

/// Whether process `pid` or a descendant has a TCP socket in this `state`.
pub(super) fn has_socket(pid: u32, state: TcpState) -> bool {
    let (own, state) = (descriptors(pid, 0), format!("{:02X}", state as u8));
    let is_meant = |line: &str| {
        let mut fields = line.split_whitespace();
        fields.nth(3) == Some(&state)
            && fields
                .nth(5)
                .is_some_and(|inode| own.contains(&format!("socket:[{inode}]").into()))
    };
    ["tcp", "tcp6"].iter().any(|table| {
        proc_text::read(format!("/proc/self/net/{table}"))
            .is_ok_and(|text| text.lines().any(is_meant))
    })
}

fn descriptors(pid: u32, depth: u32) -> Vec<PathBuf> {
    let below = children(pid)
        .into_iter()
        .filter(|_| depth < DEPTH_MAX)
        .flat_map(|child| descriptors(child, depth + 1));
    proc_text::links(pid.cast_signed())
        .map(|(_, target)| target)
        .chain(below)
        .collect()
}
