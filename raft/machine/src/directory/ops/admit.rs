//! Creates servers and channels, and adds members to channels, under the rules of `members_only` and of blocks.
//!
//! The state machine checks these rules, so that no request in flight can add a user after a removal or a block.

use bincode::{BorrowDecode, Decode, Encode};

use super::{
    ChangeMember, CreateServer, CreateWithMembers, CreateWithMembersRejection, DirectoryOp, State,
};
use crate::directory::blocks::{self, DIRECT_USERS_MAX};
use crate::directory::members::{self, ChannelIds, Relation};
use crate::directory::visibility::Visibility;
use crate::directory::{
    Channel, Object, PEOPLE_LEVEL, Server, USERNAME_BYTES_MAX, external_ids, generations,
    has_server, server_members,
};
use crate::{ApplyResult, MachineError, NoRejection, Operation, View};

/// The facts about a request that decide whom it may add to a channel.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, BorrowDecode)]
pub struct Admission<'a> {
    /// The user who adds the others, and whom they must not have blocked.
    pub sponsor: Option<&'a str>,
    /// A manager of the server, who need not be its member.
    pub manager: Option<&'a str>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum AdmissionRejection {
    Creation(CreateWithMembersRejection),
    /// The server is for members only, and a user is not a member.
    NotAMember,
    /// A user has blocked the sponsor.
    Blocked,
}

impl Admission<'_> {
    fn check(
        &self,
        view: &dyn View,
        server: [u8; 16],
        user: &str,
    ) -> Result<Result<(), AdmissionRejection>, MachineError> {
        if self.manager != Some(user)
            && server_members::is_members_only(view, server)?
            && !server_members::is_member(view, user, server)?
        {
            return Ok(Err(AdmissionRejection::NotAMember));
        }
        Ok(match self.sponsor {
            Some(sponsor) if blocks::exists(view, user, sponsor)? => {
                Err(AdmissionRejection::Blocked)
            }
            _ => Ok(()),
        })
    }
}

/// A [`CreateServer`] with further settings. They do not apply to a server that exists.
#[derive(Debug, Clone, PartialEq, Eq, Encode, BorrowDecode)]
pub struct CreateServerWith<'a> {
    pub server: CreateServer<'a>,
    pub external_id: Option<&'a str>,
    pub is_members_only: bool,
    /// The first member, unless that user is in too many servers.
    pub member: Option<&'a str>,
}

impl Operation for CreateServerWith<'_> {
    const LEVEL: u32 = PEOPLE_LEVEL;
    type Output = Server;
    type Rejection = NoRejection;
}

impl DirectoryOp for CreateServerWith<'_> {
    const LEAVES_TEXT: bool = false;

    fn names<'o>(&self, server: &'o mut Server) -> Option<(&'o mut String, &str)> {
        self.server.names(server)
    }

    fn is_within_limits(&self, rows: &dyn View) -> Result<bool, MachineError> {
        Ok(self.server.is_within_limits(rows)?
            && external_ids::fits(self.external_id)
            && self.member.is_none_or(|it| it.len() <= USERNAME_BYTES_MAX))
    }

    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        let id = generations::current(state.rows, Object::Server(self.server.id))?.id();
        let is_new = !has_server(state.rows, &id)?;
        let created = self.server.apply(state)?;
        if is_new {
            external_ids::set(state.rows, Object::Server(id), self.external_id);
            server_members::set_members_only(state.rows, id, self.is_members_only);
            if let Some(user) = self.member {
                let _ = server_members::add(state.rows, user, id)?;
            }
        }
        Ok(created)
    }
}

/// A [`CreateWithMembers`] that checks its members. If a direct conversation exists, it may readmit former users.
#[derive(Debug, Clone, PartialEq, Eq, Encode, BorrowDecode)]
pub struct CreateAdmitting<'a> {
    /// Boxed, to keep the commands small.
    pub creation: Box<CreateWithMembers<'a>>,
    /// `None` for an import, which checks nothing and readmits nobody.
    pub admission: Option<Admission<'a>>,
    pub external_id: Option<&'a str>,
    /// The users of an imported direct conversation who have no access to it.
    pub former_users: Vec<&'a str>,
}

impl Operation for CreateAdmitting<'_> {
    const LEVEL: u32 = PEOPLE_LEVEL;
    type Output = Channel;
    type Rejection = AdmissionRejection;
}

