//! The web page of this node: nodes, processes and events.
//!
//! | request | answer |
//! |---|---|
//! | `GET /` | the page: `web/page.html` with its style and script |
//! | `GET /api/state` | the latest sample of nodes and processes, with its age |
//! | `GET /api/events/RUN/NUMBER` | the events after that one; all, if it is of another run of the daemon |
//! | `GET /api/history` | load and memory of the nodes in the last hour |
//! | `POST /api/move/PID/BEGAN/NODE` | moves the process with this pid and start time |
//! | `POST /api/signal/PID/BEGAN/SIGNAL` | sends it a signal |
//!
//! The page has no secret and can be read by all who can connect; the rest needs the token that `mosctl web` prints.

mod actions;
mod guard;
mod history;
mod samples;
mod state;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::sync::Arc;

use anyhow::Context;
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HeaderName, HeaderValue};
use hyper::{Method, Request, Response, StatusCode};
use node::api::daemon::Event;
use protocol::transport::key_bytes::{random_bytes, to_hex};
use serde::Serialize;
use sys::thread::lock;

use super::http;
use crate::state::State;
use crate::{Daemon, STACK_BYTES};
use actions::Actions;
use guard::{Refusal, Token};
use history::History;
use samples::Samples;

const STYLE: &str = include_str!("web/page.css");
/// The scripts, each of which uses only those before it.
const SCRIPT: &str = concat!(
    include_str!("web/page/basics.js"),
    include_str!("web/page/connection.js"),
    include_str!("web/page/events.js"),
    include_str!("web/page/table.js"),
    include_str!("web/page/nodes.js"),
    include_str!("web/page/actions.js"),
    include_str!("web/page/main.js"),
);

/// Address and token of the page.
#[derive(Debug)]
pub(crate) struct Page {
    address: SocketAddr,
    token: Token,
}

impl Page {
    /// A page with the token of this `state`.
    pub(crate) fn new(address: SocketAddr, state: &State) -> anyhow::Result<Page> {
        let token = state.web_token().and_then(Token::new);
        let token = token.context("make a token for the web page")?;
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
    samples: Samples,
    actions: Actions,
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
        samples: Samples::start(daemon)?,
        actions: Actions::new(daemon),
        own_name: daemon.own_entry().map(|own| own.name).unwrap_or_default(),
    });
    http::run(listener, move |request| {
        let web = Arc::clone(&web);
        async move {
            let answer = web.answer(&request).await;
            guarded(answer.unwrap_or_else(Refusal::into_response), web.run())
        }
    })
}

/// Adds what keeps other pages away from an answer, and the text of this `run` of the daemon.
fn guarded(mut response: Response<String>, run: &str) -> Response<String> {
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
    if let Ok(run) = HeaderValue::try_from(run) {
        response.headers_mut().insert("homenode-run", run);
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
        guard::check_caller(request.headers(), self.token())?;
        let parts: Vec<&str> = path.split('/').skip(1).collect();
        match (request.method(), parts.as_slice()) {
            (&Method::GET, ["api", "state"]) => {
                let taken = self.samples.latest().await.ok_or_else(no_sample)?;
                let (age, state) = (taken.at.elapsed().as_secs_f64(), &taken.state);
                json(&Aged { age, state })
            }
            (&Method::GET, ["api", "events", run, number]) => json(&self.events(run, number)),
            (&Method::GET, ["api", "history"]) => json(&self.history.told()),
            (&Method::POST, ["api", "move", pid, began, to]) => {
                let state = &self.samples.recent().await.ok_or_else(no_sample)?.state;
                let process = actions::find(state, pid, began)?;
                self.actions.migrate(state, process, to).await
            }
            (&Method::POST, ["api", "signal", pid, began, signal]) => {
                let state = &self.samples.recent().await.ok_or_else(no_sample)?.state;
                let process = actions::find(state, pid, began)?;
                self.actions.signal(process, signal).await
            }
            (&Method::POST, ["api", "state" | "events" | "history", ..])
            | (&Method::GET, ["api", "move" | "signal", ..]) => Err(Refusal::new(
                StatusCode::METHOD_NOT_ALLOWED,
                "GET state, events and history; POST moves and signals.",
            )),
            _ => Err(Refusal::new(
                StatusCode::NOT_FOUND,
                "There is no such page.",
            )),
        }
    }

    fn token(&self) -> Option<&Token> {
        self.daemon.web.as_ref().map(|page| &page.token)
    }

    fn run(&self) -> &str {
        self.token().map_or("", Token::run)
    }

    /// Returns the events that a page lacks which has those of a `run` up to this `number`.
    fn events(&self, run: &str, number: &str) -> Vec<Event> {
        let seen = number.parse().ok().filter(|_| run == self.run());
        let events = lock(&self.daemon.events);
        let first = events.partition_point(|event| Some(event.number) <= seen);
        events.range(first..).cloned().collect()
    }
}

