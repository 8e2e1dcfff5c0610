//! Rejects requests that a web page can make an operator's browser send to the admin port.

use std::net::IpAddr;
use std::sync::Arc;

use chronik_admin::{AdminError, Code};
use hyper::header::{CONTENT_TYPE, HOST, ORIGIN};
use hyper::http::uri::Authority;
use hyper::{Method, Request};

#[derive(Clone, Debug)]
pub(super) struct CrossSitePolicy {
    /// On a loopback listener: the advertised host. Other listeners are reached under names the node cannot know.
    loopback_host: Option<Arc<str>>,
}

impl CrossSitePolicy {
    /// `address` is the listener's advertised `HOST:PORT`.
    pub(super) fn new(is_loopback: bool, address: &str) -> CrossSitePolicy {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        CrossSitePolicy {
            loopback_host: if is_loopback { Some(host.into()) } else { None },
        }
    }

    /// Authentication does not replace this check: a browser adds its certificate or a remembered password by itself.
    pub(super) fn check<B>(&self, request: &Request<B>, is_tls: bool) -> Result<(), AdminError> {
        let reject = |message: &str, hint: &str| {
            Err(AdminError::new(Code::PermissionDenied, message).hint(hint))
        };

        // A link or an image has no Origin header.
        let site = request.headers().get("sec-fetch-site");
        let is_from_other_site =
            is_tls && site.is_some_and(|site| site != "none" && site != "same-origin");

        // The node serves no web pages, so every origin is foreign, also one that DNS rebinding makes equal to `Host`.
        if request.headers().contains_key(ORIGIN) || is_from_other_site {
            return reject(
                "requests from web pages (with an Origin or Sec-Fetch-Site header) are not accepted",
                "use chronikctl or curl",
            );
        }

        // With TLS a browser accepts only the names in the node's certificate.
        if !is_tls && !self.accepts_host(request) {
            return reject(
                "a loopback listener accepts only localhost, an IP address or the host of `admin.advertised` (by default, of `admin.listen`) as Host",
                "connect to 127.0.0.1, or let the proxy rewrite the Host header",
            );
        }
        if request.method() == Method::POST && !needs_preflight(request) {
            return reject(
                "a POST request needs Content-Type: application/json",
                "with curl, add -H 'Content-Type: application/json'",
            );
        }
        Ok(())
    }

    /// With DNS rebinding a page reaches a loopback port under the page's own host name.
    fn accepts_host<B>(&self, request: &Request<B>) -> bool {
        let Some(configured) = &self.loopback_host else {
            return true;
        };

        let authority = match (request.uri().authority(), request.headers().get(HOST)) {
            (Some(authority), _) => Ok(authority.clone()),
            (None, Some(host)) => Authority::try_from(host.as_bytes()),
            // Browsers always send one.
            (None, None) => return true,
        };

        authority.is_ok_and(|authority| {
            let host = authority.host();
            host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
                || host.eq_ignore_ascii_case("localhost")
                || host.eq_ignore_ascii_case(configured)
        })
    }
}

/// Browsers send these content types to another site only after a CORS preflight, which this port never grants.
fn needs_preflight<B>(request: &Request<B>) -> bool {
    let content_type = request.headers().get(CONTENT_TYPE);
    let content_type = content_type
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default();
    let media_type = content_type.split(';').next().unwrap_or_default().trim();
    media_type.eq_ignore_ascii_case("application/json")
        || media_type.starts_with("application/grpc")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_loopback_listener_accepts_only_hosts_that_cannot_be_rebound() {
        let loopback = CrossSitePolicy::new(true, "broker-1:9292");
        let public = CrossSitePolicy::new(false, "broker-1:9292");
        for (host, is_accepted) in [
            ("127.0.0.1:9292", true),
            ("[::1]:9292", true),
            ("LocalHost", true),
            ("broker-1:8080", true),
            ("evil.example:9292", false),
            ("localhost.evil.example", false),
            ("127.0.0.1.evil.example", false),
            ("", false),
        ] {
            let http1 = Request::get("/metrics")
                .header(HOST, host)
                .body(())
                .unwrap();
            assert_eq!(loopback.check(&http1, false).is_ok(), is_accepted, "{host}");
            assert!(public.check(&http1, false).is_ok(), "{host}");
            assert!(loopback.check(&http1, true).is_ok(), "{host}");
        }

        let http2 = Request::get("http://evil.example/metrics")
            .body(())
            .unwrap();
        assert!(loopback.check(&http2, false).is_err());
    }
}