impl DirectoryOp for CreateAdmitting<'_> {
    const LEAVES_TEXT: bool = false;

    fn names<'o>(&self, channel: &'o mut Channel) -> Option<(&'o mut String, &str)> {
        self.creation.names(channel)
    }

    fn is_within_limits(&self, rows: &dyn View) -> Result<bool, MachineError> {
        Ok(self.creation.is_within_limits(rows)?
            && external_ids::fits(self.external_id)
            && self.former_users.len() <= DIRECT_USERS_MAX)
    }

    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        let (creation, server) = (&self.creation, self.creation.channel.server);
        if let Some(existing) = creation.channel.existing(state.rows)? {
            return Ok(match (&self.admission, creation.visibility) {
                (Some(admission), Visibility::Direct) => self
                    .reopen(state, admission, (server, existing.id))?
                    .map(|()| existing),
                _ => Ok(existing),
            });
        }
        if let Some(admission) = &self.admission {
            for (user, _) in &creation.members {
                if let Err(rejection) = admission.check(state.rows, server, user)? {
                    return Ok(Err(rejection));
                }
            }
        }
        let channel = match creation.apply(state)? {
            Ok(channel) => channel,
            Err(rejection) => return Ok(Err(AdmissionRejection::Creation(rejection))),
        };
        external_ids::set(state.rows, channel.object(), self.external_id);
        for user in &self.former_users {
            let end = |it: Relation| it.ended(creation.visibility);
            rewrite(state, user, (server, channel.id), end)?;
        }
        Ok(Ok(channel))
    }
}

impl CreateAdmitting<'_> {
    /// Opens an existing direct conversation. Its history may have grown since a user's removal, so that user only asks to
    /// return. A user who has stayed readmits those who have asked or are members of the server. If nobody has stayed, all
    /// return once all have asked.
    fn reopen(
        &self,
        state: &mut State<'_, '_>,
        admission: &Admission<'_>,
        direct: ChannelIds,
    ) -> Result<Result<(), AdmissionRejection>, MachineError> {
        let mut former = Vec::new();
        for &(user, _) in &self.creation.members {
            let relation = members::relation(state.rows, user, direct)?;
            former.extend(relation.filter(Relation::is_former).map(|it| (user, it)));
        }
        let mut asker = former
            .iter_mut()
            .find(|(user, _)| admission.sponsor == Some(user));
        if let Some((user, relation)) = &mut asker {
            let mut is_blocked = relation.is_banned;
            for (other, _) in &self.creation.members {
                is_blocked |= blocks::exists(state.rows, other, user)?;
            }
            if is_blocked {
                return Ok(Err(AdmissionRejection::Blocked));
            }
            if let Err(rejection) = admission.check(state.rows, direct.0, user)? {
                return Ok(Err(rejection));
            }
            *relation = relation.returning();
            rewrite(state, user, direct, Relation::returning)?;
            let returning = former.iter().filter(|(_, it)| it.is_returning());
            if returning.count() < self.creation.members.len() {
                return Ok(Ok(()));
            }
        }
        for (user, relation) in former {
            if (relation.is_returning() || server_members::is_member(state.rows, user, direct.0)?)
                && admission.check(state.rows, direct.0, user)?.is_ok()
            {
                rewrite(state, user, direct, Relation::readmitted)?;
            }
        }
        Ok(Ok(()))
    }
}

/// Changes the relation of one of a direct conversation's users. It exists, so no limit applies.
fn rewrite(
    state: &mut State<'_, '_>,
    user: &str,
    direct: ChannelIds,
    change: impl FnOnce(Relation) -> Relation,
) -> Result<(), MachineError> {
    members::update(state.rows, user, direct, change)?.map_err(|_| MachineError::Row("relation"))
}

/// A [`ChangeMember`] that checks a user who has neither a grant nor a membership in the channel yet.
#[derive(Debug, Clone, PartialEq, Eq, Encode, BorrowDecode)]
pub struct AdmitMember<'a> {
    pub change: ChangeMember<'a>,
    pub admission: Admission<'a>,
}

impl Operation for AdmitMember<'_> {
    const LEVEL: u32 = PEOPLE_LEVEL;
    type Output = ();
    type Rejection = AdmissionRejection;
}

impl DirectoryOp for AdmitMember<'_> {
    const LEAVES_TEXT: bool = false;

    fn is_within_limits(&self, rows: &dyn View) -> Result<bool, MachineError> {
        self.change.is_within_limits(rows)
    }

    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        let ChangeMember { user, channel, .. } = self.change;
        let relation = members::relation(state.rows, user, channel)?;
        if !relation.is_some_and(|it| it.is_counted())
            && let Err(rejection) = self.admission.check(state.rows, channel.0, user)?
        {
            return Ok(Err(rejection));
        }
        let too_many = AdmissionRejection::Creation(CreateWithMembersRejection::TooManyChannels);
        Ok(self.change.apply(state)?.map_err(|_| too_many))
    }
}
