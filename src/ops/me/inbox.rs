//! A user's channels in order of their last messages, and the user's preferences for them (docs/adr/0056).
//!
//! A channel's clock comes with its head, and is never behind its last message. A page therefore reads previews in order
//! of the clocks, until no remaining channel can belong to it.

use std::collections::BTreeMap;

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
use crate::access::Refusal;
use crate::ops::app::App;
use crate::protocol::channel::MembershipView;
use crate::protocol::problem::Problem;
use crate::protocol::problem::RetryAdvice;
use crate::protocol::problem::Subject;

/// The memory of one membership, and of one item of a page together with its JSON.
const MEMBERSHIP_BYTES: usize = 256;
const ITEM_BYTES: usize = 4 * PREVIEW_BYTES_MAX;
/// The minimum number of previews per read, which saves round trips.
const PREVIEWS_MIN: usize = 32;

/// The time of a channel's last message, or 0 if it has none, and the channel's id. An inbox starts with the highest.
pub type Rank = (u64, [u8; 16]);

#[derive(Debug)]
pub struct Item {
    pub view: MembershipView,
    /// `None` if the channel has too few reachable replicas.
    pub preview: Option<Preview>,
}

#[derive(Debug, Deserialize)]
pub struct PreferenceFields {
    muted: Option<bool>,
    marked_unread: Option<bool>,
}

impl Me {
    /// Returns up to `limit` channels below the rank `before`, and the `before` of the next page.
    pub async fn inbox(
        &self,
        app: &App,
        before: Option<Rank>,
        limit: usize,
        consistency: Consistency,
        memory: &mut ReadMemory,
    ) -> Result<(Vec<Item>, Option<Rank>), ReadError> {
        let mut remaining = self.by_clock(app, limit, memory).await?;
        let is_wanted = |rank: Rank| before.is_none_or(|before| rank < before);
        remaining.retain(|(bound, _)| bound.0 > 0 || is_wanted(*bound));
        // One more than a page shows that another page follows.
        let mut best = BTreeMap::new();
        while let Some((highest, _)) = remaining.last()
            && (best.len() <= limit || best.keys().next() < Some(highest))
        {
            let count = (limit + 1 - best.len()).clamp(PREVIEWS_MIN, PREVIEWS_MAX);
            let batch = remaining.split_off(remaining.len().saturating_sub(count));
            let marked = batch
                .iter()
                .map(|(_, it)| (&it.listed.channel, it.member.read_seq));
            let (user, marked): (_, Vec<_>) = (self.user.as_str(), marked.collect());
            let mut previews = app.node.previews(user, &marked, consistency).await?;
            for ((mut at_ms, id), mut membership) in batch {
                let preview = previews.remove(&membership.listed.channel.group);
                if let Some(Preview { last, .. }) = &preview {
                    let last = last.as_ref().map(|it| &it.message);
                    at_ms = last.map_or(0, |it| it.timestamp_ms);
                    membership.head.seq = membership.head.seq.max(last.map_or(0, |it| it.seq));
                }
                if is_wanted((at_ms, id)) {
                    best.insert((at_ms, id), (membership, preview));
                }
                if best.len() > limit + 1 {
                    best.pop_first();
                }
            }
        }
        let next = best.keys().nth(1).copied().filter(|_| best.len() > limit);
        let mut items = Vec::new();
        for (membership, preview) in best.into_values().rev().take(limit) {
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

    /// Returns all memberships with an upper bound on their ranks, lowest first.
    async fn by_clock(
        &self,
        app: &App,
        limit: usize,
        memory: &mut ReadMemory,
    ) -> Result<Vec<(Rank, Membership)>, ReadError> {
        let (mut all, mut after) = (Vec::new(), None);
        loop {
            let page = self
                .next_memberships(app, &mut after, PAGE_RELATIONS)
                .await?;
            let count = all.len() + page.len();
            let bytes = MEMBERSHIP_BYTES * count + ITEM_BYTES * count.min(limit + PREVIEWS_MAX);
            memory.wait_for(bytes).await?;
            let channels: Vec<_> = page.iter().map(|it| &it.listed.channel).collect();
            let activity = app.node.activity(&channels).await?;
            for mut membership in page {
                let found = activity.get(&membership.listed.channel.group);
                membership.head = found.map_or(membership.head, |it| it.head);
                let with_messages = found.filter(|it| it.head.seq > it.head.trimmed);
                let bound = (
                    with_messages.map_or(0, |it| it.clock_ms),
                    membership.listed.channel.id,
                );
                all.extend(membership.is_shown().then_some((bound, membership)));
            }
            if after.is_none() {
                all.sort_unstable_by_key(|(bound, _)| *bound);
                return Ok(all);
            }
            tokio::task::yield_now().await;
        }
    }
}
