//! Requests to one node, over connections that are kept open. Nothing is retried here.

use std::cell::RefCell;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use http_body_util::BodyExt as _;
use http_body_util::Full;
use http_body_util::Limited;
use hyper::Method;
use hyper::Request;
use hyper::Response;
use hyper::body::Incoming;
use hyper::header;
use hyper::header::HeaderValue;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use super::error::Error;
use super::error::Problem;
use crate::config::endpoint::Endpoint;
use crate::net::outbound::ConnectError;
use crate::net::outbound::Connector;
use crate::net::outbound::Link;
use crate::net::outbound::USER_AGENT;

/// A machine that is switched off does not refuse a connection; it stays silent.
const CONNECT_MAX: Duration = Duration::from_secs(4);
/// Longer than a node waits for a leader, so that its explanation arrives.
const ANSWER_MAX: Duration = Duration::from_secs(8);
/// For a full page of history over a slow line.
const BODY_MAX: Duration = Duration::from_secs(60);
/// Holds a page of 1,000 messages of the default size limit, even if every byte is escaped.
pub const BODY_BYTES_MAX: usize = 128 << 20;
/// How much is shown of an error page that is not Accord's.
const EXCERPT_CHARS_MAX: usize = 120;

/// A request that can be sent to any node, any number of times.
pub struct Call {
    method: Method,
    /// Relative to a node's URL, without a leading slash.
    path: String,
    headers: Vec<(&'static str, String)>,
    body: Bytes,
}

impl Call {
    pub fn get(path: impl Into<String>) -> Call {
        Call {
            method: Method::GET,
            path: path.into(),
            headers: Vec::new(),
            body: Bytes::new(),
        }
    }

    pub fn post(path: impl Into<String>, key: &str, body: &impl Serialize) -> Call {
        let body = serde_json::to_vec(body).expect("texts and numbers have a JSON form");
        let call = Call {
            method: Method::POST,
            body: body.into(),
            ..Call::get(path)
        };
        call.header("content-type", "application/json")
            .header("idempotency-key", key)
    }

    pub fn header(mut self, name: &'static str, value: impl Into<String>) -> Call {
        self.headers.push((name, value.into()));
        self
    }
}

pub struct Node {
    pub url: Endpoint,
    connector: Connector,
    authorization: Option<HeaderValue>,
    /// At most as many as requests were in flight at once.
    idle: RefCell<Vec<Link>>,
}

impl Node {
    pub fn new(url: Endpoint, connector: Connector, authorization: Option<HeaderValue>) -> Node {
        Node {
            url,
            connector,
            authorization,
            idle: RefCell::default(),
        }
    }

    /// A successful answer, read whole.
    pub async fn fetch<T: DeserializeOwned>(&self, call: &Call) -> Result<Response<T>, Error> {
        self.fetch_on(self.link().await?, call).await
    }

    /// Sends the calls together, each on its own connection, and in their order.
    pub async fn fetch_all<T: DeserializeOwned>(
        &self,
        calls: &[Call],
    ) -> Vec<Result<Response<T>, Error>> {
        // A call that still had to wait for its connection would be overtaken by all the others.
        let links = join_all(calls.iter().map(|_| self.link())).await;
        // The connections' tasks write in the order in which they are woken, so none may be awake yet.
        tokio::task::yield_now().await;
        let pairs = links.into_iter().zip(calls);
        join_all(pairs.map(|(link, call)| async move { self.fetch_on(link?, call).await })).await
    }

    /// A successful answer whose body arrives for as long as the link is kept.
    pub async fn open(&self, call: &Call) -> Result<(Link, Response<Incoming>), Error> {
        self.open_on(self.link().await?, call).await
    }

    pub fn disconnect(&self) {
        self.idle.borrow_mut().clear();
    }

    async fn fetch_on<T: DeserializeOwned>(
        &self,
        link: Link,
        call: &Call,
    ) -> Result<Response<T>, Error> {
        let (link, response) = self.open_on(link, call).await?;
        let (head, body) = response.into_parts();
        let body = self.finish(link, body).await?;
        Ok(Response::from_parts(head, serde_json::from_slice(&body)?))
    }

    async fn open_on(
        &self,
        mut link: Link,
        call: &Call,
    ) -> Result<(Link, Response<Incoming>), Error> {
        let request = self.request(call)?;
        let response = timeout(ANSWER_MAX, link.sender.send_request(request)).await??;
        if response.status().is_success() {
            return Ok((link, response));
        }
        let (head, body) = response.into_parts();
        let body = self.finish(link, body).await?;
        let (kind, detail) = match serde_json::from_slice::<Problem>(&body) {
            Ok(problem) => (problem.kind, problem.detail),
            Err(_) => {
                let text = String::from_utf8_lossy(&body);
                let detail = format!("{}: {:.EXCERPT_CHARS_MAX$}", head.status, text.trim());
                (String::new(), detail)
            }
        };
        let retry_after = head.headers.get(header::RETRY_AFTER);
        let retry_after_s = retry_after.and_then(|value| value.to_str().ok()?.parse().ok());
        Err(Error::Refused(Problem {
            status: head.status.as_u16(),
            detail,
            kind,
            retry_after: retry_after_s.map(Duration::from_secs),
        }))
    }

    fn request(&self, call: &Call) -> Result<Request<Full<Bytes>>, Error> {
        let mut request = Request::builder()
            .method(&call.method)
            .uri(self.url.below(&call.path).target)
            .header(header::HOST, &self.url.authority)
            .header(header::USER_AGENT, USER_AGENT);
        if let Some(authorization) = &self.authorization {
            request = request.header(header::AUTHORIZATION, authorization);
        }
        for (name, value) in &call.headers {
            request = request.header(*name, value);
        }
        request
            .body(Full::new(call.body.clone()))
            .map_err(|error| Error::Input(error.to_string()))
    }

    async fn link(&self) -> Result<Link, Error> {
        let take_idle = || self.idle.borrow_mut().pop();
        while let Some(mut link) = take_idle() {
            if let Ok(Ok(())) = timeout(CONNECT_MAX, link.sender.ready()).await {
                return Ok(link);
            }
        }
        let reason = match timeout(CONNECT_MAX, Box::pin(self.connector.connect(&self.url))).await {
            Ok(Ok(link)) => return Ok(link),
            Ok(Err(error @ ConnectError::Tls(_))) => {
                format!("{error} (--ca-file adds a certificate authority)")
            }
            Ok(Err(error)) => error.to_string(),
            Err(_) => "no connection in time".to_owned(),
        };
        Err(Error::Unreachable(reason))
    }

    /// Reads the body, which frees the link for the next request.
    async fn finish(&self, link: Link, body: Incoming) -> Result<Bytes, Error> {
        let body = timeout(BODY_MAX, Limited::new(body, BODY_BYTES_MAX).collect()).await?;
        let body = body.map_err(|error| Error::Unavailable(error.to_string()))?;
        self.idle.borrow_mut().push(link);
        Ok(body.to_bytes())
    }
}
