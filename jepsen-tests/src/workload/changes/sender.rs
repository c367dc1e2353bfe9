//! Sends one user's writes, and retries them on other nodes and transports until each has a result.

use std::collections::VecDeque;
use std::sync::Arc;

use serde_json::{Value, json};

use super::link::{self, Link, violation};
use super::requests::{ANSWER_WITHIN, Failure, Request, Requests};
use super::{RETRY_PAUSE, Target, pause};
use crate::client::api::percent_encode;
use crate::history::Nanos;
use crate::history::changes::{Ack, Event, Op, Outcome, Pos, Transport, Write};
use crate::rng::Rng;
use crate::workload::context::{Context, NodeAddress};

const TRANSPORTS: [Transport; 3] = [
    Transport::Rest,
    Transport::RichSocket,
    Transport::MultiplexedSocket,
];
/// A healthy connection is replaced after one write in this many.
const SWITCH_EVERY: u64 = 6;
/// One append in this many is sent twice, with different keys, so that only its index identifies it.
const DOUBLE_EVERY: u64 = 5;
/// The acknowledged writes that are kept for [`Sender::repeat`].
const REPEATABLE_MAX: usize = 12;
/// A text that no write stores, and the feature level from which a node compares every repeat.
const OTHER_TEXT: &str = "never stored";
const COMPARING_LEVEL: u64 = 11;

pub struct Sender {
    context: Arc<Context>,
    pub target: Arc<Target>,
    user: String,
    rng: Rng,
    requests: Requests,
    /// None while it uses REST.
    link: Option<Link>,
    keys: u64,
    repeatable: VecDeque<(Op, String)>,
}

/// A write that has no result yet.
struct Pending {
    op: Op,
    key: String,
    /// Its place in the history. A deliberate repetition has none, because it must change nothing.
    record: Option<usize>,
    invoked: Nanos,
    /// The time of the last attempt.
    sent: Nanos,
    may_have_applied: bool,
}

/// The `seq` and position in an acknowledgement.
type Answer = Result<(u64, Pos), Failure>;

impl Sender {
    pub fn new(context: &Arc<Context>, target: Arc<Target>, user: &str, rng: Rng) -> Self {
        Self {
            context: Arc::clone(context),
            target,
            user: user.to_owned(),
            rng,
            requests: Requests::new(context),
            link: None,
            keys: 0,
            repeatable: VecDeque::new(),
        }
    }

    /// Sends writes in order, pipelined on a socket. Returns the last acknowledgement if all succeeded.
    ///
    /// The caller bounds the time.
    pub async fn send(&mut self, ops: Vec<Op>) -> Option<Ack> {
        let mut queue = VecDeque::new();
        for op in ops {
            let is_doubled = matches!(op, Op::Append { .. }) && self.rng.below(DOUBLE_EVERY) == 0;
            let double = is_doubled.then(|| op.clone());
            let mut pending = self.pending(op);
            let entry = self
                .target
                .entry(Event::Write(self.write(&pending, Outcome::Info)));
            pending.record = Some(self.context.recorder.change(entry));
            queue.push_back(pending);
            queue.extend(double.map(|op| self.pending(op)));
        }
        self.drain(queue).await
    }

    /// Sends an acknowledged write again with its key, as a delayed retry would arrive.
    pub async fn repeat(&mut self) {
        if !self.repeatable.is_empty() {
            let (op, key) = self.rng.pick(self.repeatable.make_contiguous()).clone();
            let pending = Pending {
                key,
                ..self.pending(op)
            };
            self.drain(VecDeque::from([pending])).await;
        }
    }

