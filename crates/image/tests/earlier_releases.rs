//! Checkpoints of earlier releases open whole.

use std::path::Path;

use image::checkpoint::schema::{Checkpoint, Target};

/// Each fixture is of a static program that sleeps in steps of 50 ms.
fn assert_readable(name: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/fixtures")
        .join(name);
    let file = std::fs::read(path).expect("the file");
    let saved = Checkpoint::read(&mut &file[..], file.len() as u64).expect("a checkpoint to read");
    let [process] = &saved.processes[..] else {
        panic!("{} processes", saved.processes.len());
    };
    assert_eq!(process.program, "/tmp/saved/tiny");
    assert_eq!(process.image.comm, b"tiny");
    // Its arguments are on its stack.
    let pages = process.pages.of(&file);
    assert!(pages.windows(5).any(|bytes| bytes == b"tiny\0"));
    assert!(matches!(saved.open[0].target, Target::Inherited { .. }));
    let [thread] = &process.image.threads[..] else {
        panic!("{} threads", process.image.threads.len());
    };
    // 35: nanosleep, which is made again for the time that is left.
    assert_eq!(thread.unfinished.map(|call| call.nr), Some(35));
}

#[test]
fn file_1_with_image_10_is_read() {
    assert_readable("release-1.checkpoint");
}

#[test]
fn file_1_with_image_16_is_read() {
    assert_readable("file-1-image-16.checkpoint");
}

#[test]
fn file_2_with_image_16_is_read() {
    assert_readable("file-2-image-16.checkpoint");
}

#[test]
fn file_3_with_image_16_is_read() {
    assert_readable("file-3-image-16.checkpoint");
}

#[test]
fn file_4_is_read() {
    assert_readable("file-4.checkpoint");
}

#[test]
fn file_5_with_image_16_is_read() {
    assert_readable("file-5-image-16.checkpoint");
}

#[test]
fn file_6_is_read() {
    assert_readable("file-6.checkpoint");
}
