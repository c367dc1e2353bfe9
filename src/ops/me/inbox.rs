//! A user's channels in order of their last messages, and the user's preferences for them (docs/adr/0056).

use accord_raft::Consistency;
use accord_raft::PREVIEWS_MAX;
use accord_raft::Preview;
use accord_raft::ReadError;
use accord_raft::ReadMemory;
use accord_raft::machine::channel::PREVIEW_BYTES_MAX;
use accord_raft::machine::directory::SetPreferences;
use serde::Deserialize;
use uuid::Uuid;

use super::Me;
use super::Membership;
use super::PAGE_RELATIONS;
use super::ranking::Cursor;
use super::ranking::Rank;
use super::ranking::Ranking;
use crate::access::Refusal;
use crate::ops::app::App;
use crate::protocol::channel::MembershipView;
use crate::protocol::problem::Problem;
use crate::protocol::problem::RetryAdvice;
use crate::protocol::problem::Subject;

/// The memory of one membership, and of one item of a page together with its JSON.
const MEMBERSHIP_BYTES: usize = 256;
const ITEM_BYTES: usize = 4 * PREVIEW_BYTES_MAX;

#[derive(Debug)]
pub struct Item {
    pub view: MembershipView,
    /// `None` if the channel has too few reachable replicas.
    pub preview: Option<Preview>,
}

/// A membership, and its channel's clock.
type Clocked = (Membership, u64);

#[derive(Debug, Deserialize)]
pub struct PreferenceFields {
    muted: Option<bool>,
    marked_unread: Option<bool>,
}

impl Me {
    /// Returns a page of up to `limit` channels, and the cursor of the next.
    pub async fn inbox(
        &self,
        app: &App,
        cursor: Option<Cursor>,
        limit: usize,
        consistency: Consistency,
        memory: &mut ReadMemory,
    ) -> Result<(Vec<Item>, Option<Cursor>), ReadError> {
        let all = self.with_bounds(app, cursor, limit, memory).await?;
        let mut ranking = Ranking::new(all, cursor, limit);
        while let Some(batch) = ranking.next_batch() {
            let marked = batch
                .iter()
                .map(|(_, (it, _))| (&it.listed.channel, it.member.read_seq));
            let (user, marked): (_, Vec<_>) = (self.user.as_str(), marked.collect());
            let mut previews = app.node.previews(user, &marked, consistency).await?;
            // A channel without a preview is ranked by its clock.
            for (bound, (mut membership, mut at_ms)) in batch {
                let preview = previews.remove(&membership.listed.channel.group);
                if let Some(Preview { last, .. }) = &preview {
                    let last = last.as_ref().map(|it| &it.message);
                    at_ms = last.map_or(0, |it| it.timestamp_ms);
                    membership.head.seq = membership.head.seq.max(last.map_or(0, |it| it.seq));
                }
                ranking.add(bound, at_ms, (membership, preview));
            }
        }
        let (page, next) = ranking.finish();
        let mut items = Vec::new();
        for (membership, preview) in page {
            let mut view = membership.view(app).await?;
            view.muted.get_or_insert(false);
            view.marked_unread.get_or_insert(false);
            items.push(Item { view, preview });
        }
        Ok((items, next))
    }

    /// Changes the preferences for one of the user's channels. Any other channel counts as unknown.
    pub async fn set_preferences(
        &self,
        app: &App,
        channel: Uuid,
        fields: PreferenceFields,
    ) -> Result<(), Problem> {
        let read_failed = |error| Problem::of_read(error, Subject::Channel);
        let channel = app.node.find_channel(channel).await.map_err(read_failed)?;
        let ids = (channel.server, channel.id);
        let relation = app.node.relation(&self.user, ids).map_err(read_failed)?;
        match self.member(app, ids, relation) {
            Ok(Some(_)) => {}
            Err(refusal @ (Refusal::NoContact | Refusal::DirectoryUnavailable(_))) => {
                return Err(refusal.into());
            }
            Ok(None) | Err(_) => return Err(read_failed(ReadError::NotFound)),
        }
        let operation = SetPreferences {
            user: self.user.as_str(),
            channel: ids,
            is_muted: fields.muted,
            is_marked_unread: fields.marked_unread,
        };
        let changed = app.node.change_directory(&operation).await;
        changed.map_err(|error| Problem::of_execute(error, RetryAdvice::Idempotent))
    }

    /// Returns all memberships with their bounds. Each slice after the first takes a turn in the pool `scans`.
    async fn with_bounds(
        &self,
        app: &App,
        cursor: Option<Cursor>,
        limit: usize,
        memory: &mut ReadMemory,
    ) -> Result<Vec<(Rank, Clocked)>, ReadError> {
        let (mut all, mut after, mut turn) = (Vec::new(), None, None);
        loop {
            let page = self
                .next_memberships(app, &mut after, PAGE_RELATIONS)
                .await?;
            drop(turn);
            let count = all.len() + page.len();
            let bytes = MEMBERSHIP_BYTES * count + ITEM_BYTES * count.min(limit + PREVIEWS_MAX);
            memory.wait_for(bytes).await?;
            let channels: Vec<_> = page.iter().map(|it| &it.listed.channel).collect();
            let activity = app
                .node
                .activity(&channels, cursor.map(|it| it.before.0))
                .await?;
            for mut membership in page {
                let found = activity.get(&membership.listed.channel.group);
                membership.head = found.map_or(membership.head, |it| it.head);
                let with_messages = found.filter(|it| it.head.seq > it.head.trimmed);
                let (posted_ms, clock_ms) =
                    with_messages.map_or((0, 0), |it| (it.posted_ms, it.clock_ms));
                let bound = (posted_ms, membership.listed.channel.id);
                all.extend(
                    membership
                        .is_shown()
                        .then_some((bound, (membership, clock_ms))),
                );
            }
            if after.is_none() {
                return Ok(all);
            }
            tokio::task::yield_now().await;
            turn = Some(app.node.scan_turn(memory).await?);
        }
    }
}