    /// Sends another text with the key or index of an acknowledged write. No node may confirm it.
    pub async fn repeat_with_other_text(&mut self) {
        if self.repeatable.is_empty() {
            return;
        }
        let (mut op, key) = self.rng.pick(self.repeatable.make_contiguous()).clone();
        let (Op::Post { text, .. }
        | Op::Append { text, .. }
        | Op::Edit {
            text: Some(text), ..
        }) = &mut op
        else {
            return;
        };
        OTHER_TEXT.clone_into(text);
        let node = self.context.pick_node(&mut self.rng);
        let status = self
            .accepted(node, &Request::get("/api/cluster".to_owned()))
            .await;
        if status.and_then(|it| it["feature_level"].as_u64()) < Some(COMPARING_LEVEL) {
            return;
        }
        let pending = Pending {
            key,
            ..self.pending(op)
        };
        let repeat = request(&self.target, &self.user, &pending);
        if let Some(body) = self.accepted(node, &repeat).await
            && (body["message"] == OTHER_TEXT
                || body["edited_at"].is_null() && body["deleted"].is_null())
        {
            self.context.odd(format!(
                "node {} confirmed {:?} with {body}",
                node.id, pending.op
            ));
        }
    }

    /// Returns the body of the response, if the request succeeded.
    async fn accepted(&self, node: NodeAddress, request: &Request) -> Option<Value> {
        self.requests.send(node, request).await.ok()?.json().ok()
    }

    /// Returns whether an acknowledged edit has replaced the text of the message that `op` changes.
    fn has_replaced_text(&self, op: &Op) -> bool {
        let mut recent = self.repeatable.iter();
        recent.any(|(it, _)| {
            matches!(it, Op::Edit { text: Some(_), .. }) && it.target() == op.target()
        })
    }

    async fn drain(&mut self, mut queue: VecDeque<Pending>) -> Option<Ack> {
        let mut last = None;
        while !queue.is_empty() {
            let (node, via, answers) = self.attempt(queue.make_contiguous()).await;
            let mut failure = None;
            // Only a prefix is taken. Whatever follows a failure is sent again.
            for answer in answers {
                match answer {
                    Ok((seq, pos)) => {
                        let pending = queue.pop_front().expect("each answer belongs to a write");
                        let ack = Ack {
                            node: node.id,
                            via,
                            sent: pending.sent,
                            received: self.context.clock.now(),
                            seq,
                            pos,
                        };
                        self.acknowledge(pending, ack);
                        last = Some(ack);
                    }
                    Err(first) => {
                        failure = Some(first);
                        break;
                    }
                }
            }
            match failure {
                Some(rejection @ Failure::Rejected { .. }) => {
                    self.link = None;
                    self.reject(queue, node, &rejection);
                    return None;
                }
                None => {}
                Some(Failure::Transient { .. }) => {
                    self.link = None;
                    pause(RETRY_PAUSE).await;
                }
            }
        }
        if self.rng.below(SWITCH_EVERY) == 0 {
            self.link = None;
        }
        last
    }

    /// Sends the first write over REST, or all of them on a socket. Returns the answers in the order of the writes.
    async fn attempt(&mut self, queue: &mut [Pending]) -> (NodeAddress, Transport, Vec<Answer>) {
        let node = self.context.pick_node(&mut self.rng);
        let via = *self.rng.pick(&TRANSPORTS);
        let needs_rest =
            matches!(queue[0].op, Op::Stop { .. }) || !self.context.changes.is_enabled();
        if needs_rest || (self.link.is_none() && via == Transport::Rest) {
            queue[0].sent = self.context.clock.now();
            let answer = self.send_rest(node, &queue[0]).await;
            queue[0].note(&answer);
            return (node, Transport::Rest, vec![answer]);
        }
        let mut link = match self.link.take() {
            Some(link) => link,
            None => {
                match Link::open(&self.context, &self.target, (node, via), &self.user, None).await {
                    Ok(link) => link,
                    Err(failure) => return (node, via, vec![Err(failure)]),
                }
            }
        };
        let answers = self.send_frames(&mut link, queue).await;
        let link = self.link.insert(link);
        (link.node, link.via, answers)
    }

