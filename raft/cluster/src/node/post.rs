//! Submits a draft as the operation that its fields need, and returns the message's position.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use accord_machine::channel::{AgentCall, Extended, Post, PostCall, PostRejection, Posted};
use accord_machine::directory::tasks::Fence;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use uuid::Uuid;

use super::Node;
use super::write::Pending;
use crate::api::{self, Channel, Draft, ExecuteError, Position};

/// The position of a post, or the reason why it has none.
pub type PostResult = Result<Position, ExecuteError<PostRejection>>;

/// The future that [`Node::post`] returns. It is not boxed, because a post without a key must not allocate for it.
pub struct PendingPost(Stage);

enum Stage {
    Waiting(Pending<Posted, PostRejection>, Option<Box<KeyedPost>>),
    Confirming(BoxFuture<'static, PostResult>),
}

/// A post with an idempotency key, which may turn out to be a repeat.
struct KeyedPost {
    node: Node,
    channel: Arc<Channel>,
    draft: Draft,
}

impl Node {
    /// [Submits](Node::submit) a post. If it repeats an idempotency key, [`Node::confirm_post`] checks the result.
    pub fn post(&self, channel: &Arc<Channel>, draft: Draft) -> PendingPost {
        let base = post(&draft);
        let extras = draft.extras.as_ref().map(|extras| extras.borrowed());
        let call = draft.call.as_ref().map(|it| call(it, self.fence()));
        let pending = match (call, extras) {
            (None, None) => self.submit(channel, &base),
            (None, Some(extras)) => self.submit(channel, &Extended { base, extras }),
            (Some(call), None) => self.submit(channel, &PostCall { post: base, call }),
            (Some(call), Some(extras)) => {
                let base = PostCall { post: base, call };
                self.submit(channel, &Extended { base, extras })
            }
        };
        let keyed = draft.key.is_some().then(|| {
            Box::new(KeyedPost {
                node: self.clone(),
                channel: Arc::clone(channel),
                draft,
            })
        });
        PendingPost(Stage::Waiting(pending, keyed))
    }
}

impl Future for PendingPost {
    type Output = PostResult;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<PostResult> {
        loop {
            match &mut self.0 {
                Stage::Confirming(confirming) => return confirming.poll_unpin(context),
                Stage::Waiting(pending, keyed) => {
                    let position = Position::from(ready!(pending.poll_unpin(context))?);
                    if position.repeated {
                        pending.refund();
                    }
                    match keyed.take_if(|_| position.repeated) {
                        Some(keyed) => self.0 = Stage::Confirming(keyed.confirm(position).boxed()),
                        None => return Poll::Ready(Ok(position)),
                    }
                }
            }
        }
    }
}

impl KeyedPost {
    async fn confirm(self: Box<Self>, position: Position) -> PostResult {
        self.node
            .confirm_post(&self.channel, &self.draft, position)
            .await
    }
}

/// Converts a draft into a post with its extras, which may be empty.
pub(super) fn extended(draft: &Draft) -> Extended<'_, Post<'_>> {
    let extras = draft.extras.as_ref().map(|extras| extras.borrowed());
    Extended {
        base: post(draft),
        extras: extras.unwrap_or_default(),
    }
}

/// Converts a draft into the state machine's operation.
pub(super) fn post(draft: &Draft) -> Post<'_> {
    Post {
        id: draft.id.into_bytes(),
        username: draft.username.as_str(),
        body: draft.body.as_str(),
        key: draft.key.as_ref().map(|key| key.as_str()),
        expected_head: draft.expected_head,
        reply_to: draft.reply_to.map(Uuid::into_bytes),
    }
}

pub(super) fn call(call: &api::AgentCall, fence: Fence) -> AgentCall<'_> {
    AgentCall {
        agent: call.agent.as_str(),
        attempts_max: call.attempts_max,
        fence,
        is_external: call.is_external,
    }
}
