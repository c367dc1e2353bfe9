//! Recovers the result of a command that was applied while sessions stored no results.
//!
//! Below [`RESULTS_LEVEL`](accord_machine::directory::RESULTS_LEVEL), a group responds to a resent command only that
//! it is a duplicate. This module derives the result from the group's state, or reports an unknown outcome. It serves
//! only operations of older releases, and becomes unnecessary once no supported cluster is below that level.

use std::sync::Arc;

use accord_machine::channel::{
    self, CancelRejection, ChangeRejection, Extended, GrantedSchedule, JobRejection, KeyedRequest,
    Post, PostCall, PostRejection, Posted, Schedule, Scheduled, Transact, TransactRejection,
};
use accord_machine::directory::{
    self, CreateChannel, CreateChannelRejection, CreateWithMembersRejection, DeleteRejection,
    Object, deletion, members,
};
use accord_machine::{
    EncodedCommand, EncodedResult, MachineError, OpResult, Operation, ToCommand, View,
};
use uuid::Uuid;

use super::Node;
use crate::api::{Channel, Consistency, JobState, Range};
use crate::groups::group::GroupHandle;
use crate::groups::group::outbox::CommandOutcome;

/// The maximum number of messages searched for a post whose result was lost. The search also stops at the
/// head that the channel had when the post was submitted.
const SEARCH_MESSAGES_MAX: usize = 50_000;
const SEARCH_PAGE: usize = 1_000;

/// The data needed to recover the result of one command.
pub(super) struct Recovery {
    node: Node,
    /// `None` for the directory.
    channel: Option<Arc<Channel>>,
    /// The channel's head as this node knew it when the command was submitted.
    head_before: u64,
}

/// A result, or `None` if it stays unknown.
type Recovered = Option<EncodedResult>;

impl Recovery {
    pub(super) fn new(node: &Node, group: &GroupHandle, head_before: u64) -> Recovery {
        Recovery {
            node: node.clone(),
            channel: group.record().cloned(),
            head_before,
        }
    }

    /// Returns `Applied` or `Unknown`.
    pub(super) async fn run(self, command: EncodedCommand) -> CommandOutcome {
        let result = match &self.channel {
            Some(channel) => self.of_channel(channel, &command).await,
            None => self.of_directory(&command).await,
        };
        result.map_or(CommandOutcome::Unknown, CommandOutcome::Applied)
    }

    async fn of_channel(&self, channel: &Arc<Channel>, encoded: &EncodedCommand) -> Recovered {
        use channel::Command::*;
        let command: channel::Command<'_> = encoded.decode()?;
        match &command {
            Post(post)
            | AgentCall(PostCall { post, .. })
            | ExtendedPost(Extended { base: post, .. })
            | ExtendedCall(Extended {
                base: PostCall { post, .. },
                ..
            }) => result_of(post, self.find_post(channel, &command, post).await?),
            Schedule(base)
            | ExtendedSchedule(Extended { base, .. })
            | GrantedSchedule(self::GrantedSchedule(Extended { base, .. })) => {
                let found = self.find_scheduled(channel, &command, base.post.id);
                result_of(base, found.await?)
            }
            Edit(channel::Edit { key: Some(_), .. })
            | CheckedEdit(channel::Checked(channel::Edit { key: Some(_), .. }))
            | React(channel::React { key: Some(_), .. })
            | Delete(_)
            | RemoveReaction(_)
            | Append(_)
            | CheckedAppend(_)
            | SocketAppend(_)
            | Stop(_) => {
                let overloaded = Err(ChangeRejection::Overloaded);
                let overloaded = EncodedResult::new::<channel::Edit<'_>>(&overloaded);
                let result = self.repeat(encoded.clone()).await;
                result.filter(|result| *result != overloaded)
            }
            Transact(transact) => {
                let recall = self::Transact {
                    is_recall: true,
                    ..transact.clone()
                };
                let forgotten = result_of(transact, Err(TransactRejection::Forgotten))?;
                let result = self.repeat(recall.to_command()).await;
                result.filter(|result| *result != forgotten)
            }
            Cancel(cancel) => {
                let id = Uuid::from_bytes(cancel.job);
                let job = self.node.job(channel, id, Consistency::Linearizable);
                let result = match job.await.ok()? {
                    Some(job) if job.state == JobState::Cancelled => Ok(()),
                    Some(_) => Err(CancelRejection::Ended),
                    None => Err(CancelRejection::NotFound),
                };
                result_of(cancel, result)
            }
            // After these rejections, the proposer reads the job to learn whether it has changed it.
            Claim(claim) => result_of(claim, Err(JobRejection::Superseded)),
            ClaimWithInput(claim) => result_of(claim, Err(JobRejection::Superseded)),
            Retry(retry) => result_of(retry, Err(JobRejection::Superseded)),
            Reply(base) | ExtendedReply(Extended { base, .. }) => {
                result_of(base, Err(JobRejection::Superseded))
            }
            Fail(base) | ExtendedFail(Extended { base, .. }) => {
                result_of(base, Err(JobRejection::Superseded))
            }
            Ban(ban) => result_of(ban, Ok(())),
            _ => None,
        }
    }

