//! Metrics and the web page, with the server of both.

pub(crate) mod http;
pub(crate) mod metrics;
pub(crate) mod web;
