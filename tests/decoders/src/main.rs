//! The target of cargo-fuzz: `tests/decoders/run`.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| decoders::decode(input));