    async fn of_directory(&self, encoded: &EncodedCommand) -> Recovered {
        use directory::Command::*;
        use members::Change;
        match &encoded.decode()? {
            CreateServer(create) => {
                let found = self.find_created(Object::Server(create.id), directory::server);
                result_of(create, Ok(found.await??))
            }
            CreateChannel(create)
            | CreateChannelAvoiding(directory::CreateChannelAvoiding {
                channel: create, ..
            }) => result_of(create, self.find_channel(create).await?),
            CreateWithMembers(create) => {
                let result = self.find_channel(&create.channel).await?;
                result_of(create, result.map_err(CreateWithMembersRejection::Channel))
            }
            Update(directory::Update { key: Some(_), .. }) | Cluster(_) => {
                self.repeat(encoded.clone()).await
            }
            // Only a missing object rejects it, which the caller's next lookup shows.
            Update(update) => result_of(update, Ok(())),
            Delete(delete) => {
                let rows = self.current_directory().await?;
                let is_deleted = deletion::has_tombstone(&rows, delete.object).ok()?;
                let result = is_deleted.then_some(()).ok_or(DeleteRejection::NotFound);
                result_of(delete, result)
            }
            // The state machine never rejects the following operations.
            ChangeMember(member) => match member.change {
                Change::Ban(_) | Change::Leave { .. } | Change::Read { .. } => {
                    result_of(member, Ok(()))
                }
                _ => None,
            },
            RaiseLevel(raise) => result_of(raise, Ok(())),
            RecordBackup(record) => result_of(record, Ok(())),
            SetDisplayName(set) => result_of(set, Ok(())),
            _ => None,
        }
    }

    /// Submits a command that changes nothing the second time, and has the result of the original.
    async fn repeat(&self, command: EncodedCommand) -> Recovered {
        let group = match &self.channel {
            Some(channel) => self.node.group(channel),
            None => self.node.groups().directory(),
        };
        group.wake();
        match group.lane().submit(command)?.await {
            Ok(CommandOutcome::Applied(result)) => Some(result),
            _ => None,
        }
    }

    /// Returns the result that is stored for a command's idempotency key. Proposing the command again would be
    /// wrong, because it would run a second time if the key has expired.
    async fn find_by_key<O: Operation>(
        &self,
        channel: &Arc<Channel>,
        command: &channel::Command<'_>,
    ) -> Option<OpResult<O>> {
        let keyed = KeyedRequest::of(command)?;
        self.node.recall_key::<O>(channel, keyed).await.ok()?
    }

