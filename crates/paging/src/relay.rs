//! Pages that pass through home, from one host to another.

use image::postcopy::page_batch;
use protocol::Fixed;
use protocol::messages::pages::Wanted;
use protocol::{Kind, Receiver, Sender};

use crate::receive::next_parcel;
use crate::{Halves, PagesError};

/// Passes on what [`send_all`](crate::send_all) sends at the other end of `from`, up to the empty parcel.
///
/// # Errors
/// As those of the lanes; what is not a parcel is refused.
pub fn relay_all(from: &mut Receiver, to: &mut Sender) -> Result<(), PagesError> {
    while !relay_parcel(from, to)? {}
    Ok(())
}

/// Passes on what is asked for on `asked`, and the pages that come for it from `source`, until a lane ends.
///
/// # Errors
/// As [`relay_all`].
pub fn relay_wanted(asked: &mut Halves, source: &mut Halves) -> Result<(), PagesError> {
    loop {
        let wanted = Wanted::decode(asked.1.recv()?.payload)?;
        wanted.encode(source.0.begin());
        source.0.send(Kind::Wanted, 0)?;
        relay_parcel(&mut source.1, &mut asked.0)?;
    }
}

/// Returns whether it was the empty one.
fn relay_parcel(from: &mut Receiver, to: &mut Sender) -> Result<bool, PagesError> {
    let parcel = next_parcel(from)?;
    let is_last = page_batch::open(parcel)?.is_empty();
    to.begin().extend_from_slice(parcel);
    to.send_packed(Kind::Parcel, 0)?;
    Ok(is_last)
}
