//! `chronik-server probe`: asks the node of this configuration whether it is alive or ready, where there is no `curl`.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use chronik_security::http::unverified_client_builder;

use crate::config::{Config, Endpoint, TlsMode};
use crate::limits::PROBE_TIMEOUT;

#[derive(Debug, thiserror::Error)]
pub enum ProbeError {
    #[error("`admin.listen` has port 0, so the node's port is unknown; set a fixed port")]
    UnknownPort,
    #[error("no response from {url}; is the node running, and with this configuration?")]
    NoResponse {
        url: String,
        #[source]
        source: reqwest::Error,
    },
    #[error("{url} responded with status {status}: {body}")]
    Negative {
        url: String,
        status: u16,
        body: String,
    },
}

/// Requests `/readyz` or `/healthz`. Returns the text of a positive response.
pub fn run(config: &Config, ready: bool) -> Result<String, ProbeError> {
    if config.admin.listen.port() == 0 {
        return Err(ProbeError::UnknownPort);
    }

    let scheme = match config.admin_tls() {
        TlsMode::Off => "http",
        _ => "https",
    };
    let page = if ready { "readyz" } else { "healthz" };
    let url = format!("{scheme}://{}/{page}", local_address(&config.admin.listen));
    match get(&url) {
        Ok((200, body)) => Ok(body),
        Ok((status, body)) => {
            let body = body.trim_end().to_owned();
            Err(ProbeError::Negative { url, status, body })
        }
        Err(error) => {
            let source = error.without_url();
            Err(ProbeError::NoResponse { url, source })
        }
    }
}

/// Like a kubelet, this does not verify the certificate: it need not cover the listening address, and a restart would
/// not cure its expiry.
fn get(url: &str) -> reqwest::Result<(u16, String)> {
    let client = unverified_client_builder().build()?;
    let response = client.get(url).timeout(PROBE_TIMEOUT).send()?;
    Ok((response.status().as_u16(), response.text()?))
}

fn local_address(listen: &Endpoint) -> String {
    if !listen.is_wildcard() {
        return listen.to_string();
    }

    let loopback: IpAddr = match listen.socket_address() {
        Some(SocketAddr::V4(_)) => Ipv4Addr::LOCALHOST.into(),
        Some(SocketAddr::V6(_)) => Ipv6Addr::LOCALHOST.into(),
        None => return listen.to_string(),
    };
    SocketAddr::new(loopback, listen.port()).to_string()
}