    /// Finds a post by its idempotency key, or else among the newest messages.
    async fn find_post(
        &self,
        channel: &Arc<Channel>,
        command: &channel::Command<'_>,
        post: &Post<'_>,
    ) -> Option<Result<Posted, PostRejection>> {
        if let Some(result) = self.find_by_key::<Post<'_>>(channel, command).await {
            return Some(result.map(|posted| Posted {
                repeated: posted.id != post.id,
                ..posted
            }));
        }
        let head = match self.search(channel, post.id).await? {
            Search::Found(posted) => return Some(Ok(posted)),
            Search::Missing { head } => head,
        };
        match command {
            // The message may exist under the id of an earlier request whose key has expired.
            _ if post.key.is_some() => None,
            channel::Command::Post(_) | channel::Command::AgentCall(_)
                if post.expected_head.is_some() =>
            {
                Some(Err(PostRejection::HeadMismatch { head }))
            }
            channel::Command::AgentCall(_) => Some(Err(PostRejection::TooManyJobs)),
            // Extras have their own reasons for a rejection.
            _ => None,
        }
    }

    /// Searches the messages that were added since the command was submitted.
    async fn search(&self, channel: &Arc<Channel>, id: [u8; 16]) -> Option<Search> {
        let mut range = Range::Latest { limit: SEARCH_PAGE };
        let mut consistency = Consistency::Linearizable;
        let (mut searched, mut head) = (0, None);
        while searched < SEARCH_MESSAGES_MAX {
            let page = self.node.messages(channel, range, consistency).await.ok()?;
            let head = *head.get_or_insert(page.head);
            if let Some(message) = page.messages.iter().find(|message| message.id == id) {
                return Some(Search::Found(Posted {
                    seq: message.seq,
                    timestamp_ms: message.timestamp_ms,
                    id,
                    repeated: false,
                }));
            }
            let Some(older) = page.messages.last().filter(|it| it.seq > self.head_before) else {
                // Retention may have removed the message.
                let is_complete = page.extent.oldest <= self.head_before + 1;
                return is_complete.then_some(Search::Missing { head });
            };
            searched += page.messages.len();
            consistency = Consistency::Stale;
            range = Range::Before {
                seq: older.seq,
                limit: SEARCH_PAGE,
            };
        }
        None
    }

    /// Finds a scheduled message by its idempotency key, or else by its id. The result stays unknown if the message
    /// was rejected or is already delivered.
    async fn find_scheduled(
        &self,
        channel: &Arc<Channel>,
        command: &channel::Command<'_>,
        id: [u8; 16],
    ) -> Option<Result<Scheduled, channel::ScheduleRejection>> {
        if let Some(result) = self.find_by_key::<Schedule<'_>>(channel, command).await {
            return Some(result);
        }
        let (uuid, consistency) = (Uuid::from_bytes(id), Consistency::Linearizable);
        let message = self.node.scheduled_message(channel, uuid, consistency);
        Some(Ok(Scheduled {
            id,
            due_ms: message.await.ok()??.deliver_at_ms,
            repeated: false,
        }))
    }

    async fn find_channel(
        &self,
        create: &CreateChannel<'_>,
    ) -> Option<Result<Channel, CreateChannelRejection>> {
        let first = Object::Channel(create.server, create.id);
        if let Some(channel) = self.find_created(first, directory::channel).await? {
            return Some(Ok(channel));
        }
        let server = self
            .node
            .groups()
            .find_server(Uuid::from_bytes(create.server));
        (server.await == Ok(None)).then_some(Err(CreateChannelRejection::NoSuchServer))
    }

    /// Finds the record of a creation. Returns `Some(None)` if the creation was rejected, or its key has been
    /// released since.
    async fn find_created<T>(
        &self,
        first: Object,
        get: impl Fn(&dyn View, &[u8; 16]) -> Result<Option<T>, MachineError>,
    ) -> Option<Option<T>> {
        let rows = self.current_directory().await?;
        let object = directory::current(&rows, first).ok()?;
        get(&rows, &object.id()).ok()
    }

    async fn current_directory(&self) -> Option<impl View + use<>> {
        self.node.groups().directory().is_caught_up().await.ok()?;
        Some(self.node.ctx().directory_rows())
    }
}

enum Search {
    Found(Posted),
    /// The post was rejected. `head` is the channel's head now.
    Missing {
        head: u64,
    },
}

/// Encodes a result. The operation only selects the encoding.
fn result_of<O: Operation>(_: &O, result: OpResult<O>) -> Recovered {
    Some(EncodedResult::new::<O>(&result))
}
