//! Settings by prctl(2), arch_prctl(2) and membarrier(2) that act where the process runs: read when
//! it migrates, and set again where it resumes.

use std::io;

use sys::processor::xsave_components;

use crate::ImageError;
use crate::inject::answers::Answers;
use crate::inject::batches::Maker;
use crate::process_state::extended_registers::TILES;
use crate::schema::{MemorySettings, ThreadSettings};

const PR_GET_THP_DISABLE: u64 = 42;
const PR_SET_THP_DISABLE: u64 = 41;
const PR_GET_MEMORY_MERGE: u64 = 68;
const PR_SET_MEMORY_MERGE: u64 = 67;
const PR_GET_TIMERSLACK: u64 = 30;
const PR_SET_TIMERSLACK: u64 = 29;
const PR_GET_TSC: u64 = 25;
const PR_SET_TSC: u64 = 26;
/// Since Linux 6.3.
const MEMBARRIER_GET: u64 = 1 << 9;
/// All `MEMBARRIER_CMD_REGISTER_*`.
const REGISTRATIONS: [u64; 4] = [1 << 2, 1 << 4, 1 << 6, 1 << 8];
const ARCH_GET_XCOMP_PERM: u64 = 0x1022;
const ARCH_REQ_XCOMP_PERM: u64 = 0x1023;
const PR_TSC_ENABLE: u64 = 1;
const PR_TSC_SIGSEGV: u64 = 2;

impl MemorySettings {
    /// Reads the settings of the thread's process.
    pub(crate) fn ask(thread: &mut impl Answers) -> io::Result<MemorySettings> {
        let amx = match xsave_components().iter().any(|part| part.number == TILES) {
            true => ask_amx(thread)?,
            false => 0,
        };
        // EINVAL: the kernel does not know the setting.
        let mut get = |what| thread.call(libc::SYS_prctl, &[what, 0, 0, 0, 0]);
        Ok(MemorySettings {
            no_huge_pages: get(PR_GET_THP_DISABLE)?.max(0) as u64,
            is_merged: get(PR_GET_MEMORY_MERGE)? == 1,
            // EINVAL from Linux before 6.3: rather one registration too many than one lost.
            registered: amx
                | u64::try_from(thread.call(libc::SYS_membarrier, &[MEMBARRIER_GET, 0, 0])?)
                    .unwrap_or(REGISTRATIONS.iter().sum()),
        })
    }

    /// Applies the settings. A kernel without huge pages or merging ignores them: no result of the
    /// program depends on that.
    ///
    /// # Errors
    /// The process has ended.
    pub(crate) fn set(self, maker: &mut Maker<'_>) -> Result<(), ImageError> {
        let mut set = |what, flags, doing| {
            maker.add(libc::SYS_prctl, &[what, 1, flags, 0, 0], doing);
            maker.try_all().map(drop)
        };
        if self.no_huge_pages != 0 {
            set(
                PR_SET_THP_DISABLE,
                self.no_huge_pages & !1,
                "disable huge pages",
            )?;
        }
        if self.is_merged {
            set(PR_SET_MEMORY_MERGE, 0, "enable merging of equal pages")?;
        }
        self.register(maker)
    }

    /// Registers for memory barriers and AMX. A deputy needs this separately: its image is captured
    /// from the body.
    ///
    /// # Errors
    /// The process has ended.
    pub(crate) fn register(self, maker: &mut Maker<'_>) -> Result<(), ImageError> {
        for command in REGISTRATIONS {
            if self.registered & command != 0 {
                maker.add(
                    libc::SYS_membarrier,
                    &[command, 0, 0],
                    "register for memory barriers",
                );
            }
        }
        if self.registered & Self::AMX != 0 {
            // EOPNOTSUPP: this processor has none. The process leaves at its next such instruction.
            let args = [ARCH_REQ_XCOMP_PERM, TILES.into()];
            maker.add(libc::SYS_arch_prctl, &args, "ask for AMX");
        }
        maker.try_all().map(drop)
    }
}

/// Returns [`MemorySettings::AMX`] if the thread's process has that permission, else 0.
fn ask_amx(thread: &mut impl Answers) -> io::Result<u64> {
    let [permitted] = thread.words(libc::SYS_arch_prctl, &[ARCH_GET_XCOMP_PERM, 0], 1)?;
    Ok((permitted >> TILES & 1) * MemorySettings::AMX)
}

impl ThreadSettings {
    /// Reads the settings of the thread.
    pub(crate) fn ask(thread: &mut impl Answers) -> io::Result<ThreadSettings> {
        let slack = thread.call(libc::SYS_prctl, &[PR_GET_TIMERSLACK, 0, 0, 0, 0])?;
        let [clock] = thread.words(libc::SYS_prctl, &[PR_GET_TSC, 0, 0, 0, 0], 1)?;
        Ok(ThreadSettings {
            timer_slack_ns: slack.max(0) as u64,
            has_no_clock: clock & 0xffff_ffff == PR_TSC_SIGSEGV,
        })
    }

    /// Adds calls that apply the settings.
    pub(crate) fn add_to(self, maker: &mut Maker<'_>) {
        if self.timer_slack_ns != 0 {
            let args = [PR_SET_TIMERSLACK, self.timer_slack_ns, 0, 0, 0];
            maker.add(libc::SYS_prctl, &args, "set the timer slack");
        }
        // Set the default too: the thread may have been cloned from one without a clock.
        let clock = match self.has_no_clock {
            true => PR_TSC_SIGSEGV,
            false => PR_TSC_ENABLE,
        };
        let args = [PR_SET_TSC, clock, 0, 0, 0];
        maker.add(
            libc::SYS_prctl,
            &args,
            "set access to the time stamp counter",
        );
    }
}
