//! Users, groups and capabilities of a process that has given up some of root's: credentials(7), capabilities(7).

use std::io;
use std::os::unix::fs::MetadataExt;

use serde::{Deserialize, Serialize};
use sys::proc_text::{set_field, status_field};
use zerocopy::IntoBytes;

use crate::ImageError;
use crate::inject::batches::Maker;

/// Most supplementary groups: they have to fit into the data of one call.
pub const GROUPS_MAX: usize = 1024;
/// _LINUX_CAPABILITY_VERSION_3 of capset(2).
const CAPABILITY_VERSION: u64 = 0x2008_0522;

/// What a process may do.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Credentials {
    /// Real, effective, saved and file system user.
    pub users: [u32; 4],
    /// The same groups.
    pub groups: [u32; 4],
    /// Supplementary groups.
    pub supplementary: Vec<u32>,
    /// Effective, permitted and inheritable capabilities.
    pub capabilities: [u64; 3],
    /// Its bounding set.
    pub bounding: u64,
    /// Its ambient set.
    pub ambient: u64,
    /// PR_GET_DUMPABLE, which a change of user clears.
    pub is_dumpable: bool,
}

impl Credentials {
    /// Reads those of thread `tid`.
    pub fn of(tid: i32) -> io::Result<Credentials> {
        let path = format!("/proc/{tid}/status");
        // The files of a process that is not dumpable belong to root, proc_pid(5).
        let owner = std::fs::metadata(&path)?.uid();
        let parsed = Credentials::parse(&sys::proc_text::read(path)?, owner);
        parsed.ok_or_else(|| io::ErrorKind::InvalidData.into())
    }

    /// Reads those of this process.
    pub fn own() -> io::Result<Credentials> {
        Credentials::of(std::process::id() as i32)
    }

    fn parse(status: &str, owner: u32) -> Option<Credentials> {
        let ids = |name| -> Option<Vec<u32>> {
            let words = status_field(status, name)?.split_whitespace();
            words.map(|id| id.parse().ok()).collect()
        };
        let set = |name| set_field(status, name);
        let users: [u32; 4] = ids("Uid:")?.try_into().ok()?;
        Some(Credentials {
            users,
            groups: ids("Gid:")?.try_into().ok()?,
            supplementary: ids("Groups:")?,
            capabilities: [set("CapEff:")?, set("CapPrm:")?, set("CapInh:")?],
            bounding: set("CapBnd:")?,
            ambient: set("CapAmb:")?,
            is_dumpable: owner == users[1],
        })
    }

    /// Gives them to a thread that has the `present` ones. Capabilities that it lacks are left out.
    pub(super) fn set(
        &self,
        thread: &mut Maker<'_>,
        present: &Credentials,
    ) -> Result<(), ImageError> {
        const DOING: &str = "set the saved user, groups and capabilities";
        let bits = |set: u64| (0..64).filter(move |bit| set >> bit & 1 == 1);
        let prctl = |thread: &mut Maker<'_>, option: i32, [first, second]: [u64; 2]| {
            let args = [option as u64, first, second, 0, 0];
            thread.add(libc::SYS_prctl, &args, DOING);
            thread.run()
        };
        let held = present.capabilities[1];
        // The inheritable set can only be raised within the bounding set.
        let inheritable = self.capabilities[2] & held;
        add_capset(thread, [held, held, inheritable]);
        for bit in bits(present.bounding & !self.bounding) {
            prctl(thread, libc::PR_CAPBSET_DROP, [bit, 0])?;
        }
        if self.supplementary != present.supplementary {
            let at = thread.lend(self.supplementary.as_bytes());
            let args = [self.supplementary.len() as u64, at];
            thread.add(libc::SYS_setgroups, &args, DOING);
        }
        prctl(thread, libc::PR_SET_KEEPCAPS, [1, 0])?;
        let [users, groups] = [self.users, self.groups].map(|ids| ids.map(u64::from));
        thread.add(libc::SYS_setresgid, &groups[..3], DOING);
        thread.add(libc::SYS_setfsgid, &groups[3..], DOING);
        thread.add(libc::SYS_setresuid, &users[..3], DOING);
        add_capset(thread, [held, held, inheritable]);
        thread.add(libc::SYS_setfsuid, &users[3..], DOING);
        add_capset(thread, self.capabilities.map(|set| set & held));
        for bit in bits(self.ambient & held) {
            let raise = libc::PR_CAP_AMBIENT_RAISE as u64;
            prctl(thread, libc::PR_CAP_AMBIENT, [raise, bit])?;
        }
        prctl(thread, libc::PR_SET_KEEPCAPS, [0, 0])?;
        prctl(thread, libc::PR_SET_DUMPABLE, [self.is_dumpable.into(), 0])
    }
}

/// Adds the call that sets the effective, permitted and inheritable capabilities of a thread.
pub(super) fn add_capset(thread: &mut Maker<'_>, sets: [u64; 3]) {
    let halves = [0, 32].map(|shift| sets.map(|set| (set >> shift) as u32));
    let args = [
        thread.lend_words(&[CAPABILITY_VERSION]),
        thread.lend(halves.as_bytes()),
    ];
    thread.add(libc::SYS_capset, &args, "set the capabilities");
}
