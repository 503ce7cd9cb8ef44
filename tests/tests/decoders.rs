//! The decoders of all that comes from peers and files, under a fuzzer with coverage guidance.

use std::path::Path;
use std::process::Command;

#[test]
fn campaign_no_input_makes_a_decoder_panic_or_hang() {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("decoders/run");
    let status = Command::new(script).status().expect("a script of our own");
    assert!(status.success(), "{status}");
}
