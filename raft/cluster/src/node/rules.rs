//! Reads and changes grants and bans.

use std::sync::Arc;

use accord_machine::MachineError;
use accord_machine::Operation;
use accord_machine::View;
use accord_machine::channel::Ban;
use accord_machine::directory::BanChange;
use accord_machine::directory::BanRejection;
use accord_machine::directory::ChangeBan;
use accord_machine::directory::ChangeRule;
use accord_machine::directory::RULES_LEVEL;
use accord_machine::directory::members::ChannelIds;
use accord_machine::directory::rules;
use accord_machine::directory::rules::Change;
use accord_machine::directory::rules::List;
use accord_machine::directory::rules::Rule;
use accord_machine::directory::rules::Scope;
use accord_machine::names::Username;
use accord_storage::GroupId;
use uuid::Uuid;

use super::Node;
use crate::api::Channel;
use crate::api::Consistency;
use crate::api::ExecuteError;
use crate::api::ReadError;
use crate::api::RuleError;
use crate::api::WriteError;
use crate::api::storage_error;
use crate::controllers::bans;

/// The maximum number of attempts to copy a ban into its channel while concurrent requests change it.
const COPIES_MAX: usize = 4;

impl Node {
    /// Returns the rules of a user that can apply in `scope`, by a stale, local read.
    ///
    /// # Errors
    /// `Storage`.
    pub fn rules(&self, user: &Username, scope: Scope) -> Result<Vec<Rule>, ReadError> {
        rules::in_scope(&self.ctx().directory_rows(), user.as_str(), scope).map_err(storage_error)
    }

    /// Lists the grants, bans or members in a scope. See [`rules::listed`].
    ///
    /// # Errors
    /// See [`ReadError`].
    pub async fn listed(
        &self,
        list: List,
        scope: Scope,
        consistency: Consistency,
        after: &str,
        limit: usize,
    ) -> Result<Vec<(String, u8)>, ReadError> {
        let replica = self.groups().directory().caught_up(consistency).await?;
        rules::listed(&replica.rows, list, scope, after, limit).map_err(storage_error)
    }

    /// Waits for rule changes after the revision `seen`, and advances `seen`. Returns the affected users, or
    /// `None` if any user may be affected.
    ///
    /// # Errors
    /// `NoLeader` if the directory is not open on this node. See also [`ReadError`].
    pub async fn rules_changed(&self, seen: &mut u64) -> Result<Option<Vec<String>>, ReadError> {
        let mut latest = *seen;
        let users = self.follow_changes(&mut latest, rules::revision, rules::changed);
        let users = users.await?;
        // A deletion removes grants too. Its sockets must close as "not found", not as "forbidden".
        self.groups().wait_for_deletions().await?;
        *seen = latest;
        Ok(users)
    }

    /// Waits until one of the directory's change logs has passed the revision `seen`, and advances `seen`.
    /// Returns the changes, or `None` if the log has dropped some of them.
    pub(super) async fn follow_changes<T>(
        &self,
        seen: &mut u64,
        revision: fn(&dyn View) -> Result<u64, MachineError>,
        changed: fn(&dyn View, u64) -> Result<Option<T>, MachineError>,
    ) -> Result<Option<Vec<T>>, ReadError> {
        let replica = self.groups().directory().open_replica();
        let mut progress = replica.ok_or(ReadError::NoLeader)?.consensus.progress();
        let rows = self.ctx().directory_rows();
        loop {
            let latest = revision(&rows).map_err(storage_error)?;
            if latest > *seen {
                let changes = (*seen + 1..=latest).map(|revision| changed(&rows, revision));
                let changes = changes.collect::<Result<_, _>>().map_err(storage_error)?;
                *seen = latest;
                return Ok(changes);
            }
            progress.changed().await.map_err(|_| ReadError::Stopping)?;
        }
    }

