//! What the job has asked of this host, and what the host's kernel can do. None of it changes.

use std::fs::File;
use std::sync::Arc;

use anyhow::Context;
use image::process_state::mapped_files::LocalFiles;
use image::process_state::vdso::HomeVdso;
use protocol::fault_injection::point;
use protocol::log::CALL;
use protocol::messages::supervisor_setup::RuntimeSetup;

use crate::host_limits::HostLimits;

pub(crate) struct Settings {
    /// Whether statistics are kept.
    pub(crate) stats: bool,
    /// Whether single calls are timed, for statistics or the log.
    pub(crate) times_calls: bool,
    /// Whether home keeps snapshots of the guests.
    pub(crate) survive: bool,
    /// Home's vDSO, if it differs from this node's.
    pub(crate) vdso: Option<HomeVdso>,
    pub(crate) guard_pages: GuardPages,
    pub(crate) limits: HostLimits,
    /// See [`sys::features::loses_answers`].
    pub(crate) loses_answers: bool,
    /// See [`sys::seccomp::traced`].
    pub(crate) traces_calls: bool,
    /// Serves page faults of bodies whose pages come later, if this node can.
    pub(crate) userfaults: Option<Arc<File>>,
}

/// Which kernels have guard pages, madvise(2) MADV_GUARD_INSTALL.
#[derive(Clone, Copy)]
pub(crate) struct GuardPages {
    pub(crate) at_home: bool,
    pub(crate) here: bool,
}

impl Settings {
    pub(crate) fn new(
        setup: &RuntimeSetup,
        userfaults: Option<File>,
        files: &LocalFiles,
    ) -> anyhow::Result<Settings> {
        let is_other = point("same-vdso").is_err();
        Ok(Settings {
            stats: setup.stats,
            times_calls: setup.stats || logs_calls(),
            survive: setup.survive,
            limits: HostLimits::of(setup),
            vdso: HomeVdso::new(&setup.vdso, files, is_other).context("copy home's vDSO")?,
            guard_pages: GuardPages {
                at_home: setup.guard_pages,
                here: sys::guard_pages::are_supported() && point("guard-pages").is_ok(),
            },
            loses_answers: sys::features::loses_answers() || point("answers").is_err(),
            traces_calls: !sys::features::has_wait_killable() || point("killable").is_err(),
            userfaults: userfaults.filter(|_| setup.post_copy).map(Arc::new),
        })
    }
}

/// Whether calls are logged.
pub(crate) fn logs_calls() -> bool {
    tracing::enabled!(target: CALL, tracing::Level::DEBUG)
}
