//! One user's transactions and reads. Every attempt enters the history.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use serde::Deserialize;
use serde_json::{Value, json};

use super::Target;
use crate::history::changes::Transport;
use crate::history::state::{
    Ack, Attempt, Body, Event, Outcome, RECEIPTS, Read, State, Transaction, Versions,
};
use crate::rng::Rng;
use crate::workload::changes::link::{self, Link, violation};
use crate::workload::changes::requests::{ANSWER_WITHIN, Failure, Request, Requests, problem_of};
use crate::workload::changes::{RETRY_PAUSE, pause};
use crate::workload::context::{Context, NodeAddress};

const TRANSPORTS: [Transport; 3] = [
    Transport::Rest,
    Transport::RichSocket,
    Transport::MultiplexedSocket,
];
/// A healthy socket is closed after one attempt in this many.
const SWITCH_EVERY: u64 = 4;
/// The finished transactions that are kept for [`Session::repeat`].
const REPEATABLE_MAX: usize = 12;

pub struct Session {
    pub(super) context: Arc<Context>,
    pub(super) target: Arc<Target>,
    pub(super) user: String,
    rng: Rng,
    requests: Requests,
    link: Option<Link>,
    /// The number of this user's current [receipt](RECEIPTS).
    receipt: u64,
    repeatable: VecDeque<Transaction>,
}

impl Session {
    pub fn new(context: &Arc<Context>, target: &Arc<Target>, user: &str, rng: Rng) -> Self {
        Self {
            context: Arc::clone(context),
            target: Arc::clone(target),
            user: user.to_owned(),
            rng,
            requests: Requests::new(context),
            link: None,
            receipt: 0,
            repeatable: VecDeque::new(),
        }
    }

    /// Retries on random nodes and transports until there is a result. The caller bounds the time.
    pub async fn transact_with_key(&mut self, body: Body) -> Outcome {
        let transaction = self.begin(body, true);
        let outcome = self.persist(&transaction).await;
        self.repeatable.push_front(transaction);
        self.repeatable.truncate(REPEATABLE_MAX);
        outcome
    }

    /// Makes one attempt.
    pub async fn transact_without_key(&mut self, body: Body) -> Outcome {
        let transaction = self.begin(body, false);
        let outcome = self.attempt(&transaction).await.unwrap_or(Outcome::Info);
        self.receipt += u64::from(outcome == Outcome::Info);
        outcome
    }

    /// Sends a finished transaction again with its key, as a delayed retry would arrive.
    pub async fn repeat(&mut self) {
        if !self.repeatable.is_empty() {
            let transaction = self.rng.pick(self.repeatable.make_contiguous()).clone();
            self.persist(&transaction).await;
        }
    }

    /// Reads the keys with a prefix, and records the result.
    pub async fn read(&self, node: NodeAddress, prefix: &str) -> Option<State> {
        let read = self.fetch(node, prefix).await?;
        let state = read.state.clone();
        self.target.record(&self.context, Event::Read(read));
        Some(state)
    }

    /// Like `read`, but leaves the recording to the caller.
    pub async fn fetch(&self, node: NodeAddress, prefix: &str) -> Option<Read> {
        let path = self.target.channel.path();
        let request = Request::get(match prefix {
            "" => format!("{path}/state"),
            prefix => format!("{path}/state?prefix={prefix}"),
        });
        let invoked = self.context.clock.now();
        let response = self.requests.send(node, &request).await;
        let returned = self.context.clock.now();
        let state = response.and_then(|response| match response.json::<State>() {
            Ok(state) if response.header("accord-pos") == Some(&state.pos.to_string()) => Ok(state),
            _ => Err(violation(format!("the response is {response:?}"))),
        });
        if let Err(failure @ Failure::Rejected { .. }) = &state {
            let what = format!("node {}: {}: {failure:?}", node.id, request.target);
            self.context.odd(what);
        }
        Some(Read {
            node: node.id,
            invoked,
            returned,
            prefix: prefix.to_owned(),
            state: state.ok()?,
        })
    }

    fn begin(&self, mut body: Body, has_key: bool) -> Transaction {
        let id = self.target.next_id.fetch_add(1, Ordering::Relaxed);
        if !has_key && body.is_write() {
            let receipt = format!("{RECEIPTS}{}/{}", self.user, self.receipt);
            body.set.insert(receipt, json!(id));
        }
        let transaction = Transaction {
            id,
            has_key,
            invoked: self.context.clock.now(),
            body,
        };
        let event = Event::Transaction(transaction.clone());
        self.target.record(&self.context, event);
        transaction
    }

    async fn persist(&mut self, transaction: &Transaction) -> Outcome {
        loop {
            match self.attempt(transaction).await {
                Some(outcome) if outcome.is_result() => return outcome,
                Some(_) => pause(RETRY_PAUSE).await,
                None => return Outcome::Info,
            }
        }
    }

