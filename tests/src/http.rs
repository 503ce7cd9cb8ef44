//! Requests over HTTP, byte by byte as a test wants them.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};

/// An address that nobody uses now.
///
/// # Panics
/// There is none.
#[must_use]
pub fn free_address() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    listener.local_addr().expect("its address").to_string()
}

/// The answer to these bytes; empty if the server closes the connection.
///
/// # Panics
/// Nobody listens.
#[must_use]
pub fn exchange(address: &str, request: &[u8]) -> String {
    let mut stream = TcpStream::connect(address).expect("a connection");
    stream
        .set_read_timeout(Some(crate::PATIENCE))
        .expect("a limit");
    let mut answer = Vec::new();
    // Either may fail: the server need not hear all of it.
    let _ = stream.write_all(request);
    let _ = stream.read_to_end(&mut answer);
    String::from_utf8_lossy(&answer).into_owned()
}
