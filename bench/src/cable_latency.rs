//! Latency of a forwarded call over cables, beside the round-trip time of raw TCP on the same cable.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result};
use serde::Serialize;
use testbed::cable::{Shape, in_namespace};
use testbed::programs::output;
use testbed::rack::{FAR, HOME, Rack};

use crate::meter::{Meter, Sample};
use crate::placement::inherited;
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
    product.programs()?;
    let row = |(milliseconds, mbits, aim)| {
        let shape = Shape::new(milliseconds, mbits);
        let pair = Rack::pair(shape)?;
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

fn call(pair: &Rack, product: &Product) -> Result<Sample> {
    let mut guest = pair.command(HOME, &["mosexec", "--on", "n2", "--lock", "--"]);
    guest.arg(product.guest());
    guest.args(["umask", ".", &BUDGET.as_millis().to_string()]);
    Ok(serde_json::from_str(&output(&mut guest)?)?)
}

/// Runs `work` in a node's network and on its core.
fn within<T: Send>(pair: &Rack, node: usize, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
    let core = pair.cpus[node - 1].core;
    in_namespace(pair.cluster.hosts().first_process(node), || {
        inherited(core, work)?
    })
}

fn raw_tcp(pair: &Rack) -> Result<Sample> {
    let listener = within(pair, HOME, || {
        Ok(TcpListener::bind((pair.home().address, 0))?)
    })?;
    let address = listener.local_addr()?;
    let mut client = within(pair, FAR, || Ok(TcpStream::connect(address)?))?;
    let (mut server, _) = listener.accept()?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    std::thread::scope(|scope| {
        scope.spawn(|| {
            within(pair, HOME, move || {
                while server.read_exact(&mut [0; REQUEST_BYTES]).is_ok() {
                    server.write_all(&[0; REPLY_BYTES])?;
                }
                Ok(())
            })
        });
        within(pair, FAR, move || {
            Meter { budget: BUDGET }.repeat(|| {
                client.write_all(&[0; REQUEST_BYTES])?;
                Ok(client.read_exact(&mut [0; REPLY_BYTES])?)
            })
        })
    })
}
