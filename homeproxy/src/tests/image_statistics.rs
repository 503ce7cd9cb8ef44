//! Tests: the statistics know of an image before its host has any of it.

use std::cell::Cell;
use std::net::TcpListener;
use std::thread;

use image::Image;
use image::schema::{
    CpuTimers, Keys, Lock, MemorySettings, MmFields, Spent, Thread, ThreadSettings, VERSION,
};
use protocol::{Frame, Kind, Lane, Secret};

use super::hostile_host::{BOUND, Served, job};
use crate::forwarding::image_sender::send_image;
use crate::process::captured::{Captured, Contents};

/// The smallest image that there is.
fn image() -> Image {
    let leader = Thread {
        tid: BOUND,
        registers: [0; 27],
        xstate: Vec::new(),
        mask: 0,
        altstack: [0; 3],
        rseq: (0, 0, 0),
        robust_list: (0, 0),
        clear_tid: 0,
        spent: Spent::default(),
        settings: ThreadSettings::default(),
        unfinished: None,
    };
    Image {
        version: VERSION,
        pid: BOUND,
        comm: Vec::new(),
        mm: MmFields::default(),
        mappings: Vec::new(),
        files: Vec::new(),
        group: Vec::new(),
        shared: Vec::new(),
        filters: Vec::new(),
        actions: Vec::new(),
        limits: Vec::new(),
        departure: 0,
        placement: 1,
        spent: Spent::default(),
        settings: MemorySettings::default(),
        new_memory: Lock::None,
        keys: Keys::default(),
        lock_right: Default::default(),
        cpu_timers: CpuTimers::default(),
        asks_cpu_time: false,
        threads: vec![leader],
        held: 0,
        pending: Vec::new(),
        pages: Vec::new(),
        guards: Vec::new(),
        later: Vec::new(),
        before: Vec::new(),
        sums: Vec::new(),
    }
}

#[test]
fn an_image_is_recorded_before_it_is_sent() {
    let Served { job, .. } = job();
    let deputy = &job.deputies.thread(BOUND).expect("a thread").deputy;
    let secret = Secret::random().expect("a secret");
    let listener = TcpListener::bind("127.0.0.1:0").expect("a listener");
    let address = listener.local_addr().expect("an address");
    let own = secret.clone();
    let host = thread::spawn(move || Lane::connect(address, &own).expect("a lane"));
    let home = Lane::accept(listener.accept().expect("a connection").0, &secret).expect("a lane");
    let (mut sender, _receiver) = home.split().expect("both halves");
    let (_sender, mut receiver) = host.join().expect("no panic").split().expect("both halves");
    let captured = Captured {
        image: image(),
        contents: Contents::Bytes(vec![7; 100]),
    };
    let frame = Frame {
        kind: Kind::FetchImage,
        request: 1,
        payload: &[0],
    };
    let recorded = Cell::new(0);
    let ships = |bytes| {
        assert!(!receiver.is_ready(), "the host has a part of it already");
        recorded.set(bytes);
    };
    send_image(&job, None, ships, deputy, &captured, &frame, &mut sender)
        .unwrap_or_else(|_| panic!("an image that is sent"));
    assert!(recorded.get() > 0);
    assert_eq!(receiver.recv().expect("a part").kind, Kind::ImagePart);
}
