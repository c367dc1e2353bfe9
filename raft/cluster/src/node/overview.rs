//! Reads many channels at once, and wakes none that is idle.

use std::collections::BTreeMap;

use accord_machine::channel::MATCH_BYTES_MAX;
use accord_machine::channel::Matches;
use accord_machine::channel::SearchQuery;

use super::Node;
use crate::api::Channel;
use crate::api::Consistency;
use crate::api::ReadError;
use crate::fair::Permit;
use crate::groups::heads;
use crate::groups::heads::Activity;
use crate::groups::history::ReadMemory;
use crate::groups::previews;
use crate::groups::previews::Previews;
use crate::groups::search;

/// The memory that a read needs for each of its channels: the record, the replicas' positions and a cursor.
const CHANNEL_BYTES: usize = 512;

impl Node {
    /// Returns a page of the matches in at most [`SEARCH_CHANNELS_MAX`](crate::SEARCH_CHANNELS_MAX) channels of one
    /// server.
    ///
    /// # Errors
    /// `NoLeader` if one of the channels cannot be read, or `Busy`. See also [`ReadError`].
    pub async fn search(
        &self,
        memory: &mut ReadMemory,
        channels: &[&Channel],
        query: &SearchQuery,
        consistency: Consistency,
    ) -> Result<Matches, ReadError> {
        // The texts are in memory twice while they are encoded.
        let bytes = 2 * MATCH_BYTES_MAX + CHANNEL_BYTES * channels.len();
        memory.wait_for(bytes).await?;
        let share = memory.permit.share();
        search::of(self.groups(), share, channels, query, consistency).await
    }

    /// Waits for a turn in the pool `scans`, for one slice of a list that precedes a read of many channels.
    ///
    /// # Errors
    /// `Busy`.
    pub async fn scan_turn(&self, memory: &ReadMemory) -> Result<Permit, ReadError> {
        search::take_turn(self.groups(), memory.permit.share()).await
    }

    /// Like [`Node::heads`], but also returns each channel's times. [`Activity::posted_ms`] is exact in the channels whose
    /// clocks have reached `exact_from_ms`.
    ///
    /// # Errors
    /// `Storage`.
    pub async fn activity(
        &self,
        channels: &[&Channel],
        exact_from_ms: Option<u64>,
    ) -> Result<BTreeMap<u64, Activity>, ReadError> {
        heads::activity(self.groups(), channels, exact_from_ms).await
    }

    /// Returns the previews of at most [`PREVIEWS_MAX`](crate::PREVIEWS_MAX) channels. Each comes with the user's read
    /// mark.
    ///
    /// # Errors
    /// `Storage`.
    pub async fn previews(
        &self,
        user: &str,
        marked: &[(&Channel, u64)],
        consistency: Consistency,
    ) -> Result<Previews, ReadError> {
        previews::of(self.groups(), user, marked, consistency).await
    }
}
