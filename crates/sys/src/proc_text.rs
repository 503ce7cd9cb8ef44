//! Files of `/proc`: their text, and its fields. The crate [`procfs`] reads those that it can. It fails on names that
//! are not UTF-8, which any user can give a process, a file or a socket, and parses all of a file for one field.

pub mod fdinfo;
pub mod mountinfo;
pub mod stat;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::str::FromStr;

use procfs::FromRead;
use procfs::net::TcpNetEntry;
use procfs::process::StatM;

/// More than most of these files have. Their size is not known before they are read, and each read
/// makes the kernel write the text anew.
const USUAL_BYTES: usize = 8 * 1024;

/// The bytes of a file of `/proc`.
///
/// # Errors
/// If it cannot be read.
pub fn bytes(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    let file = File::open(path)?;
    let mut bytes = Vec::with_capacity(USUAL_BYTES);
    // `read_to_end` of the file itself would ask for its size first, which is 0.
    file.take(u64::MAX).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// The text of a file of `/proc`. Names of programs and files that occur in it may be any bytes:
/// what is not UTF-8 becomes U+FFFD.
///
/// # Errors
/// If it cannot be read.
pub fn read(path: impl AsRef<Path>) -> io::Result<String> {
    Ok(match String::from_utf8(bytes(path)?) {
        Ok(text) => text,
        Err(error) => String::from_utf8_lossy(error.as_bytes()).into_owned(),
    })
}

/// Returns the numbers among the names in a directory of `/proc`: of processes, threads or descriptors.
///
/// # Errors
/// The directory cannot be opened.
pub fn numbers_in(directory: String) -> io::Result<impl Iterator<Item = i32>> {
    Ok(fs::read_dir(directory)?.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok()))
}

/// Returns the pids of all processes.
pub fn processes() -> impl Iterator<Item = i32> {
    numbers_in("/proc".into()).into_iter().flatten()
}

/// Returns the pids of the children of all threads of process `pid`.
///
/// # Errors
/// The process is gone, or one of its threads has just ended.
pub fn children(pid: i32) -> io::Result<Vec<i32>> {
    let mut all = Vec::new();
    for tid in numbers_in(format!("/proc/{pid}/task"))? {
        let listed = read(format!("/proc/{pid}/task/{tid}/children"))?;
        all.extend(listed.split_whitespace().flat_map(str::parse::<i32>));
    }
    Ok(all)
}

/// Returns the numbers of the descriptors of process `pid`.
///
/// # Errors
/// The process is gone, or hides them.
pub fn descriptors(pid: i32) -> io::Result<impl Iterator<Item = i32>> {
    numbers_in(format!("/proc/{pid}/fd"))
}

/// Returns each descriptor of process `pid` with the target of its link, proc_pid_fd(5); none if it is gone or hides them.
pub fn links(pid: i32) -> impl Iterator<Item = (i32, PathBuf)> {
    let fds = descriptors(pid).into_iter().flatten();
    fds.filter_map(move |fd| Some((fd, fs::read_link(format!("/proc/{pid}/fd/{fd}")).ok()?)))
}

/// Returns the text of `/proc/TID/status`, which is empty if there is no such thread.
pub fn status(tid: i32) -> String {
    read(format!("/proc/{tid}/status")).unwrap_or_default()
}

/// Returns the value of the line that begins with `name`, in a file such as `status`.
pub fn status_field<'a>(status: &'a str, name: &str) -> Option<&'a str> {
    status
        .lines()
        .find_map(|line| line.strip_prefix(name))
        .map(str::trim)
}

/// Reads one decimal field of `/proc/TID/status`. `None`: there is no such thread or field.
pub fn status_number(tid: i32, name: &str) -> Option<i32> {
    status_field(&status(tid), name)?.parse().ok()
}

/// As [`status_field`], for a set of signals or capabilities.
pub fn set_field(status: &str, name: &str) -> Option<u64> {
    u64::from_str_radix(status_field(status, name)?, 16).ok()
}

/// As [`status_field`], for a size in kB. Returns its bytes.
pub fn size_field(text: &str, name: &str) -> Option<u64> {
    let kib: u64 = status_field(text, name)?
        .strip_suffix(" kB")?
        .parse()
        .ok()?;
    kib.checked_mul(1024)
}

/// As [`status_field`], for decimal numbers. There are none without the field.
pub fn numbers_field<T: FromStr>(status: &str, name: &str) -> Vec<T> {
    let words = status_field(status, name).unwrap_or_default();
    words.split_whitespace().flat_map(str::parse).collect()
}

/// Returns the umask in the text of a `status`.
pub fn umask(status: &str) -> Option<u32> {
    u32::from_str_radix(status_field(status, "Umask:")?, 8).ok()
}

/// Returns the pages of process `pid`, proc_pid_statm(5). `None`: it has ended.
pub fn pages(pid: i32) -> Option<StatM> {
    StatM::from_file(format!("/proc/{pid}/statm")).ok()
}

/// Returns the TCP sockets of both families.
pub fn tcp_sockets() -> impl Iterator<Item = TcpNetEntry> {
    [procfs::net::tcp, procfs::net::tcp6]
        .into_iter()
        .flat_map(|read| read().unwrap_or_default())
}

/// Returns the rest of each abstract name of a listening socket that begins with `prefix`, unix(7).
///
/// # Errors
/// The list of sockets cannot be read.
pub fn abstract_listeners(prefix: &str) -> io::Result<BTreeSet<String>> {
    const ACCEPTS: &str = "00010000";
    let rest = |line: &str| {
        let (fields, name) = line.split_once(" @")?;
        let listens = fields.split_whitespace().nth(3)? == ACCEPTS;
        name.strip_prefix(prefix)
            .filter(|_| listens)
            .map(str::to_owned)
    };
    Ok(read("/proc/net/unix")?.lines().filter_map(rest).collect())
}

#[test]
fn only_sockets_that_listen_are_found_whatever_the_names_of_others() -> io::Result<()> {
    use std::os::linux::net::SocketAddrExt;
    use std::os::unix::net::{SocketAddr, UnixDatagram, UnixListener};

    let prefix = format!("homenode-test-{}-", std::process::id());
    let name = |rest: &[u8]| SocketAddr::from_abstract_name([prefix.as_bytes(), rest].concat());
    let _listener = UnixListener::bind_addr(&name(b"7")?)?;
    let _other = UnixDatagram::bind_addr(&name(b"\xff @")?)?;
    assert_eq!(Vec::from_iter(abstract_listeners(&prefix)?), ["7"]);
    Ok(())
}
