//! A small server of HTTP/1.1 for what this node shows: metrics and the web page. One answer for a
//! connection.
//!
//! Every process on this machine can connect, so all is bounded: a client that is slow or sends
//! nonsense loses the connection, and while there are too many of those, others are not served.
//! Nothing else of the daemon waits for this thread.

use std::convert::Infallible;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

/// Connections at once; one more is closed.
const AT_ONCE: usize = 16;
/// Longest time for a request to come, and for all of it with the answer.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(5);
/// Largest head of a request in bytes (hyper has no smaller limit), and most lines of it.
const HEAD_BYTES_MAX: usize = 8192;
const HEADERS_MAX: usize = 64;
/// Time until it is tried again to accept a connection after that has failed.
const PAUSE: Duration = Duration::from_millis(200);

/// Takes the address. `what` is served there, in words.
pub(crate) fn bind(address: SocketAddr, what: &str) -> anyhow::Result<TcpListener> {
    TcpListener::bind(address).with_context(|| format!("listen on {address} for {what}"))
}

/// Answers requests until the daemon ends.
///
/// # Errors
/// The listener cannot be used.
pub(crate) fn run<F: Future<Output = Response<String>> + Send + 'static>(
    listener: TcpListener,
    answer: impl Fn(Request<Incoming>) -> F + Send + Sync + 'static,
) -> anyhow::Result<()> {
    crate::block_on(async {
        listener.set_nonblocking(true)?;
        let listener = tokio::net::TcpListener::from_std(listener)?;
        serve(listener, Arc::new(answer)).await
    })
}

async fn serve<F: Future<Output = Response<String>> + Send + 'static>(
    listener: tokio::net::TcpListener,
    answer: Arc<impl Fn(Request<Incoming>) -> F + Send + Sync + 'static>,
) -> anyhow::Result<()> {
    let places = Arc::new(Semaphore::new(AT_ONCE));
    loop {
        let (stream, from) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::debug!("a connection: {error}");
                sleep(PAUSE).await;
                continue;
            }
        };
        let Ok(place) = Arc::clone(&places).try_acquire_owned() else {
            tracing::debug!("{AT_ONCE} connections at once: {from} is not served");
            continue;
        };
        let answer = Arc::clone(&answer);
        tokio::spawn(async move {
            let served = timeout(CONNECTION_TIMEOUT, connection(stream, &*answer)).await;
            if let Ok(Err(error)) = served {
                tracing::debug!("a connection from {from}: {error}");
            }
            drop(place);
        });
    }
}

async fn connection<F: Future<Output = Response<String>>>(
    stream: TcpStream,
    answer: &impl Fn(Request<Incoming>) -> F,
) -> hyper::Result<()> {
    let answer = service_fn(|request| {
        let response = answer(request);
        async { Ok::<_, Infallible>(response.await) }
    });
    http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(REQUEST_TIMEOUT)
        .keep_alive(false)
        .max_buf_size(HEAD_BYTES_MAX)
        .max_headers(HEADERS_MAX)
        .serve_connection(TokioIo::new(stream), answer)
        .await
}

/// An answer of some words.
pub(crate) fn says(status: StatusCode, text: impl Into<String>) -> Response<String> {
    let mut response = Response::new(text.into());
    *response.status_mut() = status;
    response
}
