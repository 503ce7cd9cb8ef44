//! Images in checkpoints of the first release, converted to the present layout.
//!
//! Checkpoints are kept: every release reads those of all earlier ones. The structures here have
//! the layout that the files have, and never change.

use serde::Deserialize;

use crate::schema::{
    Backing, CpuTimers, FileIdentity, Image, Lock, Mapping, MemoryLimit, MemorySettings, MmFields,
    PageRun, PendingSignal, SignalAction, Spent, Thread, VERSION,
};

/// Version of these images.
const FIRST_VERSION: u32 = 10;
/// Version of later images that end before their [counts](crate::schema::Counts).
const WITHOUT_COUNTS: u32 = 16;

/// An image within a checkpoint, for serde: [`Image::encode`] of this release or an earlier one.
pub(super) mod any_version {
    use serde::{Deserializer, Serializer, de, ser};

    use super::{FIRST_VERSION, FirstImage, Image, VERSION, WITHOUT_COUNTS};

    pub(crate) fn serialize<S: Serializer>(image: &Image, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_bytes(&image.encode().map_err(ser::Error::custom)?)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Image, D::Error> {
        let encoded: Vec<u8> = serde_bytes::deserialize(from)?;
        let image = Image::version_of(&encoded).and_then(|version| match version {
            FIRST_VERSION => Image::decode_as::<FirstImage>(&encoded),
            WITHOUT_COUNTS => Image::decode_as::<Image>(&encoded).map(|image| Image {
                version: VERSION,
                ..image
            }),
            _ => Image::decode(&encoded),
        });
        image.map_err(de::Error::custom)
    }
}

#[derive(Deserialize)]
struct FirstImage {
    _version: u32,
    pid: i32,
    comm: Vec<u8>,
    mm: MmFields,
    mappings: Vec<FirstMapping>,
    files: Vec<FileIdentity>,
    group: Vec<i32>,
    shared: Vec<u64>,
    actions: Vec<SignalAction>,
    limits: Vec<MemoryLimit>,
    departure: u64,
    placement: u64,
    spent: Spent,
    no_huge_pages: u64,
    is_merged: bool,
    cpu_timers: CpuTimers,
    asks_cpu_time: bool,
    threads: Vec<Thread>,
    held: u64,
    pending: Vec<PendingSignal>,
    pages: Vec<PageRun>,
    later: Vec<PageRun>,
    before: Vec<PageRun>,
}

#[derive(Deserialize)]
struct FirstMapping {
    start: u64,
    end: u64,
    prot: i32,
    grows_down: bool,
    shared: bool,
    advice: Vec<i32>,
    backing: Backing,
}

impl From<FirstMapping> for Mapping {
    fn from(old: FirstMapping) -> Mapping {
        Mapping {
            start: old.start,
            end: old.end,
            prot: old.prot,
            grows_down: old.grows_down,
            shared: old.shared,
            advice: old.advice,
            policy: None,
            lock: Lock::None,
            key: 0,
            counts_whole: false,
            backing: old.backing,
        }
    }
}

impl From<FirstImage> for Image {
    /// Settings that the first release did not save have their default: it refused processes with
    /// guard pages, and forgot protection keys, locks and policies of memory.
    fn from(old: FirstImage) -> Image {
        Image {
            version: VERSION,
            pid: old.pid,
            comm: old.comm,
            mm: old.mm,
            mappings: old.mappings.into_iter().map(Mapping::from).collect(),
            files: old.files,
            group: old.group,
            shared: old.shared,
            actions: old.actions,
            limits: old.limits,
            departure: old.departure,
            placement: old.placement,
            spent: old.spent,
            settings: MemorySettings {
                no_huge_pages: old.no_huge_pages,
                is_merged: old.is_merged,
                ..MemorySettings::default()
            },
            cpu_timers: old.cpu_timers,
            asks_cpu_time: old.asks_cpu_time,
            threads: old.threads,
            held: old.held,
            pending: old.pending,
            pages: old.pages,
            later: old.later,
            before: old.before,
            ..Image::default()
        }
    }
}