    /// Returns none after a response that violates the API contract.
    async fn attempt(&mut self, transaction: &Transaction) -> Option<Outcome> {
        let route = (
            self.context.pick_node(&mut self.rng),
            *self.rng.pick(&TRANSPORTS),
        );
        let (node, via) = self.link.as_ref().map_or(route, |it| (it.node, it.via));
        let answer = match via {
            Transport::Rest => self.send_rest(node, transaction).await,
            _ => Box::pin(self.send_frame((node, via), transaction)).await,
        };
        if answer.is_err() || self.rng.below(SWITCH_EVERY) == 0 {
            self.link = None;
        }
        let outcome = match answer {
            Ok(outcome) => outcome,
            Err(Failure::LOST) => Outcome::Info,
            Err(Failure::Transient { .. }) => Outcome::Fail,
            Err(rejection) => {
                let what = format!("node {}: {via:?}: {transaction:?}: {rejection:?}", node.id);
                self.context.odd(what);
                return None;
            }
        };
        let attempt = Attempt {
            id: transaction.id,
            node: node.id,
            via,
            returned: self.context.clock.now(),
            outcome: outcome.clone(),
        };
        self.target.record(&self.context, Event::Attempt(attempt));
        Some(outcome)
    }

    async fn send_rest(
        &self,
        node: NodeAddress,
        transaction: &Transaction,
    ) -> Result<Outcome, Failure> {
        let path = self.target.channel.path();
        let request = Request {
            method: "POST",
            target: format!("{path}/state?username={}", self.user),
            key: key(transaction),
            body: Some(json!(transaction.body)),
        };
        let response = self.requests.exchange(node, &request).await?;
        outcome(response.status, &response.json().unwrap_or_default())
    }

    async fn send_frame(
        &mut self,
        route: (NodeAddress, Transport),
        transaction: &Transaction,
    ) -> Result<Outcome, Failure> {
        let (context, channel) = (&self.context, &self.target.channel);
        let link = match &mut self.link {
            Some(link) => link,
            none => {
                let opening =
                    Link::open_as(context, &context.access, channel, route, &self.user, None);
                none.insert(opening.await.map_err(|failure| match failure {
                    Failure::Transient { .. } => Failure::Transient {
                        may_have_applied: false,
                    },
                    rejection => rejection,
                })?)
            }
        };
        let mut frame = json!(transaction.body);
        frame["type"] = json!("transact");
        if let Some(key) = key(transaction) {
            frame["nonce"] = json!(key);
        }
        if link.via == Transport::MultiplexedSocket {
            frame["channel"] = json!(channel.channel);
        }
        let exchange = exchange(link, &frame, self.target.kind.has_retention());
        let answer = tokio::time::timeout(ANSWER_WITHIN, exchange).await;
        answer.unwrap_or_else(|_| {
            context.shun(route.0.id);
            Err(Failure::LOST)
        })
    }
}

fn key(transaction: &Transaction) -> Option<String> {
    let key = format!("transaction-{}", transaction.id);
    transaction.has_key.then_some(key)
}

/// Sends a frame, and waits for its response. No other write is in flight on the socket.
async fn exchange(link: &mut Link, sent: &Value, has_retention: bool) -> Result<Outcome, Failure> {
    // The end of a socket or subscription says nothing about the write in flight. Retention ends the
    // subscriptions of a node that has fallen far behind.
    let as_unknown = |failure| match failure {
        Failure::Transient { .. } => Failure::LOST,
        Failure::Rejected { status: 410, .. } if has_retention => Failure::LOST,
        rejection => rejection,
    };
    link.send(sent).await?;
    loop {
        let frame = link.next_raw().await.map_err(as_unknown)?;
        let is_response = frame["nonce"] == sent["nonce"];
        let status = u16::deserialize(&frame["status"]).unwrap_or_default();
        return match frame["type"].as_str() {
            Some("ack") if is_response => outcome(200, &frame),
            // An error without a nonce may concern the whole socket.
            Some("error") if is_response && frame["nonce"].is_null() => {
                outcome(status, &frame).map_err(as_unknown)
            }
            Some("error") if is_response => outcome(status, &frame),
            Some("error" | "left") => Err(as_unknown(link::failure(&frame))),
            Some("ack") => Err(violation(format!("the acknowledgement is {frame}"))),
            _ => continue,
        };
    }
}

fn outcome(status: u16, body: &Value) -> Result<Outcome, Failure> {
    let parsed = match (status, problem_of(body).0.as_str()) {
        (200, _) => Ack::deserialize(body).map(Outcome::Committed),
        (412, "version-mismatch") => {
            Versions::deserialize(&body["versions"]).map(Outcome::Mismatch)
        }
        (409, "not-an-integer") => Ok(Outcome::NotAnInteger),
        _ => return Err(Failure::of(status, body)),
    };
    parsed.map_err(|error| violation(format!("{error} in {body}")))
}