    async fn send_rest(&self, node: NodeAddress, pending: &Pending) -> Answer {
        let response = self
            .requests
            .send(node, &request(&self.target, &self.user, pending))
            .await?;
        let answer = match pending.op.target() {
            Some(seq) => response
                .header("accord-pos")
                .and_then(|pos| Some((seq, pos.parse().ok()?))),
            None => posted(&response.json().unwrap_or_default()),
        };
        answer.ok_or_else(|| violation(format!("a response without a position: {response:?}")))
    }

    async fn send_frames(&self, link: &mut Link, queue: &mut [Pending]) -> Vec<Answer> {
        let mut answers: Vec<Option<Answer>> = vec![None; queue.len()];
        let exchange = async {
            for pending in queue.iter_mut() {
                pending.sent = self.context.clock.now();
                let mut frame = frame(pending);
                if link.via == Transport::MultiplexedSocket {
                    frame["channel"] = json!(self.target.channel.channel);
                }
                link.send(&frame).await?;
            }
            while answers.contains(&None) {
                let frame = link.next().await?;
                if let Some(place) = queue
                    .iter()
                    .position(|pending| frame["nonce"] == pending.key)
                {
                    answers[place] = Some(answer(&queue[place].op, &frame));
                }
            }
            Ok(())
        };
        let end = match tokio::time::timeout(ANSWER_WITHIN, Box::pin(exchange)).await {
            Ok(Err(Failure::Rejected {
                status: 0, detail, ..
            })) => violation(detail),
            // The end of a subscription says nothing about the writes in flight.
            Ok(_) => Failure::LOST,
            Err(_) => {
                self.context.shun(link.node.id);
                Failure::LOST
            }
        };
        let answers: Vec<Answer> = answers
            .into_iter()
            .map(|answer| answer.unwrap_or_else(|| Err(end.clone())))
            .collect();
        for (pending, answer) in queue.iter_mut().zip(&answers) {
            pending.note(answer);
        }
        answers
    }

    fn acknowledge(&mut self, pending: Pending, ack: Ack) {
        self.finish(&pending, Outcome::Ok(ack));
        if pending.record.is_some() {
            self.repeatable.push_front((pending.op, pending.key));
            self.repeatable.truncate(REPEATABLE_MAX);
        }
    }

    /// Ends the first write, which was rejected, and those behind it.
    fn reject(&self, queue: VecDeque<Pending>, node: NodeAddress, rejection: &Failure) {
        let first = &queue[0];
        let is_expected = matches!(rejection, Failure::Rejected { status, problem, .. } if match problem.as_str() {
            // The message of another user may have been deleted.
            "message-deleted" => first.record.is_none() || matches!(first.op, Op::React { .. } | Op::Post { .. }),
            "not-streaming" => first.record.is_none(),
            "index-reused" => first.record.is_none() && self.has_replaced_text(&first.op),
            // Nothing is left to compare with if the message was changed and then trimmed.
            "key-reused" => first.record.is_none() && matches!(first.op, Op::Post { .. }) && self.target.has_retention(),
            _ => self.target.explains(*status),
        });
        let is_not_streaming =
            matches!(rejection, Failure::Rejected { problem, .. } if problem == "not-streaming");
        if let Op::Append { seq, .. } = first.op
            && is_not_streaming
            && !is_expected
        {
            // The checker decides whether a clock fault explains it.
            let at = self.context.clock.now();
            let entry = self.target.entry(Event::AppendRejected { seq, at });
            self.context.recorder.change(entry);
        } else if !is_expected {
            self.context.odd(format!(
                "node {}: {:?} by {}: {rejection:?}",
                node.id, first.op, self.user
            ));
        }
        // An append may also have taken effect through its double. A node may have repeated a write
        // after a failover, and found its message trimmed.
        let may_have_applied =
            rejection.status() == Some(410) || queue.iter().any(|pending| pending.may_have_applied);
        for pending in &queue {
            self.finish(
                pending,
                if may_have_applied {
                    Outcome::Info
                } else {
                    Outcome::Fail
                },
            );
        }
    }

