//! Addresses of the metrics and of the web page: of this machine alone, unless the user says otherwise, since
//! whoever can connect learns what runs here.

use std::net::SocketAddr;

use anyhow::ensure;
use serde::Deserialize;
use serde::de::{Deserializer, Error};

use super::Config;

pub(super) fn metrics<'de, D: Deserializer<'de>>(from: D) -> Result<Option<SocketAddr>, D::Error> {
    let allowed = "metrics is an address with a port, such as \"127.0.0.1:9746\"";
    address(from).map_err(|_| D::Error::custom(allowed))
}

pub(super) fn web<'de, D: Deserializer<'de>>(from: D) -> Result<Option<SocketAddr>, D::Error> {
    let allowed = "web is an address with a port, such as \"127.0.0.1:9747\"";
    address(from).map_err(|_| D::Error::custom(allowed))
}

fn address<'de, D: Deserializer<'de>>(from: D) -> Result<Option<SocketAddr>, D::Error> {
    let text = String::deserialize(from)?;
    text.parse().map(Some).map_err(D::Error::custom)
}

pub(super) fn check_metrics(config: &Config) -> anyhow::Result<()> {
    if let Some(address) = config.metrics {
        ensure!(
            config.metrics_open || address.ip().is_loopback(),
            "metrics is an address of this machine alone, such as 127.0.0.1:9746; with metrics_open = true any"
        );
        ensure!(address.port() != 0, "metrics has a port from 1");
    }
    Ok(())
}

pub(super) fn check_web(config: &Config) -> anyhow::Result<()> {
    if let Some(address) = config.web {
        ensure!(
            config.web_open || address.ip().is_loopback(),
            "web is an address of this machine alone, such as 127.0.0.1:9747; with web_open = true any, but its \
             token and all else then cross the network unencrypted"
        );
        ensure!(address.port() != 0, "web has a port from 1");
    }
    Ok(())
}