fn no_sample() -> Refusal {
    Refusal::new(
        StatusCode::SERVICE_UNAVAILABLE,
        "the jobs have not answered yet",
    )
}

/// A sample, and the seconds since it was taken.
#[derive(Serialize)]
struct Aged<'a> {
    age: f64,
    #[serde(flatten)]
    state: &'a state::State,
}

/// Returns the page. The `nonce` allows its own style and script, and no other.
fn html(nonce: &str) -> String {
    format!(
        include_str!("web/page.html"),
        nonce = nonce,
        style = STYLE,
        script = SCRIPT
    )
}

fn page() -> Result<Response<String>, Refusal> {
    let unavailable =
        |error: std::io::Error| Refusal::new(StatusCode::SERVICE_UNAVAILABLE, error.to_string());
    let nonce = to_hex(&random_bytes().map_err(unavailable)?);
    let mut response = Response::new(html(&nonce));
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
        let page = html("NONCE");
        for outside in [
            "http://",
            "https://",
            "src=",
            "@import",
            "url(",
            "innerHTML",
            "outerHTML",
            "insertAdjacentHTML",
        ] {
            assert!(!page.contains(outside), "{outside}");
        }
        assert_eq!(
            page.matches("nonce=\"NONCE\"").count(),
            2,
            "style and script"
        );
    }

    /// Relative luminance of a colour such as `#1c2330`, by WCAG 2.
    fn luminance(colour: &str) -> f64 {
        let part = |at: usize| {
            let value = f64::from(u8::from_str_radix(&colour[at..at + 2], 16).unwrap()) / 255.0;
            match value <= 0.040_45 {
                true => value / 12.92,
                false => ((value + 0.055) / 1.055).powf(2.4),
            }
        };
        0.2126 * part(1) + 0.7152 * part(3) + 0.0722 * part(5)
    }

    #[test]
    fn every_colour_of_text_has_the_contrast_of_wcag_aa_on_every_ground() {
        let colours = |kind: &str| {
            let of_kind = STYLE.split(kind).skip(1);
            let defined = of_kind.filter_map(|rest| rest.split_once(';')?.0.split_once(": #"));
            Vec::from_iter(defined.map(|(name, digits)| (name, luminance(&format!("#{digits}")))))
        };
        let (inks, grounds) = (colours("--ink-"), colours("--ground-"));
        assert!(
            inks.len() >= 10 && grounds.len() >= 8,
            "{inks:?} {grounds:?}"
        );
        // The light scheme, and then the dark one.
        for (inks, grounds) in inks
            .chunks(inks.len() / 2)
            .zip(grounds.chunks(grounds.len() / 2))
        {
            for (ink, one) in inks {
                for (ground, other) in grounds {
                    let ratio = (one.max(*other) + 0.05) / (one.min(*other) + 0.05);
                    assert!(ratio >= 4.5, "{ink} on {ground}: {ratio:.2}");
                }
            }
        }
        assert!(!STYLE.contains(" opacity:"), "that would lessen it");
    }

    #[test]
    fn the_address_is_one_that_can_be_opened() {
        let url = |address: &str, own: Option<&str>| {
            let page = Page::new(address.parse().unwrap(), &State::of_job()).unwrap();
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
