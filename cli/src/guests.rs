//! Guests: processes of other nodes that run on this one.

use daemon::processes::sample::ask_daemon;
use node::api::daemon::{Client, Guest};
use node::api::job::shown;

use crate::processes::{size, time};

/// The guests of this node, as its daemon shows them; none if there is no daemon.
pub fn find() -> Vec<Guest> {
    ask_daemon(None, Client::guests).unwrap_or_default()
}

/// Headings of the columns of a guest, and whether they are aligned to the right.
pub const COLUMNS: [(&str, bool); 5] = [
    ("PID", true),
    ("HOME", false),
    ("RSS", true),
    ("TIME", true),
    ("COMMAND", false),
];

/// Texts of a guest's columns, without characters that could control a terminal.
pub fn texts(guest: &Guest) -> Vec<String> {
    let (home, command) = (shown(&guest.home), shown(&guest.command));
    let pid = guest.pid.to_string();
    vec![pid, home, size(guest.memory), time(guest.cpu), command]
}
