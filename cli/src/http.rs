//! Sends requests to one node over pooled connections. `nodes` handles retries and failover.

use std::cell::RefCell;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use hyper::Response;
use reqwest::Method;
use reqwest::StatusCode;
use reqwest::header;
use reqwest::header::HeaderValue;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::timeout;
use tokio_rustls::rustls::ClientConfig;
use uuid::Uuid;

use super::error::Error;
use super::error::Problem;
use accord_common::config::endpoint::Endpoint;
use accord_common::net::outbound;

/// Detects a machine that is switched off: it drops packets instead of refusing the connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);
/// The time until the response head, including any connect. Longer than a node waits for a leader, so that the
/// node's own error arrives first.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(8);
/// Allows for a full page of history over a slow link.
const BODY_TIMEOUT: Duration = Duration::from_secs(60);
/// Fits a page of 1,000 messages of the default size limit, even if every byte is escaped.
pub const BODY_BYTES_MAX: usize = 128 << 20;
/// The maximum number of concurrent requests, and so of pooled connections. Far below a node's limit per address.
pub const CONNECTIONS_MAX: usize = 64;
/// The maximum length of the excerpt from an error page that is not Accord's.
const EXCERPT_CHARS_MAX: usize = 120;

/// A request that can be sent to any node, any number of times.
pub struct Request {
    method: Method,
    /// The path relative to a node's URL, without a leading slash.
    path: String,
    headers: Vec<(&'static str, String)>,
    body: Bytes,
}

impl Request {
    pub fn get(path: impl Into<String>) -> Request {
        Request {
            method: Method::GET,
            path: path.into(),
            headers: Vec::new(),
            body: Bytes::new(),
        }
    }

    pub fn post(path: impl Into<String>, key: &str, body: &impl Serialize) -> Request {
        let request = Request {
            method: Method::POST,
            ..Request::get(path)
        };
        request.json(body).header("idempotency-key", key)
    }

    /// Creates a write with a random idempotency key.
    pub fn write(method: Method, path: impl Into<String>) -> Request {
        let request = Request {
            method,
            ..Request::get(path)
        };
        request.header("idempotency-key", Uuid::now_v7().to_string())
    }

    pub fn json(mut self, body: &impl Serialize) -> Request {
        let body = serde_json::to_vec(body).expect("strings and numbers serialize to JSON");
        self.body = body.into();
        self.header("content-type", "application/json")
    }

    pub fn header(mut self, name: &'static str, value: impl Into<String>) -> Request {
        self.headers.push((name, value.into()));
        self
    }
}

pub struct Node {
    pub url: Endpoint,
    tls: ClientConfig,
    authorization: Option<HeaderValue>,
    client: RefCell<reqwest::Client>,
}

impl Node {
    pub fn new(url: Endpoint, tls: ClientConfig, authorization: Option<HeaderValue>) -> Node {
        Node {
            url,
            client: RefCell::new(new_client(&tls)),
            tls,
            authorization,
        }
    }

    /// Returns the node at another `host:port`, with the same scheme. Returns `None` if requests carry a token.
    pub fn anonymous_at(&self, address: &str) -> Option<Node> {
        let scheme = if self.url.tls { "https" } else { "http" };
        let url = Endpoint::parse(&format!("{scheme}://{address}")).ok()?;
        let is_anonymous = self.authorization.is_none();
        is_anonymous.then(|| Node::new(url, self.tls.clone(), None))
    }

    /// Sends the request and parses the JSON body of a 2xx response. A 204 parses as `null`.
    pub async fn fetch<T: DeserializeOwned>(
        &self,
        request: &Request,
    ) -> Result<Response<T>, Error> {
        let mut response = self.send(request).await?;
        let headers = std::mem::take(response.headers_mut());
        let body = match response.status() {
            StatusCode::NO_CONTENT => Bytes::from_static(b"null"),
            _ => read_body(response).await?,
        };
        let mut parsed = Response::new(serde_json::from_slice(&body)?);
        *parsed.headers_mut() = headers;
        Ok(parsed)
    }

    /// Sends the requests concurrently. The first ones take the pooled connections and are written in order; the
    /// rest are written as their new connections open.
    pub async fn fetch_all<T: DeserializeOwned>(
        &self,
        requests: &[Request],
    ) -> Vec<Result<Response<T>, Error>> {
        // Connection tasks write in the order in which they are woken, so let all of them become idle first.
        tokio::task::yield_now().await;
        join_all(requests.iter().map(|request| self.fetch(request))).await
    }

    /// Sends the request and returns a 2xx response with its body unread.
    pub async fn send(&self, request: &Request) -> Result<reqwest::Response, Error> {
        let response = timeout(RESPONSE_TIMEOUT, self.build(request).send()).await??;
        let status = response.status();
        if status.is_success() {
            return Ok(response);
        }
        let retry_after = response.headers().get(header::RETRY_AFTER);
        let retry_after_s = retry_after.and_then(|value| value.to_str().ok()?.parse().ok());
        let body = read_body(response).await?;
        let (kind, detail, groups) = match serde_json::from_slice::<Problem>(&body) {
            Ok(problem) => (problem.kind, problem.detail, problem.groups),
            Err(_) => {
                let text = String::from_utf8_lossy(&body);
                let detail = format!("{status}: {:.EXCERPT_CHARS_MAX$}", text.trim());
                (String::new(), detail, None)
            }
        };
        Err(Error::Rejected(Problem {
            status: status.as_u16(),
            detail,
            kind,
            groups,
            retry_after: retry_after_s.map(Duration::from_secs),
        }))
    }

    /// Closes the pooled connections.
    pub fn disconnect(&self) {
        self.client.replace(new_client(&self.tls));
    }

    fn build(&self, request: &Request) -> reqwest::RequestBuilder {
        let url = self.url.below(&request.path);
        let mut builder = outbound::request(&self.client.borrow(), request.method.clone(), &url);
        if let Some(authorization) = &self.authorization {
            builder = builder.header(header::AUTHORIZATION, authorization);
        }
        for (name, value) in &request.headers {
            builder = builder.header(*name, value);
        }
        builder.body(request.body.clone())
    }
}

fn new_client(tls: &ClientConfig) -> reqwest::Client {
    outbound::build_client(tls.clone(), |builder| {
        builder
            .connect_timeout(CONNECT_TIMEOUT)
            .pool_max_idle_per_host(CONNECTIONS_MAX)
    })
}

async fn read_body(response: reqwest::Response) -> Result<Bytes, Error> {
    Ok(timeout(BODY_TIMEOUT, outbound::read_body(response, BODY_BYTES_MAX)).await??)
}
