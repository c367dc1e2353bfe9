//! The requests of one user or of the manager. Each is one attempt on one node, and enters the history.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::MANAGER;
use crate::client::access::Access;
use crate::client::wire::{Channel, ChannelRef, Message};
use crate::history::Nanos;
use crate::history::members::{Action, Entry, Item, Items, Outcome, Refusal};
use crate::workload::changes::lock;
use crate::workload::changes::requests::{Failure, Request, Requests, problem_of};
use crate::workload::context::{Context, NodeAddress};

/// A page of the newest messages is this long.
const PAGE_MESSAGES: u32 = 3;

pub struct Session {
    pub(super) context: Arc<Context>,
    pub(super) access: Access,
    pub(super) requests: Requests,
    user: String,
}

/// An entry without its user and action.
pub(super) struct Attempt {
    node: u64,
    invoked: Nanos,
    pub(super) outcome: Outcome,
    refusal: Option<Refusal>,
}

/// An item of `/api/me/channels`, or a `channel_added` frame.
#[derive(Deserialize)]
pub(super) struct ListedItem {
    pub(super) id: String,
    #[serde(flatten)]
    pub(super) item: Item,
}

#[derive(Deserialize)]
pub(crate) struct Member {
    pub username: String,
}

impl Session {
    pub fn new(context: &Arc<Context>, user: &str) -> Self {
        let access = context.members.access.get(user).unwrap_or(&context.access);
        Self {
            requests: Requests::with_access(context, access),
            access: access.clone(),
            context: Arc::clone(context),
            user: user.to_owned(),
        }
    }

    /// Adds or removes a member, and returns whether that was acknowledged.
    pub async fn change(
        &self,
        node: NodeAddress,
        channel: &ChannelRef,
        user: &str,
        is_added: bool,
    ) -> bool {
        let path = format!("{}/members/{user}", channel.path());
        let channel = channel.channel.clone();
        let (method, action) = match is_added {
            true => ("PUT", Action::Add { channel }),
            false => ("DELETE", Action::Remove { channel }),
        };
        let (attempt, answer) = self.send::<()>(node, method, &path, None).await;
        attempt.record(&self.context, user, action);
        answer.is_some()
    }

    pub async fn list_members(
        &self,
        node: NodeAddress,
        channel: &ChannelRef,
    ) -> Option<BTreeSet<String>> {
        let path = format!("{}/members", channel.path());
        let (attempt, members) = self.send::<Vec<Member>>(node, "GET", &path, None).await;
        let listed = members.map(|all| {
            all.into_iter()
                .map(|it| it.username)
                .collect::<BTreeSet<_>>()
        });
        let (channel, users) = (channel.channel.clone(), listed.clone().unwrap_or_default());
        self.record(attempt, Action::ListMembers { channel, users });
        listed
    }

    /// Posts the current time of the run, from which readers learn how new the message is at least.
    pub async fn post(
        &self,
        node: NodeAddress,
        channel: &ChannelRef,
        mentioned: Option<&str>,
    ) -> Option<u64> {
        let mut body =
            json!({"username": self.user, "message": self.context.clock.now().to_string()});
        if let Some(user) = mentioned {
            body["mentions"] = json!([user]);
        }
        let (attempt, posted) = self
            .send::<Message>(node, "POST", &channel.messages(), Some(body))
            .await;
        let id = &channel.channel;
        self.record(
            attempt,
            Action::Post {
                channel: id.clone(),
            },
        );
        let seq = posted?.seq;
        let mut heads = lock(&self.context.members.heads);
        let head = heads.entry(id.clone()).or_default();
        *head = seq.max(*head);
        Some(seq)
    }

    pub(super) async fn delete(&self, node: NodeAddress, channel: &ChannelRef, seq: u64) {
        let path = format!("{}/{seq}", channel.messages());
        let (attempt, _) = self.send::<Value>(node, "DELETE", &path, None).await;
        let channel = channel.channel.clone();
        self.record(attempt, Action::Delete { channel });
    }

    /// Returns the highest acknowledged `seq`. In the first channel it returns half of that, so that mentions stay
    /// unread there.
    pub(super) fn last_read(&self, channel: &ChannelRef) -> u64 {
        let board = &self.context.members;
        let head = lock(&board.heads)
            .get(&channel.channel)
            .copied()
            .unwrap_or(0);
        match board.channels.borrow().first() == Some(channel) {
            true => head / 2,
            false => head,
        }
    }

    /// Marks the message that is `behind` messages before the last one that the user has read.
    pub async fn mark(&self, node: NodeAddress, channel: &ChannelRef, behind: u64) {
        let seq = self.last_read(channel).saturating_sub(behind);
        let path = format!("{}/read", channel.path());
        let (attempt, _) = self
            .send::<()>(node, "PUT", &path, Some(json!({"seq": seq})))
            .await;
        let channel = channel.channel.clone();
        self.record(attempt, Action::Mark { channel, seq });
    }

