//! Reads many channels at once, and wakes none that is idle.

use accord_machine::channel::MATCH_BYTES_MAX;
use accord_machine::channel::Matches;
use accord_machine::channel::SearchQuery;

use super::Node;
use crate::api::Channel;
use crate::api::Consistency;
use crate::api::ReadError;
use crate::groups::history::ReadMemory;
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
}
