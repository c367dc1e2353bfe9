//! A post in flight, and the recovery of its result after a failover.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Context;
use std::task::Poll;

use accord_machine::EncodedCommand;
use accord_machine::channel::AgentCall;
use accord_machine::channel::Command;
use accord_machine::channel::Extended;
use accord_machine::channel::Post;
use accord_machine::channel::PostCall;
use accord_machine::channel::PostRejection;
use tokio::sync::oneshot;
use uuid::Uuid;

use super::Node;
use crate::api;
use crate::api::Channel;
use crate::api::Consistency;
use crate::api::Draft;
use crate::api::ExecuteError;
use crate::api::Position;
use crate::api::Range;
use crate::api::ReadError;
use crate::api::WriteError;
use crate::groups::group::outbox::CommandOutcome;

/// The maximum number of messages searched for a post whose result was lost. The search also stops at the
/// head that the channel had when the post was submitted.
const SEARCH_MESSAGES_MAX: usize = 50_000;
const SEARCH_PAGE: usize = 1_000;

/// The position of a post, or the reason why it has none.
pub type PostResult = Result<Position, ExecuteError<PostRejection>>;

const UNKNOWN: ExecuteError<PostRejection> = ExecuteError::Write(WriteError::OutcomeUnknown);

/// The future that [`Node::submit`] returns.
pub struct Pending {
    state: PendingState,
}

enum PendingState {
    Refused(Option<WriteError>),
    Waiting {
        answer: oneshot::Receiver<CommandOutcome>,
        /// The data needed to recover a lost result.
        origin: Option<Box<Origin>>,
    },
    Searching(Pin<Box<dyn Future<Output = PostResult> + Send>>),
}

struct Origin {
    node: Node,
    channel: Arc<Channel>,
    id: Uuid,
    /// A copy of the post, if it has an idempotency key.
    keyed: Option<Draft>,
    is_conditional: bool,
    is_command: bool,
    has_extras: bool,
    /// The channel's head as this node knew it when the post was submitted.
    head_before: u64,
}

impl Pending {
    pub(crate) fn refused(error: WriteError) -> Self {
        Pending {
            state: PendingState::Refused(Some(error)),
        }
    }

    pub(crate) fn new(
        node: Node,
        channel: Arc<Channel>,
        draft: &Draft,
        head_before: u64,
        answer: oneshot::Receiver<CommandOutcome>,
    ) -> Self {
        let origin = Box::new(Origin {
            node,
            channel,
            id: draft.id,
            keyed: draft.key.is_some().then(|| draft.clone()),
            is_conditional: draft.expected_head.is_some(),
            is_command: draft.call.is_some(),
            has_extras: draft.extras.is_some(),
            head_before,
        });
        Pending {
            state: PendingState::Waiting {
                answer,
                origin: Some(origin),
            },
        }
    }
}

pub(crate) fn encode(draft: &Draft) -> EncodedCommand {
    EncodedCommand::new(&command(draft))
}

pub(super) fn command(draft: &Draft) -> Command<'_> {
    let post = post(draft);
    let extras = draft.extras.as_ref().map(|extras| extras.borrowed());
    match (draft.call.as_ref().map(call), extras) {
        (None, None) => Command::Post(post),
        (Some(call), None) => Command::AgentCall(PostCall { post, call }),
        (None, Some(extras)) => Command::ExtendedPost(Extended { base: post, extras }),
        (Some(call), Some(extras)) => Command::ExtendedCall(Extended {
            base: PostCall { post, call },
            extras,
        }),
    }
}

/// Converts a draft into the state machine's operation.
pub(crate) fn post(draft: &Draft) -> Post<'_> {
    Post {
        id: draft.id.into_bytes(),
        username: draft.username.as_str(),
        body: draft.body.as_str(),
        key: draft.key.as_ref().map(|key| key.as_str()),
        expected_head: draft.expected_head,
        reply_to: draft.reply_to.map(Uuid::into_bytes),
    }
}

pub(crate) fn call(call: &api::AgentCall) -> AgentCall<'_> {
    AgentCall {
        agent: call.agent.as_str(),
        attempts_max: call.attempts_max,
        is_external: call.is_external,
    }
}

