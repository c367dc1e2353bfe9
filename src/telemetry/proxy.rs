//! Logs the failed requests that suggest a misconfigured reverse proxy, with the remedy.
//!
//! Any client can send such requests, so each mistake is logged rarely, and a client's text is truncated and escaped.

use std::sync::Mutex;
use std::time::Duration;

use accord_raft::lock;
use axum::http::HeaderMap;
use axum::http::Version;
use axum::http::header;
use tokio::time::Instant;

/// The minimum interval between two lines about one mistake.
const REPEAT_AFTER: Duration = Duration::from_secs(60);
const LOGGED_HEADER_BYTES_MAX: usize = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mistake {
    HttpVersion,
    UpgradeHeaders,
    Host,
    Origin,
    Prefix,
    StrippedPrefix,
}

/// The mistakes that were logged within [`REPEAT_AFTER`].
#[derive(Debug, Default)]
pub struct MistakeLog(Mutex<Vec<(Mistake, Instant)>>);

impl Mistake {
    /// Explains a request for a socket that is not an upgrade. Proxies pass `Sec-WebSocket-Key` by default, so it shows
    /// that the client did ask for one.
    pub fn of_missing_upgrade(version: Version, headers: &HeaderMap) -> Option<Mistake> {
        let mistake = match version {
            Version::HTTP_11 => Mistake::UpgradeHeaders,
            _ => Mistake::HttpVersion,
        };
        headers
            .contains_key(header::SEC_WEBSOCKET_KEY)
            .then_some(mistake)
    }

    /// Explains an unknown path that a browser opened, or that has one of the clients' paths after a prefix.
    pub fn of_unknown_path(path: &str, headers: &HeaderMap) -> Option<Mistake> {
        let accept = headers.get(header::ACCEPT);
        let is_page = accept.is_some_and(|types| types.as_bytes().starts_with(b"text/html"));
        let has_prefix = ["/api/servers", "/api/connect", "/api/cluster", "/accord.js"]
            .iter()
            .any(|known| path.find(known).is_some_and(|at| at > 0));
        (has_prefix || is_page && !path.starts_with("/api/")).then_some(Mistake::Prefix)
    }

    fn advice(self) -> &'static str {
        match self {
            Mistake::HttpVersion => {
                "a WebSocket handshake did not use HTTP/1.1. The proxy must use that version, and pass the Upgrade \
                 and Connection headers. In nginx, set `proxy_http_version 1.1`"
            }
            Mistake::UpgradeHeaders => {
                "a WebSocket handshake lacks `Upgrade: websocket` or `Connection: upgrade`. The proxy must pass both \
                 headers. In nginx, set them with `proxy_set_header`"
            }
            Mistake::Host => {
                "refused a request for an unknown host. If that is your public name, add it to auth.allowed_hosts. A \
                 proxy must pass Host unchanged. In nginx, set `proxy_set_header Host $http_host`"
            }
            Mistake::Origin => {
                "refused a page whose origin differs from the request's host. If that is your app, add it to \
                 auth.allowed_origins. If it is Accord's own page, the proxy must pass Host unchanged. In nginx, set \
                 `proxy_set_header Host $http_host`"
            }
            Mistake::Prefix => {
                "a client asked for an unknown path. If a proxy passes a path prefix, serve Accord at the root of \
                 its own host instead"
            }
            Mistake::StrippedPrefix => {
                "a browser loaded the web page, but not its files in /web/. If a proxy strips a path prefix, serve \
                 Accord at the root of its own host instead"
            }
        }
    }
}

impl MistakeLog {
    pub fn report(&self, mistake: Mistake, headers: &HeaderMap) {
        if !self.admit(mistake, Instant::now()) {
            return;
        }
        let [host, origin] = [header::HOST, header::ORIGIN].map(|name| {
            let text = headers.get(name)?.to_str().ok()?;
            Some(text.get(..LOGGED_HEADER_BYTES_MAX).unwrap_or(text))
        });
        tracing::warn!(
            host,
            origin,
            "{} (docs/operate/network.md)",
            mistake.advice()
        );
    }

    fn admit(&self, mistake: Mistake, now: Instant) -> bool {
        let mut logged = lock(&self.0);
        logged.retain(|(_, at)| now < *at + REPEAT_AFTER);
        let is_new = logged.iter().all(|(known, _)| *known != mistake);
        if is_new {
            logged.push((mistake, now));
        }
        is_new
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_mistake_is_logged_once_per_interval() {
        let (log, start) = (MistakeLog::default(), Instant::now());
        assert!(log.admit(Mistake::Host, start));
        assert!(log.admit(Mistake::Prefix, start));
        assert!(!log.admit(Mistake::Host, start + REPEAT_AFTER / 2));
        assert!(log.admit(Mistake::Host, start + REPEAT_AFTER));
    }

    #[test]
    fn only_some_unknown_paths_suggest_a_prefix() {
        for (path, accept, expected) in [
            ("/chat", "text/html,*/*", true),
            ("/chat/api/connect", "*/*", true),
            ("/api/api/servers", "*/*", true),
            ("/api/servers/1/typo", "text/html,*/*", false),
            ("/favicon.ico", "image/*", false),
        ] {
            let headers = HeaderMap::from_iter([(header::ACCEPT, accept.parse().unwrap())]);
            assert_eq!(
                Mistake::of_unknown_path(path, &headers).is_some(),
                expected,
                "{path}"
            );
        }
    }
}