    fn finish(&self, pending: &Pending, outcome: Outcome) {
        if let Some(place) = pending.record {
            self.context
                .recorder
                .amend_change(place, Event::Write(self.write(pending, outcome)));
        }
    }

    fn pending(&mut self, op: Op) -> Pending {
        self.keys += 1;
        Pending {
            op,
            key: format!("{}-{}", self.user, self.keys),
            record: None,
            invoked: self.context.clock.now(),
            sent: 0,
            may_have_applied: false,
        }
    }

    fn write(&self, pending: &Pending, outcome: Outcome) -> Write {
        Write {
            user: self.user.clone(),
            op: pending.op.clone(),
            invoked: pending.invoked,
            outcome,
        }
    }
}

impl Pending {
    fn note(&mut self, answer: &Answer) {
        self.may_have_applied |= matches!(
            answer,
            Ok(_)
                | Err(Failure::Transient {
                    may_have_applied: true
                })
        );
    }
}

/// The fields that the request and the frame of a write share.
fn fields(op: &Op) -> Value {
    let mut fields = json!({});
    match op {
        Op::Post {
            text,
            data,
            thread,
            streaming,
        } => {
            fields["message"] = json!(text);
            if let Some(data) = data {
                fields["data"] = data.clone();
            }
            if let Some(thread) = thread {
                fields["thread"] = json!(thread);
            }
            if *streaming {
                fields["streaming"] = json!(true);
            }
        }
        Op::Edit {
            text,
            data,
            keeps_data,
            ..
        } => {
            if let Some(text) = text {
                fields["message"] = json!(text);
            }
            if !keeps_data {
                fields["data"] = json!(data);
            }
        }
        Op::React { key, on, .. } => fields = json!({"key": key, "on": on}),
        Op::Append {
            index, text, end, ..
        } => fields = json!({"index": index, "text": text, "end": end}),
        Op::Delete { .. } | Op::Stop { .. } => {}
    }
    fields
}

fn frame(pending: &Pending) -> Value {
    let mut frame = fields(&pending.op);
    frame["nonce"] = json!(pending.key);
    frame["type"] = json!("send");
    if let Some(seq) = pending.op.target() {
        frame["type"] = json!(pending.op.name());
        frame["seq"] = json!(seq);
    }
    frame
}

fn request(target: &Target, user: &str, pending: &Pending) -> Request {
    let mut body = fields(&pending.op);
    let (method, path, has_body) = match &pending.op {
        Op::Post { .. } => {
            body["username"] = json!(user);
            ("POST", String::new(), true)
        }
        Op::Edit { seq, .. } => ("PATCH", format!("/{seq}"), true),
        Op::Delete { seq } => ("DELETE", format!("/{seq}"), false),
        Op::React { seq, key, on } => {
            let method = if *on { "PUT" } else { "DELETE" };
            (
                method,
                format!("/{seq}/reactions/{}", percent_encode(key)),
                false,
            )
        }
        Op::Append { seq, .. } => ("POST", format!("/{seq}/append"), true),
        Op::Stop { seq } => ("POST", format!("/{seq}/stop"), false),
    };
    Request {
        method,
        target: format!("{}{path}?username={user}", target.channel.messages()),
        key: Some(pending.key.clone()),
        body: has_body.then_some(body),
    }
}

fn answer(op: &Op, frame: &Value) -> Answer {
    if frame["type"] == "error" {
        return Err(link::failure(frame));
    }
    let answer = match op.target() {
        Some(seq) => frame["pos"]
            .as_str()
            .filter(|_| frame["seq"] == seq)
            .and_then(|pos| Some((seq, pos.parse().ok()?))),
        None => posted(frame),
    };
    answer.ok_or_else(|| violation(format!("the acknowledgement is {frame}")))
}

fn posted(message: &Value) -> Option<(u64, Pos)> {
    message["seq"]
        .as_u64()
        .map(|seq| (seq, Pos::of_message(seq)))
}
