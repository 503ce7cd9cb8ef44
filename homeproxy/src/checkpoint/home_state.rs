//! State of a process at home besides its image and its descriptors: relatives, directory, mask, limits.

use std::fs;
use std::io;
use std::os::unix::ffi::OsStringExt;

use anyhow::{Context, ensure};
use image::Image;
use image::checkpoint::credentials::{Credentials, GROUPS_MAX};
use image::checkpoint::schema::{Extent, Kin, Process, Timers};
use image::process_state::cpu_time::{Spent, TICK_NS};
use image::schema::MemoryLimit;
use sys::proc_text::stat::{self, Field};

use super::leads_to;
use super::origin::Origin;
use super::shown;
use crate::accounting::counting_filter::has_no_new_privs;
use crate::accounting::cpu_time::Accounts;

/// Fields of proc_pid_stat(5).
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Stat {
    pub(super) is_zombie: bool,
    pub(super) parent: i32,
    pub(super) group: i32,
    pub(super) session: i32,
    /// Device number of the controlling terminal.
    pub(super) terminal: Option<u64>,
    /// Foreground process group of that terminal.
    foreground: i32,
    children_spent: Spent,
    exit_signal: u8,
    /// Wait status of a zombie.
    pub(super) status: i32,
}

impl Stat {
    pub(super) fn of(pid: i32) -> io::Result<Stat> {
        let text = sys::proc_text::read(format!("/proc/{pid}/stat"))?;
        Stat::parse(&text).ok_or_else(|| io::ErrorKind::InvalidData.into())
    }

    fn parse(text: &str) -> Option<Stat> {
        let fields = stat::Stat::of(text);
        let device = fields.get::<i32>(Field::Terminal)?.cast_unsigned();
        let (major, minor) = (device >> 8 & 0xfff, device & 0xff | device >> 12 & 0xf_ff00);
        Some(Stat {
            is_zombie: fields.get::<char>(Field::State)? == 'Z',
            parent: fields.get(Field::Parent)?,
            group: fields.get(Field::Group)?,
            session: fields.get(Field::Session)?,
            terminal: (device != 0).then(|| libc::makedev(major, minor)),
            foreground: fields.get(Field::ForegroundGroup)?,
            children_spent: Spent {
                user_ns: fields.get::<u64>(Field::ChildrenUserTicks)? * TICK_NS,
                system_ns: fields.get::<u64>(Field::ChildrenSystemTicks)? * TICK_NS,
                counts: Default::default(),
            },
            exit_signal: fields.get(Field::ExitSignal)?,
            status: fields.get(Field::ExitStatus)?,
        })
    }
}

/// The process group and the session that a restart replaces by those of mosexec.
#[derive(Clone, Copy)]
pub(super) struct Outer {
    groups: [i32; 2],
    sessions: [i32; 2],
}

impl Outer {
    /// Those of mosexec, and those of the `first` process unless it has made them itself. In the foreground of a
    /// terminal it must stay in the group of mosexec.
    pub(super) fn of(origin: &Origin, first: i32, stat: &Stat) -> Outer {
        let has_own_group = stat.group == first && stat.foreground != first;
        let group = match has_own_group {
            true => origin.group,
            false => stat.group,
        };
        let session = match stat.session == first {
            true => origin.session,
            false => stat.session,
        };
        Outer {
            groups: [origin.group, group],
            sessions: [origin.session, session],
        }
    }

    /// The relatives of process `pid`; `has_parent`: its parent is saved, too.
    pub(super) fn kin(&self, pid: i32, stat: &Stat, has_parent: bool) -> Kin {
        Kin {
            pid,
            parent: has_parent.then_some(stat.parent),
            group: Some(stat.group).filter(|group| !self.groups.contains(group)),
            session: Some(stat.session).filter(|session| !self.sessions.contains(session)),
            exit_signal: stat.exit_signal,
        }
    }
}

