//! The web page of this node: its cluster, and this node's processes, which are moved by dragging.
//!
//! | request | answer |
//! |---|---|
//! | `GET /` | the page, `web/page.html` |
//! | `GET /api/state` | nodes, processes, guests and events as they are now |
//! | `GET /api/history` | load and memory of the nodes in the last hour |
//! | `POST /api/move/PID/NODE` | moves a process |
//!
//! The page has no secret and can be read by all who can connect; the rest needs the token that
//! `mosctl web` prints. It is made when the daemon starts, and is on no disk.

mod guard;
mod history;
mod state;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HeaderName, HeaderValue};
use hyper::{Method, Request, Response, StatusCode};
use protocol::transport::key_bytes::{random_bytes, to_hex};
use serde::Serialize;
use sys::thread::lock;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::timeout;

use super::http::{self, CONNECTION_TIMEOUT, REQUEST_TIMEOUT, says};
use crate::balancing::evictor;
use crate::{Daemon, STACK_BYTES};
use guard::{Refusal, Token};
use history::History;

/// The page: HTML, style and script. `NONCE` becomes a random text that allows its own script only.
const PAGE: &str = include_str!("web/page.html");
/// Processes that the page moves at once.
const MOVES_MAX: usize = 8;
/// Longest time that an answer waits for a move, less than a connection has left when its request has come;
/// after that the events tell what comes of it.
const MOVE_WAIT: Duration = CONNECTION_TIMEOUT
    .saturating_sub(REQUEST_TIMEOUT)
    .saturating_sub(Duration::from_secs(1));

/// Address and token of the page.
#[derive(Debug)]
pub(crate) struct Page {
    address: SocketAddr,
    token: Token,
}

impl Page {
    /// A page with a new token.
    pub(crate) fn new(address: SocketAddr) -> anyhow::Result<Page> {
        let token = Token::new().context("make a token for the web page")?;
        Ok(Page { address, token })
    }

    /// Where the page is opened. The token is behind a `#`: browsers send that to no server.
    pub(crate) fn url(&self, own: Option<IpAddr>) -> String {
        let address = match self.address.ip().is_unspecified() {
            true => own
                .filter(|own| !own.is_unspecified())
                .unwrap_or(match self.address {
                    SocketAddr::V4(_) => Ipv4Addr::LOCALHOST.into(),
                    SocketAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
                }),
            false => self.address.ip(),
        };
        let address = SocketAddr::new(address, self.address.port());
        format!("http://{address}/#{}", self.token.text())
    }
}

/// What answers need.
struct Web {
    daemon: Arc<Daemon>,
    history: Arc<History>,
    moves: Arc<Semaphore>,
    /// Name of this node.
    own_name: String,
}

/// Runs until the daemon ends.
pub(crate) fn run(daemon: &Arc<Daemon>, listener: TcpListener) {
    let served = serve(daemon, listener);
    if let Err(error) = served {
        daemon.event(&format!("the web page is no longer served: {error:#}"));
    }
}

fn serve(daemon: &Arc<Daemon>, listener: TcpListener) -> anyhow::Result<()> {
    let history = Arc::new(History::default());
    let (recording, recorded) = (Arc::clone(&history), Arc::clone(daemon));
    sys::thread::spawn("history", STACK_BYTES, move || recording.record(&recorded))?;
    let web = Arc::new(Web {
        daemon: Arc::clone(daemon),
        history,
        moves: Arc::new(Semaphore::new(MOVES_MAX)),
        own_name: daemon.own_entry().map(|own| own.name).unwrap_or_default(),
    });
    http::run(listener, move |request| {
        let web = Arc::clone(&web);
        async move {
            let answer = web.answer(&request).await;
            guarded(answer.unwrap_or_else(Refusal::into_response))
        }
    })
}

/// Adds what keeps other pages away from an answer.
fn guarded(mut response: Response<String>) -> Response<String> {
    for (name, value) in [
        ("x-content-type-options", "nosniff"),
        ("x-frame-options", "DENY"),
        ("referrer-policy", "no-referrer"),
        ("cross-origin-resource-policy", "same-origin"),
        ("cross-origin-opener-policy", "same-origin"),
        ("cache-control", "no-store"),
    ] {
        let name = HeaderName::from_static(name);
        response
            .headers_mut()
            .insert(name, HeaderValue::from_static(value));
    }
    response
}

impl Web {
    async fn answer(&self, request: &Request<Incoming>) -> Result<Response<String>, Refusal> {
        guard::check_host(request.headers(), &self.own_name)?;
        let path = request.uri().path();
        if path == "/" && request.method() == Method::GET {
            return page();
        }
        let token = self.daemon.web.as_ref().map(|page| &page.token);
        guard::check_caller(request.headers(), token)?;
        let parts: Vec<&str> = path.split('/').skip(1).collect();
        match (request.method(), parts.as_slice()) {
            (&Method::GET, ["api", "state"]) => json(&state::of(&self.daemon)),
            (&Method::GET, ["api", "history"]) => json(&self.history.told()),
            (&Method::POST, ["api", "move", pid, to]) => self.migrate(pid, to).await,
            (_, ["api", "state" | "history"] | ["api", "move", ..]) => Err(Refusal::new(
                StatusCode::METHOD_NOT_ALLOWED,
                "GET state and history, POST moves.",
            )),
            _ => Err(Refusal::new(
                StatusCode::NOT_FOUND,
                "There is no such page.",
            )),
        }
    }

