//! Reads and changes memberships, read marks and display names.

use std::time::Duration;

use accord_machine::directory;
use accord_machine::directory::ChangeMember;
use accord_machine::directory::MarkRead;
use accord_machine::directory::Object;
use accord_machine::directory::Profile;
use accord_machine::directory::SetDisplayName;
use accord_machine::directory::departures;
use accord_machine::directory::departures::Departures;
use accord_machine::directory::members;
use accord_machine::directory::members::Change;
use accord_machine::directory::members::ChannelIds;
use accord_machine::directory::members::Relation;
use accord_machine::directory::visibility;
use accord_machine::directory::visibility::Listed;
use accord_machine::directory::visibility::Visibility;
use accord_machine::names::Username;
use accord_storage::GroupId;

use super::Node;
use crate::api::Channel;
use crate::api::Consistency;
use crate::api::ExecuteResult;
use crate::api::ReadError;
use crate::api::WriteError;
use crate::api::storage_error;
use crate::controllers::deletion::confirm;
use crate::groups::heads;
use crate::groups::heads::Heads;

/// The time that a change waits for each peer to apply it. It bounds the delay that one slow node adds.
const SPREAD_DEADLINE: Duration = Duration::from_secs(1);

/// All reads here are local and stale. [`Node::catch_up_directory`] makes them current.
impl Node {
    /// Returns a channel's visibility, or `None` if this node does not know the channel.
    ///
    /// # Errors
    /// `Storage`.
    pub fn visibility(&self, (server, id): ChannelIds) -> Result<Option<Visibility>, ReadError> {
        visibility::of(&self.ctx().directory_rows(), &server, &id).map_err(storage_error)
    }

    /// Whether the cluster has ever had a private or direct channel.
    ///
    /// # Errors
    /// `Storage`.
    pub fn has_private_channels(&self) -> Result<bool, ReadError> {
        visibility::has_private(&self.ctx().directory_rows()).map_err(storage_error)
    }

    /// Returns the channel that a creation with these ids would create or find.
    ///
    /// # Errors
    /// `Storage`.
    pub fn current_channel(&self, (server, id): ChannelIds) -> Result<ChannelIds, ReadError> {
        let current = directory::current(&self.ctx().directory_rows(), Object::Channel(server, id));
        Ok((server, current.map_err(storage_error)?.id()))
    }

    /// Looks up a channel with its visibility.
    ///
    /// # Errors
    /// `Storage`.
    pub fn listed_channel(&self, (server, id): ChannelIds) -> Result<Option<Listed>, ReadError> {
        visibility::find(&self.ctx().directory_rows(), &server, &id).map_err(storage_error)
    }

    /// Lists a server's channels of one visibility. See [`visibility::list`].
    ///
    /// # Errors
    /// See [`ReadError`].
    pub async fn listed_channels(
        &self,
        server: [u8; 16],
        visibility: Visibility,
        after: Option<u64>,
        limit: usize,
    ) -> Result<Vec<Listed>, ReadError> {
        let replica = self
            .groups()
            .directory()
            .caught_up(Consistency::Stale)
            .await?;
        visibility::list(&replica.rows, &server, visibility, after, limit).map_err(storage_error)
    }

    /// Returns a user's relation to a channel.
    ///
    /// # Errors
    /// `Storage`.
    pub fn relation(&self, user: &Username, channel: ChannelIds) -> Result<Relation, ReadError> {
        let found = members::relation(&self.ctx().directory_rows(), user.as_str(), channel);
        Ok(found.map_err(storage_error)?.unwrap_or_default())
    }

    /// Returns the first server in which a user has a relation, by a stale, local read that never waits.
    #[must_use]
    pub fn first_server_of(&self, user: &Username) -> Option<[u8; 16]> {
        let replica = self.groups().directory().open_replica()?;
        let first = members::of_user(&replica.rows, user.as_str(), None, None, 1).ok()?;
        first.first().map(|((server, _), _)| *server)
    }

    /// Lists a user's relations. See [`members::of_user`].
    ///
    /// # Errors
    /// See [`ReadError`].
    pub async fn relations(
        &self,
        user: &Username,
        server: Option<[u8; 16]>,
        after: Option<ChannelIds>,
        limit: usize,
    ) -> Result<Vec<(ChannelIds, Relation)>, ReadError> {
        let replica = self
            .groups()
            .directory()
            .caught_up(Consistency::Stale)
            .await?;
        members::of_user(&replica.rows, user.as_str(), server, after, limit).map_err(storage_error)
    }

