//! The HTTP client of the load programs. Request bodies are JSON.
//!
//! The client pools its connections. It never retries a request that it has sent, follows no redirect and uses no
//! proxy, since each of these would distort a measurement.

use std::net::IpAddr;
use std::time::Duration;

use reqwest::Method;
use reqwest::RequestBuilder;
use reqwest::header::CONTENT_TYPE;
use reqwest::header::HeaderMap;
use reqwest::header::LINK;

use crate::tls::Trust;

/// A node closes an idle connection after 30 s. The client drops it earlier, so that no request races with the close.
const IDLE_TIMEOUT: Duration = Duration::from_secs(20);
/// The size of the pool: as many connections as can be in use at once.
pub const IDLE_CONNECTIONS_MAX: usize = 2_000;
/// The maximum size of a response body. It fits a page of 100 messages of the largest size.
const RESPONSE_BYTES_MAX: usize = 2 << 20;
/// A node responds within 5 s. The rest is a margin for slow machines.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

/// The reason why a request was not acknowledged.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// Nothing was sent.
    #[error("no connection: {0}")]
    NotConnected(String),
    /// The write may have committed.
    #[error("the connection failed: {0}")]
    Broken(String),
    /// The write may have committed.
    #[error("the request timed out")]
    Late,
    #[error("refused with {status}: {body}")]
    Refused { status: u16, body: String },
}

impl Failure {
    /// Returns the label under which the failure is counted.
    pub fn label(&self) -> String {
        match self {
            Self::NotConnected(_) => "no connection".to_owned(),
            Self::Broken(_) => "broken connection".to_owned(),
            Self::Late => "late".to_owned(),
            Self::Refused { status, .. } => status.to_string(),
        }
    }

    /// Returns whether a retry, perhaps on another node, may succeed.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::NotConnected(_) | Self::Broken(_) | Self::Late => true,
            Self::Refused { status, .. } => matches!(status, 429 | 503),
        }
    }
}

impl From<reqwest::Error> for Failure {
    fn from(error: reqwest::Error) -> Self {
        let mut cause: &dyn std::error::Error = &error;
        while let Some(source) = cause.source() {
            cause = source;
        }
        match error.is_connect() || error.is_builder() {
            true => Self::NotConnected(cause.to_string()),
            false => Self::Broken(cause.to_string()),
        }
    }
}

/// A request with any method.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    pub method: Method,
    pub target: String,
    pub body: Option<String>,
    /// The `Idempotency-Key`.
    pub key: Option<String>,
}

impl Request {
    pub fn new(method: Method, target: String, body: Option<serde_json::Value>) -> Self {
        Self {
            method,
            target,
            body: body.map(|body| body.to_string()),
            key: None,
        }
    }

    pub fn get(target: String) -> Self {
        Self::new(Method::GET, target, None)
    }
}

/// A 2xx response.
#[derive(Debug, Clone, Default)]
pub struct Response {
    pub headers: HeaderMap,
    pub body: Vec<u8>,
}

impl Response {
    pub fn header(&self, name: impl reqwest::header::AsHeaderName) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }
}

/// A client of one node, shared by all tasks that post to it.
#[derive(Debug)]
pub struct Client {
    node: u64,
    /// `SCHEME://HOST:PORT`
    origin: String,
    http: reqwest::Client,
}

impl Client {
    /// Creates a client for `HOST:PORT`. It uses TLS if `trust` is given.
    pub fn new(node: u64, address: impl std::fmt::Display, trust: Option<&Trust>) -> Self {
        Self::from_source(None, node, address, trust)
    }

    /// Creates a client whose connections come from the local address `source`.
    pub fn from_source(
        source: Option<IpAddr>,
        node: u64,
        address: impl std::fmt::Display,
        trust: Option<&Trust>,
    ) -> Self {
        let (scheme, tls) = match trust {
            Some(trust) => ("https", trust.config()),
            // Without a configuration, reqwest would load the system's roots.
            None => ("http", Trust::empty().config()),
        };
        let http = reqwest::Client::builder()
            .tls_backend_preconfigured(tls)
            .redirect(reqwest::redirect::Policy::none())
            .retry(reqwest::retry::never())
            .no_proxy()
            .local_address(source)
            .pool_idle_timeout(IDLE_TIMEOUT)
            .pool_max_idle_per_host(IDLE_CONNECTIONS_MAX)
            .build()
            .expect("reqwest uses the same version of rustls");
        Self {
            node,
            origin: format!("{scheme}://{address}"),
            http,
        }
    }

    pub fn node(&self) -> u64 {
        self.node
    }

    /// Returns the body of a 2xx response.
    pub async fn post(
        &self,
        target: &str,
        body: &str,
        key: Option<&str>,
        timeout: Duration,
    ) -> Result<Vec<u8>, Failure> {
        let mut request = self.http.post(format!("{}{target}", self.origin));
        if let Some(key) = key {
            request = request.header("idempotency-key", key);
        }
        let request = request.header(CONTENT_TYPE, "application/json");
        Ok(send(request.body(body.to_owned()), timeout).await?.body)
    }

    /// Returns the body of a 2xx response.
    pub async fn patch(
        &self,
        target: &str,
        body: &str,
        timeout: Duration,
    ) -> Result<Vec<u8>, Failure> {
        let request = self.http.patch(format!("{}{target}", self.origin));
        let request = request.header(CONTENT_TYPE, "application/json");
        Ok(send(request.body(body.to_owned()), timeout).await?.body)
    }

