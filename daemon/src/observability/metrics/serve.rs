//! Serves the figures to monitoring systems: `GET /metrics`.

use std::net::TcpListener;
use std::sync::Arc;

use hyper::body::Incoming;
use hyper::header::{ALLOW, CONTENT_TYPE, HeaderValue};
use hyper::{Method, Request, Response, StatusCode};
use prometheus_client::encoding::prometheus_text;
use prometheus_client::registry::Registry;

use super::Figures;
use crate::Daemon;
use crate::observability::http::{self, says};

/// Runs until the daemon ends.
pub(crate) fn run(daemon: &Arc<Daemon>, listener: TcpListener) {
    let mut registry = Registry::with_prefix("homenode");
    registry.register_collector(Box::new(Figures(Arc::clone(daemon))));
    let served = http::run(listener, move |request| {
        std::future::ready(answer(&request, &registry))
    });
    if let Err(error) = served {
        daemon.event(&format!("metrics are no longer served: {error:#}"));
    }
}

fn answer(request: &Request<Incoming>, registry: &Registry) -> Response<String> {
    if request.uri().path() != "/metrics" {
        return says(StatusCode::NOT_FOUND, "There is only /metrics.\n");
    }
    if request.method() != Method::GET {
        let mut response = says(StatusCode::METHOD_NOT_ALLOWED, "GET it.\n");
        let allowed = HeaderValue::from_static("GET");
        response.headers_mut().insert(ALLOW, allowed);
        return response;
    }
    let mut text = String::new();
    if let Err(error) = prometheus_text::encode(&mut text, registry) {
        tracing::warn!("metrics cannot be written: {error}");
        return says(StatusCode::INTERNAL_SERVER_ERROR, "");
    }
    let mut response = Response::new(text);
    let kind = HeaderValue::from_static(prometheus_text::CONTENT_TYPE);
    response.headers_mut().insert(CONTENT_TYPE, kind);
    response
}
