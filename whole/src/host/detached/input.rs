//! The pipes from which a detached job reads. None ends before its input has: the job would take a part for the whole.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::OwnedFd;

use anyhow::{Context, ensure};
use foldhash::HashMap;

use crate::shared::job::{INPUT_BYTES_MAX, Source, Spec};
use crate::shared::{by_proc, threads};

/// Returns the sources of a job's streams, but for its console.
fn sources(spec: &Spec) -> impl Iterator<Item = &Source> {
    (spec.files.iter().map(|file| &file.source)).filter(|source| source.channel().is_some())
}

/// Returns a further writer for each of the `pipes` that home is still filling, by the index of its stream.
pub(super) fn hold_open(spec: &Spec, pipes: &[OwnedFd]) -> io::Result<HashMap<u16, File>> {
    let all = (1..).zip(sources(spec).zip(pipes));
    all.filter(|(_, (source, _))| matches!(source, Source::Stream(_)))
        .map(|(index, (_, pipe))| Ok((index, File::options().write(true).open(by_proc(pipe))?)))
        .collect()
}

/// Waits for the inputs that home sends [ahead](Source::Ahead), and replaces them among the job's `streams`.
pub(in crate::host) fn receive(spec: &Spec, streams: &mut [OwnedFd]) -> anyhow::Result<()> {
    for (source, stream) in sources(spec).zip(streams.iter_mut().skip(1)) {
        let Source::Ahead(length) = *source else {
            continue;
        };
        ensure!(length <= INPUT_BYTES_MAX, "the job's input is too long");
        let ((reader, mut writer), mut bytes) = (io::pipe()?, vec![0; length as usize]);
        let mut from_home = File::from(std::mem::replace(stream, reader.into()));
        (from_home.read_exact(&mut bytes)).context("home has left before the job had its input")?;
        // EPIPE: the job does not read all.
        threads::spawn("input", move || _ = writer.write_all(&bytes))?;
    }
    Ok(())
}