    /// Returns the body of a 2xx response.
    pub async fn get(&self, target: &str, timeout: Duration) -> Result<Vec<u8>, Failure> {
        Ok(self.page(target, timeout).await?.0)
    }

    pub async fn page(&self, target: &str, timeout: Duration) -> Result<Page, Failure> {
        let response = send(self.http.get(format!("{}{target}", self.origin)), timeout).await?;
        let link = response.header(LINK).and_then(|link| {
            let (target, _) = link.strip_prefix('<')?.split_once('>')?;
            Some(target.to_owned())
        });
        Ok((response.body, link))
    }

    /// Sends a request, with a bearer token if one is given.
    pub async fn request(
        &self,
        request: &Request,
        token: Option<&str>,
    ) -> Result<Response, Failure> {
        let url = format!("{}{}", self.origin, request.target);
        let mut builder = self.http.request(request.method.clone(), url);
        if let Some(token) = token {
            builder = builder.bearer_auth(token);
        }
        if let Some(key) = &request.key {
            builder = builder.header("idempotency-key", key);
        }
        if let Some(body) = &request.body {
            builder = builder
                .header(CONTENT_TYPE, "application/json")
                .body(body.clone());
        }
        send(builder, REQUEST_TIMEOUT).await
    }
}

/// The body of a 2xx response, and the target of its `Link` header.
type Page = (Vec<u8>, Option<String>);

async fn send(request: RequestBuilder, timeout: Duration) -> Result<Response, Failure> {
    let exchange = Box::pin(async {
        let mut response = request.send().await?;
        let headers = std::mem::take(response.headers_mut());
        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await? {
            body.extend_from_slice(&chunk);
            if body.len() > RESPONSE_BYTES_MAX {
                return Err(Failure::Broken("the response is too large".to_owned()));
            }
        }
        match response.status().as_u16() {
            200..=299 => Ok(Response { headers, body }),
            status => Err(Failure::Refused {
                status,
                body: String::from_utf8_lossy(&body).into_owned(),
            }),
        }
    });
    tokio::time::timeout(timeout, exchange)
        .await
        .unwrap_or(Err(Failure::Late))
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    /// Sends each connection its list of responses, one per request, and then closes it. The task returns the
    /// requests.
    async fn scripted(
        connections: Vec<Vec<&'static str>>,
    ) -> (Client, tokio::task::JoinHandle<Vec<String>>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = Client::new(1, listener.local_addr().unwrap(), None);
        let server = tokio::spawn(async move {
            let mut asked = Vec::new();
            for answers in connections {
                let (mut stream, _) = listener.accept().await.unwrap();
                for answer in answers {
                    let mut request = vec![0; 4_096];
                    let read = stream.read(&mut request).await.unwrap();
                    asked.push(String::from_utf8_lossy(&request[..read]).into_owned());
                    // In two pieces, as a network may deliver it.
                    let (one, two) = answer.split_at(answer.len() / 2);
                    stream.write_all(one.as_bytes()).await.unwrap();
                    stream.flush().await.unwrap();
                    tokio::task::yield_now().await;
                    stream.write_all(two.as_bytes()).await.unwrap();
                }
            }
            asked
        });
        (client, server)
    }

    const CREATED: &str = "HTTP/1.1 201 Created\r\ncontent-length: 2\r\n\r\n{}";

    async fn post(client: &Client) -> Result<Vec<u8>, Failure> {
        client
            .post("/x", "{\"a\":1}", Some("k"), REQUEST_TIMEOUT)
            .await
    }

    #[tokio::test]
    async fn a_connection_serves_many_requests() {
        let (client, server) = scripted(vec![vec![CREATED, CREATED]]).await;
        assert_eq!(post(&client).await.unwrap(), b"{}");
        post(&client).await.unwrap();
        let asked = server.await.unwrap();
        assert!(asked[0].starts_with("POST /x HTTP/1.1\r\n"), "{}", asked[0]);
        assert!(asked[0].contains("content-length: 7\r\n"));
        assert!(asked[0].contains("idempotency-key: k\r\n"));
        assert!(asked[0].ends_with("\r\n\r\n{\"a\":1}"));
        assert_eq!(asked.len(), 2);
    }

    #[tokio::test]
    async fn a_closing_connection_is_not_used_again() {
        let closing = "HTTP/1.1 503 Service Unavailable\r\nConnection: close\r\n\
                       Content-Length: 4\r\n\r\nbusy";
        let (client, _server) = scripted(vec![vec![closing], vec![CREATED]]).await;
        let refused = post(&client).await.unwrap_err();
        assert!(refused.is_retryable());
        assert_eq!(refused.label(), "503");
        post(&client).await.unwrap();
    }

    #[tokio::test]
    async fn an_end_without_an_answer_differs_from_no_connection() {
        let (client, server) =
            scripted(vec![vec!["HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n"]]).await;
        assert_eq!(
            post(&client).await.unwrap_err().label(),
            "broken connection"
        );
        server.await.unwrap();
        assert_eq!(post(&client).await.unwrap_err().label(), "no connection");
    }

    #[tokio::test]
    async fn a_redirect_is_a_failure() {
        let moved = "HTTP/1.1 307 Moved\r\nLocation: /y\r\nContent-Length: 0\r\n\r\n";
        let (client, _server) = scripted(vec![vec![moved, CREATED]]).await;
        assert_eq!(post(&client).await.unwrap_err().label(), "307");
    }
}
