//! Latency of a forwarded call over cables, beside the round-trip time of raw TCP on the same cable.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use serde::Serialize;

use crate::cable::Shape;
use crate::meter::{Meter, Sample};
use crate::node::output;
use crate::pair::{Pair, Setup};
use crate::product::Product;
use crate::raw::{REPLY_BYTES, REQUEST_BYTES};
use crate::spread::Spread;

/// Round-trip time in ms, bandwidth in Mbit/s, and the aim for a call / raw TCP.
const CABLES: [(f64, f64, f64); 3] = [(0.3, 1000.0, 1.2), (2.0, 1000.0, 1.05), (20.0, 100.0, 1.01)];
/// Time for one measurement.
const BUDGET: Duration = Duration::from_secs(1);

/// Figures of one cable.
#[derive(Debug, Clone, Serialize)]
pub struct Row {
    cable: String,
    raw_tcp_us: Spread,
    /// Forwarded call / raw TCP.
    ratio: Spread,
    aim: f64,
}

/// Measures each cable `runs` times.
///
/// # Errors
/// There is no `mosexec`, or no cable can be made.
pub fn measure(product: &Product, runs: u32) -> Result<Vec<Row>> {
    let programs = product.mosexec().and_then(Path::parent);
    let programs = programs.context("there is no mosexec")?;
    let row = |(milliseconds, mbits, aim)| {
        let shape = Shape::new(milliseconds, mbits);
        let pair = Pair::start(Setup {
            programs,
            shape,
            is_pinned: true,
            lacks_compiler: false,
        })?;
        let turn = |_| Ok((raw_tcp(&pair)?.ns_per_op, call(&pair, product)?.ns_per_op));
        let turns: Vec<(f64, f64)> = (0..runs).map(turn).collect::<Result<_>>()?;
        Ok(Row {
            cable: shape.to_string(),
            raw_tcp_us: Spread::of(turns.iter().map(|(raw, _)| raw / 1e3)).context("no run")?,
            ratio: Spread::of(turns.iter().map(|(raw, call)| call / raw)).context("no run")?,
            aim,
        })
    };
    CABLES.into_iter().map(row).collect()
}

/// The rows as text; nothing if there are none.
pub fn table(rows: &[Row]) -> String {
    let line = |row: &Row| {
        let Spread { median, min, max } = row.ratio;
        format!(
            "forwarded umask / raw TCP, {:<20} {median:.3} ({min:.3}–{max:.3}) of {:.0} µs, aim {}\n",
            row.cable, row.raw_tcp_us.median, row.aim
        )
    };
    let end = (!rows.is_empty()).then(|| "\n".to_owned());
    rows.iter().map(line).chain(end).collect()
}

fn call(pair: &Pair, product: &Product) -> Result<Sample> {
    let mut guest = pair
        .near
        .command(&["mosexec", "--on", "far", "--lock", "--"]);
    guest.arg(product.guest());
    guest.args(["umask", ".", &BUDGET.as_millis().to_string()]);
    Ok(serde_json::from_str(&output(&mut guest)?)?)
}

fn raw_tcp(pair: &Pair) -> Result<Sample> {
    let (near, far) = (&pair.near, &pair.far);
    let listener = near.within(|| Ok(TcpListener::bind((near.address, 0))?))?;
    let address = listener.local_addr()?;
    let mut client = far.within(|| Ok(TcpStream::connect(address)?))?;
    let (mut server, _) = listener.accept()?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    std::thread::scope(|scope| {
        scope.spawn(|| {
            near.within(move || {
                while server.read_exact(&mut [0; REQUEST_BYTES]).is_ok() {
                    server.write_all(&[0; REPLY_BYTES])?;
                }
                Ok(())
            })
        });
        far.within(move || {
            Meter { budget: BUDGET }.repeat(|| {
                client.write_all(&[0; REQUEST_BYTES])?;
                Ok(client.read_exact(&mut [0; REPLY_BYTES])?)
            })
        })
    })
}