    /// Waits for changes to relations after the revision `seen`, and advances `seen`. Returns the changed
    /// relations, or `None` if any may have changed.
    ///
    /// # Errors
    /// `NoLeader` if the directory is not open on this node. See also [`ReadError`].
    pub async fn relations_changed(
        &self,
        seen: &mut u64,
    ) -> Result<Option<Vec<(String, ChannelIds)>>, ReadError> {
        self.follow_changes(seen, members::revision, members::changed)
            .await
    }

    /// Returns the number of the last departure.
    ///
    /// # Errors
    /// `Storage`.
    pub fn departure_count(&self) -> Result<u64, ReadError> {
        departures::count(&self.ctx().directory_rows()).map_err(storage_error)
    }

    /// Returns the departures after the number `seen`.
    ///
    /// # Errors
    /// `Storage`.
    pub fn departures_after(&self, seen: u64) -> Result<Departures, ReadError> {
        departures::after(&self.ctx().directory_rows(), seen).map_err(storage_error)
    }

    /// Changes a membership, a channel's grant or a read mark. Later reads on this node see the result, except for
    /// a read mark, on which no right depends.
    ///
    /// # Errors
    /// The operation's rejection, or a [`WriteError`].
    pub async fn change_member<'a>(
        &self,
        user: &'a Username,
        channel: ChannelIds,
        change: Change,
    ) -> ExecuteResult<ChangeMember<'a>> {
        if let Change::Read { seq } = change
            && self.has_mark_commands()
        {
            let mut marks = MarkRead::default();
            marks.push(channel, user.as_str(), seq);
            return Ok(self.mark_read(&marks).await?);
        }
        let operation = ChangeMember {
            user: user.as_str(),
            channel,
            change,
        };
        let directory = self.groups().directory();
        self.execute_in(&directory, &operation).await?;
        if matches!(change, Change::Read { .. }) {
            return Ok(());
        }
        // The leader's response can arrive before this node knows of the commit.
        let applied = directory.is_caught_up().await;
        applied.map_err(|_| WriteError::OutcomeUnknown.into())
    }

    /// Waits until the reachable nodes have applied the directory's committed changes. Best effort.
    pub async fn spread_directory(&self) {
        confirm::ask_peers(self.ctx(), SPREAD_DEADLINE).await;
    }

    /// # Errors
    /// `Storage`.
    pub fn profile(&self, user: &str) -> Result<Option<Profile>, ReadError> {
        Profile::of(&self.ctx().directory_rows(), user).map_err(storage_error)
    }

    /// Returns a number that grows whenever the local directory changes. Later reads see at least that version.
    ///
    /// # Errors
    /// `Storage`.
    pub fn directory_version(&self) -> Result<u64, ReadError> {
        let position = self.ctx().store.position(accord_machine::DIRECTORY);
        let applied = position.map_err(storage_error)?.applied;
        Ok(applied.map_or(0, |id| id.index))
    }

    /// Stores a display name, and waits until the reachable nodes show it.
    ///
    /// # Errors
    /// A [`WriteError`].
    pub async fn set_display_name<'a>(
        &self,
        operation: &SetDisplayName<'a>,
    ) -> ExecuteResult<SetDisplayName<'a>> {
        let directory = self.groups().directory();
        self.execute_in(&directory, operation).await?;
        let _ = tokio::join!(directory.is_caught_up(), self.spread_directory());
        Ok(())
    }

    /// Returns the heads of these channels without waking any. A channel is missing from the result if none of
    /// its replicas is reachable.
    ///
    /// # Errors
    /// `Storage`.
    pub async fn heads(&self, channels: &[&Channel]) -> Result<Heads, ReadError> {
        heads::of(self.groups(), channels).await
    }

    /// Returns the heads of the channels that are awake on any reachable node.
    pub async fn awake_heads(&self) -> Heads {
        heads::of_awake(self.groups()).await
    }

    /// Returns a lower bound on a channel's head, without contacting a peer.
    ///
    /// # Errors
    /// `Storage`.
    pub fn local_head(&self, channel: &Channel) -> Result<u64, ReadError> {
        Ok(heads::local(self.groups(), GroupId(channel.group))?
            .head
            .seq)
    }
}
