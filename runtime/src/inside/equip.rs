//! Decides which programs answer calls themselves, and adds what they need to their images.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use image::capture::maps::HIDDEN;
use image::process_state::mapped_files::FileIdentity;
use image::schema::{Backing, Lock, Mapping};
use protocol::messages::path_cache::Answering;
use sys::ledger::Ledger;
use sys::limits::{RLIMIT_AS, UNLIMITED};
use sys::lookup_stub::{LEDGER, TABLE};

use super::{Equipment, library};
use crate::supervisor::Supervisor;
use crate::tracer::inbox::Arrival;

/// Names of programs that look at many paths, and not at the code of their C library. A version may follow, and a
/// target may precede, each with a hyphen.
const COMPILERS: [&str; 16] = [
    "cc", "c++", "gcc", "g++", "cc1", "cc1plus", "f951", "gfortran", "collect2", "lto1", "clang",
    "clang++", "rustc", "as", "ld", "ld.bfd",
];

/// Equips a program that has just been executed, if it is to answer calls itself.
pub(crate) fn equip(supervisor: &Supervisor, arrival: &mut Arrival) {
    if is_meant(supervisor.paths.table.answering(), arrival)
        && let Err(error) = add_all(supervisor, arrival)
    {
        tracing::debug!(
            "process {} answers no call itself: {error}",
            arrival.image.pid
        );
    }
}

fn is_meant(
    answering: Answering,
    Arrival {
        image, is_apart, ..
    }: &Arrival,
) -> bool {
    let is_compiler = |file| {
        let mut words = library::name(file).rsplit('-');
        let last = words.find(|word| !word.starts_with(|first: char| first.is_ascii_digit()));
        last.is_some_and(|word| COMPILERS.contains(&word))
    };
    let is_asked = answering == Answering::All
        || answering == Answering::Compilers && image.files.iter().any(is_compiler);
    let has_room = image
        .mappings
        .iter()
        .all(|other| other.end <= LEDGER.start || other.start >= TABLE.end)
        && image
            .limits
            .iter()
            .all(|limit| limit.resource != RLIMIT_AS || limit.soft == UNLIMITED);
    // A filter of the program has to see all its calls.
    is_asked && has_room && !is_apart && image.departure == 0 && image.filters.is_empty()
}

fn add_all(supervisor: &Supervisor, arrival: &mut Arrival) -> io::Result<()> {
    if arrival.view.is_none() {
        let view = arrival.links[0].view().map_err(io::Error::other)?;
        supervisor.paths.advance(view.generation);
        arrival.view = Some(view.into());
    }
    if !arrival.view.as_ref().is_some_and(|view| view.is_usual) {
        return Ok(());
    }
    let file = sys::memfd::create(HIDDEN)?;
    let is_loader = |mapping: &&Mapping| {
        let is_its = |file: u32| {
            arrival
                .image
                .files
                .get(file as usize)
                .is_some_and(library::is_meant)
        };
        mapping.prot & libc::PROT_EXEC != 0
            && matches!(mapping.backing, Backing::File { file, .. } if is_its(file))
    };
    let loader = arrival.image.mappings.iter().find(is_loader);
    let equipment = Equipment {
        loader: loader.map_or(0..0, |code| code.start..code.end),
        ledger: Ledger::new(&file)?,
        volume: supervisor.paths.table.volume()?,
    };
    let is_static = arrival.files.len() == 1;
    for (identity, file) in arrival.image.files.iter().zip(&mut arrival.files) {
        if (is_static || library::is_meant(identity))
            && let Some(prepared) = supervisor
                .libraries
                .prepared(identity, file, &supervisor.files)
        {
            *file = prepared;
        }
    }
    add(arrival, LEDGER, libc::PROT_WRITE, file.into());
    add(
        arrival,
        TABLE,
        libc::PROT_EXEC,
        Arc::clone(&equipment.volume.for_guests),
    );
    arrival.equipment = Some(equipment.into());
    Ok(())
}

/// Adds a mapping of `file` that can be read, and has a further `right`.
fn add(Arrival { image, files, .. }: &mut Arrival, place: Range<u64>, right: i32, file: Arc<File>) {
    let mapping = Mapping {
        start: place.start,
        end: place.end,
        prot: libc::PROT_READ | right,
        grows_down: false,
        shared: right == libc::PROT_WRITE,
        advice: Vec::new(),
        policy: None,
        lock: Lock::None,
        key: 0,
        counts_whole: false,
        backing: Backing::File {
            file: files.len() as u32,
            offset: 0,
        },
    };
    let index = image
        .mappings
        .partition_point(|other| other.start < place.start);
    image.mappings.insert(index, mapping);
    image.files.push(FileIdentity {
        digest: [0; 32],
        bytes: place.end - place.start,
        path: String::new(),
        device: (0, 0),
        inode: 0,
    });
    files.push(file);
}