impl Future for Pending {
    type Output = PostResult;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        loop {
            match &mut self.state {
                PendingState::Refused(error) => {
                    return Poll::Ready(Err(error.take().map_or(UNKNOWN, Into::into)));
                }
                PendingState::Searching(search) => return search.as_mut().poll(context),
                PendingState::Waiting { answer, origin } => {
                    let Poll::Ready(verdict) = Pin::new(answer).poll(context) else {
                        return Poll::Pending;
                    };
                    // A lane answers all its commands before it exits. A dropped sender means an unknown
                    // outcome.
                    match verdict
                        .unwrap_or(CommandOutcome::Unknown)
                        .result::<Post<'_>>()
                    {
                        Some(Ok(posted)) if posted.repeated => {
                            let origin = origin.take().ok_or(UNKNOWN)?;
                            let confirming = async move { origin.confirm(posted.into()).await };
                            self.state = PendingState::Searching(Box::pin(confirming));
                        }
                        Some(result) => return Poll::Ready(result.map(Position::from)),
                        None => match origin.take() {
                            Some(origin) => {
                                self.state = PendingState::Searching(Box::pin(origin.find()))
                            }
                            None => return Poll::Ready(Err(UNKNOWN)),
                        },
                    }
                }
            }
        }
    }
}

impl Origin {
    /// Recovers the result of a post that was applied: from its idempotency key, or else from the history.
    async fn find(self: Box<Self>) -> PostResult {
        if let Some(draft) = &self.keyed {
            let stored = self
                .node
                .find_stored_response::<Post<'_>>(&self.channel, &command(draft))
                .await;
            if let Some(result) = stored.map_err(|_| UNKNOWN)? {
                let position = Position::from(result.map_err(ExecuteError::Rejected)?);
                let repeated = position.id != self.id;
                return self
                    .confirm(Position {
                        repeated,
                        ..position
                    })
                    .await;
            }
            // The post was rejected, or its key has expired since.
        }
        self.search().await
    }

    async fn confirm(&self, position: Position) -> PostResult {
        let draft = self.keyed.as_ref().ok_or(UNKNOWN)?;
        self.node.confirm_post(&self.channel, draft, position).await
    }

    /// Searches the newest messages for the post.
    async fn search(&self) -> PostResult {
        let lost = |_: ReadError| UNKNOWN;
        let mut range = Range::Latest { limit: SEARCH_PAGE };
        let mut searched = 0;
        let mut consistency = Consistency::Linearizable;
        let mut head = None;
        while searched < SEARCH_MESSAGES_MAX {
            let page = self
                .node
                .messages(&self.channel, range, consistency)
                .await
                .map_err(lost)?;
            head.get_or_insert(page.head);
            let found = page
                .messages
                .iter()
                .find(|message| message.id == *self.id.as_bytes());
            if let Some(message) = found {
                return Ok(Position {
                    seq: message.seq,
                    timestamp_ms: message.timestamp_ms,
                    id: self.id,
                    repeated: false,
                    stored: None,
                });
            }
            // Messages that existed before the post was submitted need no search.
            let older = page
                .messages
                .last()
                .filter(|message| message.seq > self.head_before);
            let Some(older) = older else {
                return Err(match page.extent.oldest > self.head_before + 1 {
                    // Retention may have removed the message.
                    true => UNKNOWN,
                    false => self.refusal(head.unwrap_or(0)),
                });
            };
            searched += page.messages.len();
            consistency = Consistency::Stale;
            range = Range::Before {
                seq: older.seq,
                limit: SEARCH_PAGE,
            };
        }
        Err(UNKNOWN)
    }

    /// Infers why a post that was applied is not in the channel.
    fn refusal(&self, head: u64) -> ExecuteError<PostRejection> {
        match (self.is_conditional, self.is_command) {
            // The message may exist under the id of an earlier request whose key has expired.
            _ if self.keyed.is_some() => UNKNOWN,
            // Extras have their own reasons for a rejection.
            _ if self.has_extras => UNKNOWN,
            (true, _) => ExecuteError::Rejected(PostRejection::HeadMismatch { head }),
            (false, true) => ExecuteError::Rejected(PostRejection::TooManyJobs),
            (false, false) => UNKNOWN,
        }
    }
}
