//! What the host knows of the memory of one process.

use std::collections::HashMap;
use std::ops::Range;
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex, RwLock};

use image::capture::maps;
use image::process_state::mapped_files::LocalFiles;
use image::process_state::memory_locks::{Held, Right, Unheld};
use image::process_state::memory_policy::{self, Place};
use image::process_state::protection_keys::Keys;
use image::process_state::vdso;
use image::schema::{Backing, Mapping, READ_ONLY};
use image::{Image, ImageError};
use sys::thread::lock;

use super::page_stage::Pages;
use super::sharing::Sharing;
use super::{BodyMemory, MemoryFiles};
use crate::coherence::Coherence;
use crate::coherence::spaces::Apart;
use crate::host_tid::HostTid;

pub(crate) struct ProcessMemory {
    space: Arc<AddressSpace>,
    /// The process is a child of vfork: its parent waits until it executes a program or ends.
    is_borrowed: bool,
    /// Whether the process could lock more memory than its limit says when it came.
    lock_right: Right,
    /// Locks that the process had when it came, if this node cannot hold them.
    unheld_locks: Option<Unheld>,
    credentials: AtomicU64,
}

/// What processes with the same memory have in common.
#[derive(Default)]
pub(super) struct AddressSpace {
    sharing: Sharing,
    /// Locked, as a reader, while the runtime writes into the memory. The kernel looks up the pages before it writes: dirty
    /// tracking counts them as written at that moment, which is too early.
    pub(super) writing: RwLock<()>,
    /// The memory may have paged objects.
    pub(super) apart: Option<Apart>,
    pages: Pages,
    vdso: Range<u64>,
    /// It has been forked, or has come by a fork or from a template.
    has_kin: AtomicBool,
    /// Some of the memory may have a memory policy.
    has_policies: AtomicBool,
    /// The program may have protection keys.
    has_keys: AtomicBool,
}

/// How a child gets the memory of its parent.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Inheritance {
    /// The child gets a copy, as by fork(2).
    Copied,
    /// Both use the same memory: CLONE_VM.
    Shared,
    /// Likewise, and the parent waits meanwhile, as in vfork(2).
    Borrowed,
}

/// Stands for the credentials of a process at one time. No two times, and no two processes, have the same.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Credentials(u64);

fn new_credentials() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    NEXT.fetch_add(1, SeqCst)
}

impl ProcessMemory {
    /// The memory of `image`, of whose locks these are `held`. With `coherence` it may have paged objects.
    pub(crate) fn arrive(image: &Image, held: Held, coherence: Option<&Arc<Coherence>>) -> Self {
        let apart = coherence.map(Apart::new);
        if let Some(apart) = &apart {
            let is_read_only = |mapping: &&Mapping| match mapping.backing {
                Backing::Shared { object, .. } => image.shared[object as usize] & READ_ONLY != 0,
                _ => false,
            };
            let mappings = image.mappings.iter().filter(is_read_only);
            lock(&apart.read_only).extend(mappings.map(|mapping| mapping.start..mapping.end));
        }
        let has_policies = image
            .mappings
            .iter()
            .any(|mapping| mapping.policy.is_some());
        let space = AddressSpace {
            apart,
            pages: match image.departure {
                0 => Pages::default(),
                _ => Pages::coming(),
            },
            vdso: vdso::place(image),
            has_kin: (image.departure != 0).into(),
            has_policies: has_policies.into(),
            has_keys: (!image.keys.are_none()).into(),
            ..AddressSpace::default()
        };
        ProcessMemory {
            space: Arc::new(space),
            is_borrowed: false,
            lock_right: image.lock_right,
            unheld_locks: Unheld::of(image, held),
            credentials: new_credentials().into(),
        }
    }

    /// The memory of a child: the same, or a copy. A child inherits no locks.
    pub(crate) fn fork(&self, inherited: Inheritance) -> ProcessMemory {
        ProcessMemory {
            space: match inherited {
                Inheritance::Shared | Inheritance::Borrowed => Arc::clone(&self.space),
                Inheritance::Copied => Arc::new(self.space.copy()),
            },
            is_borrowed: inherited == Inheritance::Borrowed,
            lock_right: self.lock_right,
            unheld_locks: None,
            credentials: new_credentials().into(),
        }
    }

    /// Adds to the `image` of stopped process `outer` what its capture does not find by itself.
    pub(crate) fn complete_image(
        &self,
        outer: HostTid,
        image: &mut Image,
    ) -> Result<(), ImageError> {
        if self.space.has_policies.load(SeqCst) {
            memory_policy::capture(outer.raw(), image, Place::Host)?;
        }
        if self.space.has_keys.load(SeqCst) {
            image.keys = Keys::of(outer.raw())?;
        }
        if let Some(locks) = &self.unheld_locks {
            locks.put(image);
        }
        Ok(())
    }