    /// Reads the newest messages, and returns the head.
    pub async fn read(
        &self,
        node: NodeAddress,
        channel: &ChannelRef,
        is_stale: bool,
    ) -> Option<u64> {
        let target = format!(
            "{}?limit={PAGE_MESSAGES}&{}",
            channel.messages(),
            consistency(is_stale)
        );
        let (attempt, page) = self.send::<Vec<Message>>(node, "GET", &target, None).await;
        let posted = page
            .iter()
            .flatten()
            .filter_map(|it| it.message.parse().ok())
            .max();
        let channel = channel.channel.clone();
        self.record(attempt, Action::Read { channel, posted });
        Some(page?.first().map_or(0, |newest| newest.seq))
    }

    pub async fn list_channels(&self, node: NodeAddress, server: &str, is_stale: bool) {
        let target = format!("/api/servers/{server}/channels?{}", consistency(is_stale));
        let (attempt, listed) = self.send::<Vec<Channel>>(node, "GET", &target, None).await;
        let channels = listed.into_iter().flatten().map(|it| it.id).collect();
        self.record(attempt, Action::ListChannels { is_stale, channels });
    }

    pub async fn list_own(&self, node: NodeAddress, is_stale: bool) -> Option<Items> {
        let target = format!("/api/me/channels?{}", consistency(is_stale));
        let (attempt, listed) = self
            .send::<Vec<ListedItem>>(node, "GET", &target, None)
            .await;
        let listed = listed.map(|all| {
            all.into_iter()
                .map(|it| (it.id, it.item))
                .collect::<Items>()
        });
        let items = listed.clone().unwrap_or_default();
        self.record(attempt, Action::ListOwn { is_stale, items });
        listed
    }

    pub(super) fn record(&self, attempt: Attempt, action: Action) {
        attempt.record(&self.context, &self.user, action);
    }

    /// Returns the body only if the request succeeded.
    pub(super) async fn send<T: DeserializeOwned>(
        &self,
        node: NodeAddress,
        method: &'static str,
        target: &str,
        body: Option<Value>,
    ) -> (Attempt, Option<T>) {
        let separator = if target.contains('?') { '&' } else { '?' };
        let target = match self.user.as_str() {
            MANAGER => target.to_owned(),
            user => format!("{target}{separator}username={user}"),
        };
        let request = Request {
            method,
            body,
            ..Request::get(target)
        };
        let invoked = self.context.clock.now();
        let attempt = |failure| Attempt::new(node.id, invoked, failure);
        let response = match self.requests.exchange(node, &request).await {
            Ok(response) => response,
            Err(failure) => return (attempt(Some(failure)), None),
        };
        let (status, body) = (
            response.status,
            response.json::<Value>().unwrap_or_default(),
        );
        if status >= 300 {
            let (problem, detail) = problem_of(&body);
            let refusal = Some(Refusal {
                status,
                problem,
                detail,
            });
            return (
                Attempt {
                    refusal,
                    ..attempt(Some(Failure::of(status, &body)))
                },
                None,
            );
        }
        match T::deserialize(&body) {
            Ok(value) => (attempt(None), Some(value)),
            Err(error) => {
                self.context
                    .odd(format!("node {}: {request:?}: {error} in {body}", node.id));
                (attempt(Some(Failure::LOST)), None)
            }
        }
    }
}

impl Attempt {
    pub(super) fn new(node: u64, invoked: Nanos, failure: Option<Failure>) -> Self {
        let (outcome, refusal) = match failure {
            None => (Outcome::Ok, None),
            Some(Failure::Transient {
                may_have_applied: true,
            }) => (Outcome::Info, None),
            Some(Failure::Transient { .. }) => (Outcome::Fail, None),
            Some(Failure::Rejected {
                status,
                problem,
                detail,
            }) => (
                Outcome::Fail,
                Some(Refusal {
                    status,
                    problem,
                    detail,
                }),
            ),
        };
        Self {
            node,
            invoked,
            outcome,
            refusal,
        }
    }

    pub(super) fn since(self, invoked: Nanos) -> Self {
        Self { invoked, ..self }
    }

    /// Adds the attempt to the history, as one that has just returned.
    pub(super) fn record(self, context: &Context, user: &str, action: Action) {
        if self.outcome == Outcome::Ok {
            lock(&context.members.succeeded).insert(action.name());
        }
        context.recorder.member(Entry {
            user: user.to_owned(),
            node: self.node,
            invoked: self.invoked,
            returned: context.clock.now(),
            action,
            outcome: self.outcome,
            refusal: self.refusal,
        });
    }
}

fn consistency(is_stale: bool) -> &'static str {
    match is_stale {
        true => "consistency=stale",
        false => "consistency=linearizable",
    }
}