    /// Moves a process of this node's jobs, and waits for what comes of it.
    async fn migrate(&self, pid: &str, to: &str) -> Result<Response<String>, Refusal> {
        let process = pid.parse().ok().and_then(|pid: i32| {
            let looked = lock(&self.daemon.looked);
            looked.get(&pid).map(|process| (pid, process.clone()))
        });
        let Some((pid, process)) = process else {
            let text = format!("There is no process {pid} of this node's jobs.");
            return Err(Refusal::new(StatusCode::NOT_FOUND, text));
        };
        if self.daemon.id_of(to).is_none() {
            let text = format!("There is no node {to}.");
            return Err(Refusal::new(StatusCode::NOT_FOUND, text));
        }
        let Ok(place) = Arc::clone(&self.moves).try_acquire_owned() else {
            let text = format!("{MOVES_MAX} processes are moving already: try again.");
            return Err(Refusal::new(StatusCode::TOO_MANY_REQUESTS, text));
        };
        let (daemon, to) = (Arc::clone(&self.daemon), to.to_owned());
        let (done, outcome) = oneshot::channel();
        let started = sys::thread::spawn("web move", STACK_BYTES, move || {
            let moved = evictor::migrate(process.proxy, pid, &to, "requested on the web page");
            let what = format!("process {pid} ({})", process.name);
            let text = match &moved {
                Ok(()) => format!("{what} has moved to node {to}: by hand, on the web page"),
                Err(error) => format!("{what} has not moved to node {to}: {error:#}"),
            };
            daemon.event(&text);
            drop(place);
            // Fails if the answer has been sent: the events have it.
            let _ = done.send((moved.is_ok(), text));
        });
        if let Err(error) = started {
            let text = format!("No thread for the move: {error}.");
            return Err(Refusal::new(StatusCode::SERVICE_UNAVAILABLE, text));
        }
        let (status, text) = match timeout(MOVE_WAIT, outcome).await {
            Ok(Ok((true, text))) => (StatusCode::OK, text),
            Ok(Ok((false, text))) => (StatusCode::CONFLICT, text),
            Ok(Err(_)) => (
                StatusCode::INTERNAL_SERVER_ERROR,
                "The move was given up.".to_owned(),
            ),
            Err(_) => (
                StatusCode::ACCEPTED,
                format!("process {pid} is still moving"),
            ),
        };
        Ok(says(status, text))
    }
}

fn page() -> Result<Response<String>, Refusal> {
    let unavailable =
        |error: std::io::Error| Refusal::new(StatusCode::SERVICE_UNAVAILABLE, error.to_string());
    let nonce = to_hex(&random_bytes().map_err(unavailable)?);
    let mut response = Response::new(PAGE.replace("NONCE", &nonce));
    let policy = format!(
        "default-src 'none'; script-src 'nonce-{nonce}'; style-src 'nonce-{nonce}'; connect-src 'self'; \
         img-src data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
    );
    let headers = response.headers_mut();
    headers.insert(
        CONTENT_TYPE,
        HeaderValue::from_static("text/html; charset=utf-8"),
    );
    if let Ok(policy) = HeaderValue::try_from(policy) {
        headers.insert("content-security-policy", policy);
    }
    Ok(response)
}

fn json(value: &impl Serialize) -> Result<Response<String>, Refusal> {
    let text = serde_json::to_string(value);
    let text =
        text.map_err(|error| Refusal::new(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?;
    let mut response = Response::new(text);
    let kind = HeaderValue::from_static("application/json");
    response.headers_mut().insert(CONTENT_TYPE, kind);
    Ok(response)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_is_one_file_that_loads_nothing() {
        for outside in [
            "http://",
            "https://",
            "src=",
            "@import",
            "url(",
            "innerHTML",
        ] {
            assert!(!PAGE.contains(outside), "{outside}");
        }
        assert_eq!(
            PAGE.matches("nonce=\"NONCE\"").count(),
            2,
            "style and script"
        );
    }

    #[test]
    fn the_address_is_one_that_can_be_opened() {
        let url = |address: &str, own: Option<&str>| {
            let page = Page::new(address.parse().unwrap()).unwrap();
            let url = page.url(own.map(|own| own.parse().unwrap()));
            let (address, token) = url.split_once("/#").unwrap();
            assert_eq!(token.len(), 64);
            address.to_owned()
        };
        assert_eq!(url("127.0.0.1:5", Some("10.0.0.1")), "http://127.0.0.1:5");
        assert_eq!(url("0.0.0.0:5", Some("10.0.0.1")), "http://10.0.0.1:5");
        assert_eq!(url("0.0.0.0:5", None), "http://127.0.0.1:5");
        assert_eq!(url("[::]:5", Some("0.0.0.0")), "http://[::1]:5");
    }
}