    /// Accesses the memory through thread `outer`, which has these `files`.
    pub(crate) fn through<'a>(&'a self, outer: HostTid, files: &'a MemoryFiles) -> BodyMemory<'a> {
        let space = &*self.space;
        BodyMemory {
            outer,
            files,
            space,
        }
    }

    /// The paged objects, if the process runs apart from others with which it shares memory.
    pub(crate) fn apart(&self) -> Option<&Apart> {
        self.space.apart.as_ref()
    }

    /// How far the pages have arrived.
    pub(crate) fn pages(&self) -> &Pages {
        &self.space.pages
    }

    /// Where the program's vDSO is.
    pub(crate) fn vdso(&self) -> Range<u64> {
        self.space.vdso.clone()
    }

    /// Whether no other process has the same address space.
    pub(crate) fn is_own(&self) -> bool {
        Arc::strong_count(&self.space) == 1
    }

    pub(crate) fn is_same_as(&self, other: &ProcessMemory) -> bool {
        Arc::ptr_eq(&self.space, &other.space)
    }

    pub(crate) fn is_borrowed(&self) -> bool {
        self.is_borrowed
    }

    /// Records that another process can access the memory from now on.
    pub(crate) fn share(&self) {
        self.space.sharing.set();
    }

    /// Whether another process can access some of the memory, which thread `outer` uses. Nobody writes the copies among the host's `files`.
    pub(crate) fn is_shared(&self, outer: HostTid, files: &LocalFiles) -> bool {
        self.space.sharing.get(|| {
            let list = outer.open("maps");
            let areas = list.and_then(|list| maps::shared_areas(outer.raw(), list.as_fd()));
            areas.map_or(true, |areas| {
                areas.iter().any(|area| !files.is_copy(area.inode))
            })
        })
    }

    /// Waits until all writes of the runtime that have begun are complete.
    pub(crate) fn settle(&self) {
        drop(self.space.writing.write());
    }

    pub(crate) fn note_policy(&self) {
        self.space.has_policies.store(true, SeqCst);
    }

    pub(crate) fn note_key(&self) {
        self.space.has_keys.store(true, SeqCst);
    }

    /// Whether the process came with a right to lock more memory than its limit says.
    pub(crate) fn has_lock_right(&self) -> bool {
        self.lock_right != Right::No
    }

    pub(crate) fn has_unheld_locks(&self) -> bool {
        self.unheld_locks.is_some()
    }

    pub(crate) fn credentials(&self) -> Credentials {
        Credentials(self.credentials.load(SeqCst))
    }

    /// Records that the process has made call `nr`. Any but two may have changed who may access whose memory.
    pub(crate) fn note_call(&self, nr: u32) {
        if !matches!(
            nr.into(),
            libc::SYS_process_vm_readv | libc::SYS_process_vm_writev
        ) {
            self.credentials.store(new_credentials(), SeqCst);
        }
    }
}

impl AddressSpace {
    /// Whether other processes may have some of its pages, until one of them writes.
    pub(super) fn may_share_pages(&self) -> bool {
        self.has_kin.load(SeqCst)
    }

    /// Records a fork, and returns the child's copy.
    fn copy(&self) -> AddressSpace {
        self.sharing.count_fork();
        self.has_kin.store(true, SeqCst);
        let apart = self.apart.as_ref().map(|own| {
            let copy = Apart::new(&own.coherence);
            *lock(&copy.read_only) = lock(&own.read_only).clone();
            copy
        });
        AddressSpace {
            apart,
            vdso: self.vdso.clone(),
            has_kin: true.into(),
            has_policies: self.has_policies.load(SeqCst).into(),
            has_keys: self.has_keys.load(SeqCst).into(),
            ..AddressSpace::default()
        }
    }
}

/// The threads whose memory home has let one thread access, by their ids at home. Each has the credentials of both at that time.
#[derive(Default)]
pub(crate) struct Permissions(Mutex<HashMap<i32, [Credentials; 2]>>);

impl Permissions {
    /// Whether the permission to access thread `other` holds for these credentials, the accessor's first.
    pub(crate) fn has(&self, other: i32, both: [Credentials; 2]) -> bool {
        lock(&self.0).get(&other) == Some(&both)
    }

    pub(crate) fn add(&self, other: i32, both: [Credentials; 2]) {
        let mut known = lock(&self.0);
        known.retain(|_, [own, _]| *own == both[0]);
        known.insert(other, both);
    }
}
