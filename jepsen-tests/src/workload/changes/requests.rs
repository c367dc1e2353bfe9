//! HTTP requests of this workload, and the classification of their failures.

use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;

use super::{RETRY_PAUSE, pause};
use crate::client::access::Access;
use crate::client::api::Api;
use crate::client::http::{Http, Response};
use crate::rng::Rng;
use crate::workload::context::{Context, NodeAddress};
use crate::workload::outcome::{self, Certainty};

/// Shorter than the product's own timeout, so that retries race with the attempts that they repeat.
pub const ANSWER_WITHIN: Duration = Duration::from_secs(4);

#[derive(Debug, Clone)]
pub struct Request {
    pub method: &'static str,
    /// Path and query.
    pub target: String,
    pub key: Option<String>,
    pub body: Option<Value>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Failure {
    /// Another attempt may succeed.
    Transient { may_have_applied: bool },
    /// `problem` is the last part of the problem's type.
    Rejected {
        status: u16,
        problem: String,
        detail: String,
    },
}

/// One client's HTTP connections.
pub struct Requests {
    context: Arc<Context>,
    http: Http,
}

impl Request {
    pub fn get(target: String) -> Self {
        Self {
            method: "GET",
            target,
            key: None,
            body: None,
        }
    }

    pub fn post(target: String, body: Value) -> Self {
        Self {
            method: "POST",
            body: Some(body),
            ..Self::get(target)
        }
    }

    pub fn erase() -> Self {
        Self {
            method: "POST",
            ..Self::get("/api/cluster/erase".to_owned())
        }
    }
}

impl Failure {
    pub const LOST: Self = Self::Transient {
        may_have_applied: true,
    };

    /// Classifies an error response or an error frame.
    pub fn of(status: u16, body: &Value) -> Self {
        if matches!(status, 429 | 500 | 502..) {
            let problem = serde_json::from_value(body.clone()).ok();
            let certainty = outcome::of_answer(status, problem.as_ref());
            return Self::Transient {
                may_have_applied: certainty != Certainty::Fail,
            };
        }
        let (problem, detail) = problem_of(body);
        Self::Rejected {
            status,
            problem,
            detail,
        }
    }

    /// The status of a rejection.
    pub fn status(&self) -> Option<u16> {
        match self {
            Self::Rejected { status, .. } => Some(*status),
            Self::Transient { .. } => None,
        }
    }
}

impl Requests {
    pub fn new(context: &Arc<Context>) -> Self {
        Self::with_access(context, &context.access)
    }

    pub fn with_access(context: &Arc<Context>, access: &Access) -> Self {
        Self {
            http: Http::with_access(access.clone()),
            context: Arc::clone(context),
        }
    }

    pub async fn send(&self, node: NodeAddress, request: &Request) -> Result<Response, Failure> {
        self.send_with(node, request, &[]).await
    }

    /// Like `send`, with further headers.
    pub async fn send_with(
        &self,
        node: NodeAddress,
        request: &Request,
        headers: &[(&str, &str)],
    ) -> Result<Response, Failure> {
        let response = self.exchange_with(node, request, headers).await?;
        match response.status {
            ..300 => Ok(response),
            status => Err(Failure::of(status, &response.json().unwrap_or_default())),
        }
    }

    /// Like `send`, but returns a response of any status.
    pub async fn exchange(
        &self,
        node: NodeAddress,
        request: &Request,
    ) -> Result<Response, Failure> {
        self.exchange_with(node, request, &[]).await
    }

    async fn exchange_with(
        &self,
        node: NodeAddress,
        request: &Request,
        headers: &[(&str, &str)],
    ) -> Result<Response, Failure> {
        let api = Api::new(self.http.clone(), node.id, node.api);
        let mut headers = headers.to_vec();
        headers.extend(request.key.as_deref().map(|key| ("idempotency-key", key)));
        headers.extend(
            request
                .body
                .as_ref()
                .map(|_| ("content-type", "application/json")),
        );
        let body = request
            .body
            .as_ref()
            .map(Value::to_string)
            .unwrap_or_default();
        let sending = Box::pin(api.send(request.method, &request.target, &headers, body));
        match tokio::time::timeout(ANSWER_WITHIN, sending).await {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(error)) => Err(Failure::Transient {
                may_have_applied: outcome::of_error(&error) != Certainty::Fail,
            }),
            Err(_) => {
                self.context.shun(node.id);
                Err(Failure::LOST)
            }
        }
    }

    /// Repeats a request on random nodes until it succeeds. A rejection breaks the contract, and returns none.
    ///
    /// The caller bounds the time.
    pub async fn persist(&self, request: &Request, rng: &mut Rng) -> Option<Response> {
        loop {
            let node = self.context.pick_node(rng);
            match self.send(node, request).await {
                Ok(response) => return Some(response),
                Err(Failure::Transient { .. }) => pause(RETRY_PAUSE).await,
                Err(rejection) => {
                    self.context
                        .odd(format!("node {}: {request:?}: {rejection:?}", node.id));
                    return None;
                }
            }
        }
    }

    /// Creates a server or channel, with its name as the idempotency key, and returns its id.
    pub async fn create(&self, collection: &str, body: Value, rng: &mut Rng) -> Option<String> {
        let request = Request {
            method: "POST",
            target: collection.to_owned(),
            key: body["name"].as_str().map(str::to_owned),
            body: Some(body),
        };
        let created: Value = self.persist(&request, rng).await?.json().ok()?;
        created["id"].as_str().map(str::to_owned)
    }
}

/// Returns the last part of a problem's type, and its detail.
pub fn problem_of(body: &Value) -> (String, String) {
    let kind = body["problem"].as_str().or(body["type"].as_str());
    let problem = kind.and_then(|kind| kind.rsplit('/').next());
    let text = |field: Option<&str>| field.unwrap_or_default().to_owned();
    (text(problem), text(body["detail"].as_str()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_promise_makes_a_failure_certain() {
        let mut body = json!({"type": "/problems/gone", "title": "", "status": 503, "detail": "", "message": ""});
        assert_eq!(
            Failure::of(503, &body),
            Failure::Transient {
                may_have_applied: false
            }
        );
        assert_eq!(Failure::of(500, &body), Failure::LOST);
        assert_eq!(Failure::of(503, &Value::Null), Failure::LOST);
        assert_eq!(Failure::of(501, &body).status(), Some(501));
        assert!(
            matches!(Failure::of(410, &body), Failure::Rejected { problem, .. } if problem == "gone")
        );
        body["outcome"] = json!("unknown");
        assert_eq!(Failure::of(503, &body), Failure::LOST);
    }
}