/// Returns the credentials of process `pid`, if a restart has to set them: root's job may give up some.
///
/// # Errors
/// Why it could not.
pub(super) fn changed_credentials(pid: i32) -> anyhow::Result<Option<Credentials>> {
    let (own, theirs) = (Credentials::own()?, Credentials::of(pid)?);
    if own.users[1] != 0 {
        ensure!(
            (own.users, own.groups) == (theirs.users, theirs.groups),
            "it runs as another user or group than mosexec"
        );
        return Ok(None);
    }
    for tid in sys::process::threads(pid) {
        let is_same = Credentials::of(tid)? == theirs;
        ensure!(is_same, "its threads differ in their users or capabilities");
    }
    let is_short = theirs.supplementary.len() <= GROUPS_MAX;
    ensure!(is_short, "it is in over {GROUPS_MAX} groups");
    Ok((theirs != own).then_some(theirs))
}

/// Checks that no thread of process `pid` has left the others by unshare(2): a checkpoint holds one table of descriptors
/// and one working directory for all.
pub(super) fn check_threads(pid: i32) -> anyhow::Result<()> {
    let cwd_of = |tid: i32| fs::read_link(format!("/proc/{tid}/cwd")).ok();
    for tid in sys::process::threads(pid) {
        let has_same_table = sys::process::have_same_descriptors(pid, tid).unwrap_or(true);
        ensure!(
            has_same_table && cwd_of(tid) == cwd_of(pid),
            "its threads differ in their descriptors or working directories"
        );
    }
    Ok(())
}

/// Describes the stopped process of `image`, as yet without descriptors and pages.
///
/// # Errors
/// The state that a restart could not restore, in words.
pub(super) fn of(
    image: Image,
    timers: Timers,
    kin: Kin,
    stat: &Stat,
    accounts: &Accounts,
) -> anyhow::Result<Process> {
    let pid = kin.pid;
    let text = |name: &str| sys::proc_text::read(format!("/proc/{pid}/{name}"));
    let status = accounts.hide_filter(pid, text("status")?);
    let root = fs::read_link(format!("/proc/{pid}/root"))?;
    ensure!(
        root.as_os_str() == "/",
        "its root directory is {}",
        root.display()
    );
    let program = String::from_utf8(named(pid, "exe", "program")?);
    let limits = (0..sys::limits::KINDS).map(|resource| {
        let limit = sys::limits::get(pid, resource)?;
        let (soft, hard) = (limit.soft, limit.hard);
        Ok(MemoryLimit {
            resource,
            soft,
            hard,
        })
    });
    let names = image.threads.iter().map(|thread| {
        let mut name = fs::read(format!("/proc/{pid}/task/{}/comm", thread.tid))?;
        name.pop_if(|last| *last == b'\n');
        Ok(name)
    });
    let auxiliary = image::proc_files::auxiliary_vector(pid)?;
    Ok(Process {
        kin,
        program: program
            .ok()
            .context("the path of its program is not UTF-8")?,
        auxiliary,
        directory: named(pid, "cwd", "working directory")?,
        umask: sys::proc_text::umask(&status).unwrap_or(0o022),
        personality: u32::from_str_radix(text("personality")?.trim(), 16)?,
        no_new_privileges: has_no_new_privs(&status),
        limits: limits.collect::<io::Result<_>>()?,
        timers,
        children_spent: stat.children_spent,
        names: names.collect::<io::Result<_>>()?,
        descriptors: Vec::new(),
        image,
        pages: Extent::default(),
    })
}

/// The path behind a `link` in `/proc/PID`, which must still lead to that file.
fn named(pid: i32, link: &str, what: &str) -> anyhow::Result<Vec<u8>> {
    let link = format!("/proc/{pid}/{link}");
    let path = fs::read_link(&link)?.into_os_string().into_vec();
    let meta = fs::metadata(&link)?;
    ensure!(
        leads_to(&path, &meta),
        "its {what} is gone: {}",
        shown(&path)
    );
    Ok(path)
}