    /// Changes a grant or ban. It is idempotent. For compatibility, the first change raises the feature level
    /// to [`RULES_LEVEL`]; no other operation may raise the level.
    ///
    /// # Errors
    /// See [`RuleError`].
    pub async fn change_rule(
        &self,
        user: &Username,
        scope: Scope,
        change: Change,
    ) -> Result<(), RuleError> {
        if self.feature_level() < RULES_LEVEL {
            self.raise_feature_level_to(RULES_LEVEL).await?;
        }
        if let (Scope::Channel(server, channel), Change::Ban(is_banned)) = (scope, change)
            && self.check_level(ChangeBan::LEVEL).is_ok()
        {
            let change = BanChange::of(is_banned);
            return self.change_ban(user, (server, channel), change).await;
        }
        let operation = ChangeRule {
            user: user.as_str(),
            scope,
            change,
        };
        match self
            .execute_in(&self.groups().directory(), &operation)
            .await
        {
            Ok(()) => {}
            Err(ExecuteError::Rejected(rejection)) => return Err(RuleError::Rejected(rejection)),
            Err(ExecuteError::Write(error)) => return Err(error.into()),
        }
        if let (Scope::Channel(_, channel), Change::Ban(is_banned)) = (scope, change) {
            // The directory has already changed, so any failure here leaves the outcome unknown.
            let copied = self
                .copy_ban(user, scope, Uuid::from_bytes(channel), is_banned)
                .await;
            copied.ok_or(WriteError::OutcomeUnknown)?;
        }
        // The leader's response can arrive before this node knows of the commit, and the caller's next request must
        // see the change.
        let applied = self.groups().directory().is_caught_up().await;
        applied.map_err(|_| WriteError::OutcomeUnknown.into())
    }

    /// Removes the copy of a ban from the channel's log, where it would reject imported history. The directory still
    /// enforces the ban, as it does a server's. The next ban restores the copy.
    ///
    /// # Errors
    /// See [`RuleError`].
    pub async fn allow_import(
        &self,
        user: &Username,
        channel: &Arc<Channel>,
    ) -> Result<(), RuleError> {
        // Every node must enforce the ban by itself from now on.
        self.spread_directory().await;
        if self.check_level(ChangeBan::LEVEL).is_ok() {
            let ids = (channel.server, channel.id);
            return self.change_ban(user, ids, BanChange::AllowImport).await;
        }
        let removal = Ban {
            user: user.as_str(),
            is_banned: false,
        };
        let removed = self.execute(channel, &removal).await;
        Ok(removed.map_err(ExecuteError::into_write)?)
    }

    /// Changes a channel ban in the directory, and then in the channel. If the second step fails, a controller
    /// finishes it.
    async fn change_ban(
        &self,
        user: &Username,
        channel: ChannelIds,
        change: BanChange,
    ) -> Result<(), RuleError> {
        let operation = ChangeBan {
            user: user.as_str(),
            channel,
            change,
            now_ms: self.now_ms(),
        };
        let directory = self.groups().directory();
        let group = self
            .execute_in(&directory, &operation)
            .await
            .map_err(|error| match error {
                ExecuteError::Rejected(BanRejection::Rule(rejection)) => {
                    RuleError::Rejected(rejection)
                }
                ExecuteError::Rejected(BanRejection::Backlog) => WriteError::Busy.into(),
                ExecuteError::Write(error) => error.into(),
            })?;
        let copied = async {
            directory.is_caught_up().await?;
            match group {
                Some(group) => bans::copy(self.groups(), GroupId(group)).await,
                None => Ok(()),
            }
        };
        copied.await.map_err(|_| WriteError::OutcomeUnknown.into())
    }

    /// Copies a ban into the channel's log below the level of [`ChangeBan`]. Concurrent changes may reach the two logs in
    /// different orders. The one that reaches the channel last detects that by rereading the directory, and
    /// corrects it.
    async fn copy_ban(
        &self,
        user: &Username,
        scope: Scope,
        channel: Uuid,
        mut is_banned: bool,
    ) -> Option<()> {
        let channel = self.find_channel(channel).await.ok()?;
        for _ in 0..COPIES_MAX {
            let ban = Ban {
                user: user.as_str(),
                is_banned,
            };
            self.execute(&channel, &ban).await.ok()?;
            self.groups().directory().is_caught_up().await.ok()?;
            let rules = self.rules(user, scope).ok()?;
            if is_banned
                == rules
                    .iter()
                    .any(|rule| rule.scope == scope && rule.is_banned)
            {
                return Some(());
            }
            is_banned = !is_banned;
        }
        None
    }
}
