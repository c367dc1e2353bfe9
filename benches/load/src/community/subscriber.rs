//! The application's backend, which follows the whole cluster through a durable subscription.

use std::convert::Infallible;
use std::sync::atomic::{AtomicU64, Ordering};

use accord_jepsen::history::subscriptions::Lag;
use futures_util::future::try_join_all;
use reqwest::Method;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Value, json};

use super::Error;
use super::populate::insist;
use super::site::Line;
use crate::http::{Request, Response};

const PATH: &str = "/api/subscriptions/community";
/// Below the timeout of a request.
const WAIT_MS: u64 = 10_000;

/// Has one worker on each node. A worker pulls again as soon as it has acknowledged its batches.
pub struct Subscriber<'a> {
    lines: &'a [Line],
    events: AtomicU64,
}

#[derive(Deserialize)]
struct Pulled {
    batches: Vec<Batch>,
}

#[derive(Deserialize)]
struct Batch {
    receipt: String,
    events: Vec<IgnoredAny>,
}

impl<'a> Subscriber<'a> {
    /// Subscribes to all events, including those of direct conversations.
    pub async fn subscribe(lines: &'a [Line]) -> Result<Self, Error> {
        let request = Request::new(Method::PUT, PATH.to_owned(), Some(json!({"direct": true})));
        insist(&lines[0], request).await?;
        Ok(Self {
            lines,
            events: AtomicU64::new(0),
        })
    }

    /// Runs the workers until a request fails.
    pub async fn work(&self) -> Result<Vec<Infallible>, Error> {
        try_join_all(self.lines.iter().map(|line| self.work_on(line))).await
    }

    /// Returns the number of events that were acknowledged since the last call.
    pub fn take_events(&self) -> u64 {
        self.events.swap(0, Ordering::Relaxed)
    }

    pub async fn lag(&self) -> Result<Lag, Error> {
        let response = send(&self.lines[0], Method::GET, "", None).await?;
        Ok(serde_json::from_slice(&response.body)?)
    }

    pub async fn unsubscribe(self) -> Result<(), Error> {
        send(&self.lines[0], Method::DELETE, "", None)
            .await
            .map(drop)
    }

    async fn work_on(&self, line: &Line) -> Result<Infallible, Error> {
        loop {
            let pulled = send(
                line,
                Method::POST,
                "/pull",
                Some(json!({"wait_ms": WAIT_MS})),
            )
            .await?;
            let Pulled { batches } = serde_json::from_slice(&pulled.body)?;
            if batches.is_empty() {
                continue;
            }
            let receipts: Vec<_> = batches.iter().map(|it| &it.receipt).collect();
            send(
                line,
                Method::POST,
                "/ack",
                Some(json!({"receipts": receipts})),
            )
            .await?;
            let events: usize = batches.iter().map(|it| it.events.len()).sum();
            self.events.fetch_add(events as u64, Ordering::Relaxed);
        }
    }
}

async fn send(
    line: &Line,
    method: Method,
    suffix: &str,
    body: Option<Value>,
) -> Result<Response, Error> {
    let request = Request::new(method, format!("{PATH}{suffix}"), body);
    let sent = line.request(&request).await;
    Ok(sent.map_err(|failure| format!("{}: {failure}", request.target))?)
}
