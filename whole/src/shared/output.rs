//! The output of a detached job, as its host keeps it: records of one stream each, in the order of their arrival.
//!
//! A record has the number of the job's descriptor in one byte, a length in two, little endian, and so many bytes.

use std::io::{self, Read};

/// Most bytes of one record.
pub(crate) const BYTES_MAX: usize = u16::MAX as usize;
const HEADER_BYTES: usize = 3;
/// Stands for the descriptor in a message to one `--attach`. The host does not keep it, so no offset counts it.
pub(crate) const NOTICE: u8 = 0;

/// Returns the record for at most [`BYTES_MAX`] `bytes` of a `descriptor`.
pub(crate) fn record(descriptor: u8, bytes: &[u8]) -> Vec<u8> {
    let length = (bytes.len() as u16).to_le_bytes();
    [&[descriptor][..], &length, bytes].concat()
}

/// Gives each complete record of a `source` to `show`, and counts its bytes in `offset`.
pub(crate) fn replay(
    source: impl Read,
    offset: &mut u64,
    mut show: impl FnMut(u8, &[u8]) -> io::Result<()>,
) -> io::Result<()> {
    let (mut source, mut bytes) = (io::BufReader::new(source), Vec::new());
    let mut header = [0; HEADER_BYTES];
    while source.read_exact(&mut header).is_ok() {
        bytes.resize(u16::from_le_bytes([header[1], header[2]]).into(), 0);
        if source.read_exact(&mut bytes).is_err() {
            break;
        }
        show(header[0], &bytes)?;
        if header[0] != NOTICE {
            *offset += (HEADER_BYTES + bytes.len()) as u64;
        }
    }
    Ok(())
}

#[test]
fn a_replay_that_is_cut_anywhere_continues_with_each_byte_once() {
    let all = [record(1, b"out"), record(2, b"error"), record(1, b"more")].concat();
    assert_eq!(all[..6], *b"\x01\x03\x00out");
    for cut in 0..all.len() {
        let (mut offset, mut shown) = (0, [Vec::<u8>::new(), Vec::new()]);
        for end in [cut, all.len()] {
            let rest = &all[offset as usize..end];
            let show = |descriptor, bytes: &[u8]| {
                shown[usize::from(descriptor) - 1].extend(bytes);
                Ok(())
            };
            replay(rest, &mut offset, show).unwrap();
        }
        assert_eq!(shown, [&b"outmore"[..], b"error"]);
    }
}
