//! Creates channels with members, and changes memberships, read marks and preferences.

use bincode::{BorrowDecode, Decode, Encode};

use super::{CreateChannel, CreateChannelRejection, DirectoryOp, State};
use crate::directory::members::{self, Change, ChannelIds, Member, Relation};
use crate::directory::rules::{self, RuleRejection};
use crate::directory::visibility::{self, Visibility};
use crate::directory::{Avoided, Channel, MEMBERS_LEVEL, PEOPLE_LEVEL, USERNAME_BYTES_MAX};
use crate::{ApplyResult, MachineError, NoRejection, Operation, View};

/// The maximum number of members that a creation adds, besides the creator. It bounds the size of the command.
pub const FIRST_MEMBERS_MAX: usize = 200;

/// Creates a channel with its first members. If the channel exists, changes nothing and returns it.
#[derive(Debug, Clone, PartialEq, Eq, Encode, BorrowDecode)]
pub struct CreateWithMembers<'a> {
    pub channel: CreateChannel<'a>,
    pub avoided: Avoided,
    pub visibility: Visibility,
    /// Each member, with the rights that it gets in addition to those of a membership.
    pub members: Vec<(&'a str, u8)>,
}

/// The reason why a channel with members was not created.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum CreateWithMembersRejection {
    Channel(CreateChannelRejection),
    /// One of the members has reached [`members::RELATIONS_MAX`].
    TooManyChannels,
}

impl Operation for CreateWithMembers<'_> {
    const LEVEL: u32 = MEMBERS_LEVEL;
    type Output = Channel;
    type Rejection = CreateWithMembersRejection;
}

impl DirectoryOp for CreateWithMembers<'_> {
    const LEAVES_TEXT: bool = false;

    fn names<'o>(&self, channel: &'o mut Channel) -> Option<(&'o mut String, &str)> {
        self.channel.names(channel)
    }

    fn is_within_limits(&self, rows: &dyn View) -> Result<bool, MachineError> {
        let mut names = self.members.iter().map(|(user, _)| user);
        Ok(self.channel.is_within_limits(rows)?
            && self.members.len() <= FIRST_MEMBERS_MAX + 1
            && names.all(|user| user.len() <= USERNAME_BYTES_MAX))
    }

    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        if let Some(existing) = self.channel.existing(state.rows)? {
            return Ok(Ok(existing));
        }
        for (user, _) in &self.members {
            if !members::has_room(state.rows, user)? {
                return Ok(Err(CreateWithMembersRejection::TooManyChannels));
            }
        }
        let channel = match self.channel.create(state, &self.avoided, self.visibility)? {
            Ok(channel) => channel,
            Err(rejection) => return Ok(Err(CreateWithMembersRejection::Channel(rejection))),
        };
        let mut of_members = 0;
        if !self.visibility.is_public() {
            visibility::record_private(state.rows);
            of_members = rules::READ | rules::WRITE;
        }
        for (user, rights) in &self.members {
            let add = |old: Relation| Relation {
                rights: old.rights | of_members | rights,
                member: Some(Member::default()),
                ..old
            };
            members::update(state.rows, user, (channel.server, channel.id), add)?
                .map_err(|_| MachineError::Row("relation count"))?;
        }
        Ok(Ok(channel))
    }
}

/// Changes a user's relation to a channel. It is idempotent.
#[derive(Debug, Clone, PartialEq, Eq, Encode, BorrowDecode)]
pub struct ChangeMember<'a> {
    pub user: &'a str,
    pub channel: ChannelIds,
    pub change: Change,
}

impl Operation for ChangeMember<'_> {
    const LEVEL: u32 = MEMBERS_LEVEL;
    type Output = ();
    type Rejection = RuleRejection;
}

impl DirectoryOp for ChangeMember<'_> {
    const LEAVES_TEXT: bool = false;

    fn is_within_limits(&self, _: &dyn View) -> Result<bool, MachineError> {
        Ok(self.user.len() <= USERNAME_BYTES_MAX)
    }

    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        // A deletion has removed the channel's relations, or will. One that is added now would stay forever.
        let Some(found) = visibility::find(state.rows, &self.channel.0, &self.channel.1)? else {
            return Ok(Ok(()));
        };
        let change = |old: Relation| old.changed(self.change, found.visibility);
        members::update(state.rows, self.user, self.channel, change)
    }
}

/// Sets a member's preferences. `None` keeps one. It changes nothing for a user who is not a member.
#[derive(Debug, Clone, PartialEq, Eq, Encode, BorrowDecode)]
pub struct SetPreferences<'a> {
    pub user: &'a str,
    pub channel: ChannelIds,
    pub is_muted: Option<bool>,
    pub is_marked_unread: Option<bool>,
}

impl Operation for SetPreferences<'_> {
    const LEVEL: u32 = PEOPLE_LEVEL;
    type Output = ();
    type Rejection = NoRejection;
}

impl DirectoryOp for SetPreferences<'_> {
    const LEAVES_TEXT: bool = false;

    fn is_within_limits(&self, _: &dyn View) -> Result<bool, MachineError> {
        Ok(self.user.len() <= USERNAME_BYTES_MAX)
    }

    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        let found = members::relation(state.rows, self.user, self.channel)?;
        if let Some(mut relation) = found.filter(|it| !it.is_former())
            && let Some(Member {
                preferences: it, ..
            }) = &mut relation.member
        {
            it.is_muted = self.is_muted.unwrap_or(it.is_muted);
            it.is_marked_unread = self.is_marked_unread.unwrap_or(it.is_marked_unread);
            members::update(state.rows, self.user, self.channel, |_| relation)?
                .map_err(|_| MachineError::Row("relation count"))?;
        }
        Ok(Ok(()))
    }
}
