//! `homenode-bench-records`: the time to seal and open a record in place with ring, as lanes do, and with the transport
//! messages of snow, which are copied and hold at most 64 KiB.

use std::hint::black_box;
use std::time::Instant;

use anyhow::{Result, anyhow};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use snow::resolvers::{DefaultResolver, FallbackResolver, RingResolver};
use snow::{Builder, TransportState};

const TAG_BYTES: usize = 16;
/// Most plain bytes of a Noise message.
const MESSAGE_BYTES: usize = 65535 - TAG_BYTES;
const ROUNDS: usize = 21;

fn handshake() -> Result<[TransportState; 2], snow::Error> {
    let builder = || {
        let resolver = FallbackResolver::new(Box::new(RingResolver), Box::new(DefaultResolver));
        Builder::with_resolver(
            "Noise_NNpsk0_25519_AESGCM_SHA256".parse()?,
            Box::new(resolver),
        )
        .psk(0, &[7; 32])
    };
    let (mut client, mut server) = (builder()?.build_initiator()?, builder()?.build_responder()?);
    let mut message = [0; 48];
    client.write_message(&[], &mut message)?;
    server.read_message(&message, &mut [0; 48])?;
    server.write_message(&[], &mut message)?;
    client.read_message(&message, &mut [0; 48])?;
    Ok([client.into_transport_mode()?, server.into_transport_mode()?])
}

/// Returns the median time of `work` in microseconds.
fn median(repeats: usize, mut work: impl FnMut() -> Option<()>) -> Result<f64> {
    let mut round = || {
        let began = Instant::now();
        (0..repeats).try_for_each(|_| work())?;
        Some(began.elapsed().as_secs_f64() * 1e6 / repeats as f64)
    };
    let times: Option<Vec<f64>> = (0..ROUNDS).map(|_| round()).collect();
    let mut times = times.ok_or_else(|| anyhow!("a record does not open"))?;
    times.sort_by(f64::total_cmp);
    Ok(times[ROUNDS / 2])
}

fn main() -> Result<()> {
    let key = UnboundKey::new(&AES_256_GCM, &[7; 32]).map_err(|_| anyhow!("no key"))?;
    let key = LessSafeKey::new(key);
    let [mut client, mut server] = handshake().map_err(|error| anyhow!("{error}"))?;
    println!(
        "handshake, both ends: {:.0} µs",
        median(20, || handshake().ok().map(drop))?
    );
    println!("{:>8} {:>10} {:>10}", "BYTES", "RING µs", "SNOW µs");
    for bytes in [128, 4 << 10, 64 << 10, 1 << 20] {
        let repeats = ((8 << 20) / bytes).min(5000);
        let mut plain = vec![1; bytes];
        let in_place = median(repeats, || {
            let nonce = || Nonce::assume_unique_for_key([0; 12]);
            key.seal_in_place_append_tag(nonce(), Aad::empty(), &mut plain)
                .ok()?;
            black_box(key.open_in_place(nonce(), Aad::empty(), &mut plain).ok()?);
            plain.truncate(bytes);
            Some(())
        })?;
        let room = || vec![0; bytes + TAG_BYTES * bytes.div_ceil(MESSAGE_BYTES)];
        let (mut sealed, mut opened) = (room(), room());
        let copied = median(repeats, || {
            plain.chunks(MESSAGE_BYTES).try_fold(0, |at, part| {
                client
                    .write_message(part, &mut sealed[at..])
                    .ok()
                    .map(|more| at + more)
            })?;
            let opened = sealed
                .chunks(MESSAGE_BYTES + TAG_BYTES)
                .try_fold(0, |at, part| {
                    server
                        .read_message(part, &mut opened[at..])
                        .ok()
                        .map(|more| at + more)
                });
            black_box(opened).map(drop)
        })?;
        println!("{bytes:>8} {in_place:>10.2} {copied:>10.2}");
    }
    Ok(())
}
