//! Adds and removes the members of a channel, and advances their read marks.

use std::sync::Arc;

use accord_raft::Channel;
use accord_raft::Consistency;
use accord_raft::ReadError;
use accord_raft::Share;
use accord_raft::Visibility;
use accord_raft::machine::directory::AdmitMember;
use accord_raft::machine::directory::ChangeMember;
use accord_raft::machine::directory::MEMBERS_LEVEL;
use accord_raft::machine::directory::RuleRejection;
use accord_raft::machine::directory::blocks::DIRECT_USERS_MAX;
use accord_raft::machine::directory::members::Change;
use accord_raft::machine::directory::members::RELATIONS_MAX;
use accord_raft::machine::directory::rules::List;
use accord_raft::names::Username;
use axum::http::StatusCode;
use uuid::Uuid;

use super::app::App;
use super::schedule;
use super::server_members;
use crate::access::Caller;
use crate::access::Refusal;
use crate::access::rights::Scope;
use crate::config::rights::Right;
use crate::config::rights::Rights;
use crate::protocol::problem::Kind;
use crate::protocol::problem::Problem;
use crate::protocol::problem::RetryAdvice;
use crate::protocol::problem::Subject;

const DIRECT_CONVERSATION: Kind = Kind::new(
    "direct-conversation",
    StatusCode::CONFLICT,
    "Not possible in a direct conversation",
);

/// The effect of a request to advance a read mark.
pub enum NextMark {
    /// The mark stays at this `seq`, which is 0 for a user who is not a member.
    Stored(u64),
    Higher(u64),
}

/// A channel whose members or rules a request changes.
pub struct Members<'a> {
    app: &'a App,
    channel: Arc<Channel>,
    pub visibility: Visibility,
}

impl<'a> Members<'a> {
    pub async fn of(app: &'a App, server: Uuid, channel: Uuid) -> Result<Members<'a>, Problem> {
        let channel = super::channel(app, server, channel).await?;
        let visibility = app.node.visibility((channel.server, channel.id));
        let visibility = visibility.and_then(|found| found.ok_or(ReadError::NotFound));
        Ok(Members {
            app,
            channel,
            visibility: visibility.map_err(read_failed)?,
        })
    }

    /// Adds a member. Anyone may join a public channel, or return to a direct conversation.
    ///
    /// `allow` must equal the member's current rights, which then stay, or the rights that joining results in.
    pub async fn add(
        &self,
        caller: &Caller,
        user: &Username,
        allow: Option<Rights>,
    ) -> Result<(), Problem> {
        if allow.is_some() {
            self.app.access.catch_up().await.map_err(read_failed)?;
        }
        let mut may_gain_rights = self.visibility == Visibility::Private;
        let relation = self
            .app
            .node
            .relation(user, (self.channel.server, self.channel.id));
        let relation = relation.map_err(read_failed)?;
        let (is_member, mut rights) = (relation.member.is_some(), Rights(relation.rights));
        if self.visibility == Visibility::Direct {
            if !is_member || !self.is_self(caller, user).await {
                return Err(fixed_users());
            }
        } else if !caller.manages(&self.app.access, self.scope()) {
            match (self.is_self(caller, user).await, self.visibility) {
                (true, Visibility::Public) => {}
                // Joining again would add the right to write.
                (true, _) if is_member => may_gain_rights = false,
                _ => return Err(self.needs_manage()),
            }
        }
        let keeps_rights = is_member && allow == Some(rights);
        let gains_rights = may_gain_rights && !keeps_rights;
        if gains_rights {
            rights = rights | Rights::from_iter([Right::Read, Right::Write]);
        }
        if allow.is_some_and(|allow| allow != rights || allow == Rights::default()) {
            return Err(cannot_apply_allow());
        }
        if self.visibility == Visibility::Private && !gains_rights {
            return Ok(());
        }
        let head = self.head().await?;
        self.admit(caller, user, Change::Join { head }).await
    }

    /// Removes a member. Anyone may leave.
    pub async fn remove(&self, caller: &Caller, user: &Username) -> Result<(), Problem> {
        let is_self = self.is_self(caller, user).await;
        let head = match self.visibility {
            Visibility::Direct if is_self => self.head().await?,
            Visibility::Direct => return Err(fixed_users()),
            _ if is_self || caller.manages(&self.app.access, self.scope()) => 0,
            _ => return Err(self.needs_manage()),
        };
        self.change(user, Change::Leave { head }).await?;
        if self.visibility == Visibility::Private {
            self.expel(user).await;
        }
        Ok(())
    }

    /// Replaces a user's granted rights.
    pub async fn grant(&self, caller: &Caller, user: &Username, rights: u8) -> Result<(), Problem> {
        if self.visibility == Visibility::Direct {
            return Err(fixed_users());
        }
        // A grant must not depend on the channel's replicas. Without them, all its messages count as unread.
        let head = self.head().await.unwrap_or(0);
        match rights {
            0 => self.change(user, Change::Grant { rights, head }).await?,
            _ => {
                self.admit(caller, user, Change::Grant { rights, head })
                    .await?
            }
        }
        match (self.visibility, rights) {
            (Visibility::Private, 0) => self.expel(user).await,
            (Visibility::Private, _) => self.app.node.spread_directory().await,
            _ => {}
        }
        Ok(())
    }

    /// Checks that the caller may block `user` in this direct conversation, or lift that block.
    pub async fn check_block(&self, caller: &Caller, user: &Username) -> Result<(), Problem> {
        let users = direct_users(self.app, &self.channel)
            .await
            .map_err(read_failed)?;
        let has = |name: &Username| users.iter().any(|it| it == name.as_str());
        match caller.acting_user() {
            Some(own) if users.len() == 2 && own != user && has(own) && has(user) => Ok(caller
                .require_user(&self.app.access, own, self.scope())
                .await?),
            _ => Err(Problem::new(
                DIRECT_CONVERSATION,
                "In a direct conversation, a ban is possible only between two users, and only of the other one.",
            )),
        }
    }

    /// Advances a member's read mark, at most to the head. A user who is not a member has no mark.
    pub async fn mark_read(&self, share: Share, user: &Username, seq: u64) -> Result<(), Problem> {
        let busy = || Problem::of_write(accord_raft::WriteError::Busy, RetryAdvice::Idempotent);
        let _slot = self.app.pools.marks.try_take(share, 1).ok_or_else(busy)?;
        match self.next_mark(user, seq).await? {
            NextMark::Higher(seq) => self.change(user, Change::Read { seq }).await,
            NextMark::Stored(_) => Ok(()),
        }
    }

    /// Compares `seq` with the user's mark and the head, and changes nothing.
    pub async fn next_mark(&self, user: &Username, seq: u64) -> Result<NextMark, Problem> {
        let ids = (self.channel.server, self.channel.id);
        let member = || {
            Ok::<_, Problem>(
                self.app
                    .node
                    .relation(user, ids)
                    .map_err(read_failed)?
                    .member,
            )
        };
        if member()?.is_none() {
            // The user may have just joined through another node.
            self.app.access.catch_up().await.map_err(read_failed)?;
        }
        let Some(member) = member()? else {
            return Ok(NextMark::Stored(0));
        };
        if seq <= member.read_seq {
            return Ok(NextMark::Stored(member.read_seq));
        }
        let seq = self.clamp(seq).await.map_err(read_failed)?;
        match seq > member.read_seq {
            true => Ok(NextMark::Higher(seq)),
            false => Ok(NextMark::Stored(member.read_seq)),
        }
    }

    pub fn scope(&self) -> Scope {
        self.channel.object().scope()
    }

    /// Makes the removal of a member take effect: on every reachable node, and for the scheduled messages.
    async fn expel(&self, user: &Username) {
        self.app.node.spread_directory().await;
        schedule::cancel_all_of(self.app, &self.channel, user).await;
    }

    /// Makes a change that may add the user to the channel.
    async fn admit(&self, caller: &Caller, user: &Username, change: Change) -> Result<(), Problem> {
        let (app, channel) = (self.app, (self.channel.server, self.channel.id));
        let admission = server_members::admission(app, caller, channel.0, self.visibility);
        let Some(admission) = admission.filter(|_| server_members::is_supported(app)) else {
            return self.change(user, change).await;
        };
        let user = user.as_str();
        let change = ChangeMember {
            user,
            channel,
            change,
        };
        let operation = AdmitMember { change, admission };
        let admitted = app.node.change_directory(&operation).await;
        admitted.map_err(|error| Problem::of_execute(error, RetryAdvice::Idempotent))
    }

    async fn change(&self, user: &Username, change: Change) -> Result<(), Problem> {
        let ids = (self.channel.server, self.channel.id);
        let changed = self.app.node.change_member(user, ids, change).await;
        changed.map_err(|error| Problem::of_execute(error, RetryAdvice::Idempotent))
    }

    /// Returns the lower of `seq` and the head. Any replica can show that a message exists. Only a linearizable read
    /// shows that it does not, because the reachable replicas may all lag.
    async fn clamp(&self, seq: u64) -> Result<u64, ReadError> {
        let (node, channel) = (&self.app.node, &self.channel);
        if seq <= node.local_head(channel)? || self.head().await.is_ok_and(|head| seq <= head) {
            return Ok(seq);
        }
        Ok(seq.min(node.head(channel, Consistency::Linearizable).await?))
    }

    async fn head(&self) -> Result<u64, Problem> {
        let heads = self
            .app
            .node
            .heads(&[&self.channel])
            .await
            .map_err(read_failed)?;
        let head = heads.get(&self.channel.group).ok_or(ReadError::NoLeader);
        Ok(head.map_err(read_failed)?.seq)
    }

    /// Whether the caller is `user`, or may act for that user.
    async fn is_self(&self, caller: &Caller, user: &Username) -> bool {
        caller.acting_user().is_none_or(|own| own == user)
            && caller
                .require_user(&self.app.access, user, self.scope())
                .await
                .is_ok()
    }

    fn needs_manage(&self) -> Problem {
        Refusal::MissingRight(Right::Manage, self.scope()).into()
    }
}

/// Checks that the cluster has members and read marks, and that the caller is not a stranger.
pub async fn require_available(app: &App, caller: &Caller) -> Result<(), Problem> {
    caller.require_identified(&app.access)?;
    require_level(app).await
}

pub async fn require_level(app: &App) -> Result<(), Problem> {
    let reached = app.node.require_level(MEMBERS_LEVEL).await;
    reached.map_err(|error| Problem::of_write(error, RetryAdvice::Idempotent))
}

/// Returns the user whose memberships a request concerns: the caller, or the one that `?username=` names.
pub async fn acting_user(app: &App, caller: &Caller, scope: Scope) -> Result<Username, Problem> {
    require_available(app, caller).await?;
    let user = caller.acting_user().ok_or_else(|| {
        Problem::bad_request(
            "This needs a user's token, or a valid name in the parameter \"username\".",
        )
    })?;
    caller.require_user(&app.access, user, scope).await?;
    Ok(user.clone())
}

/// Returns the users of a direct conversation, sorted by name.
pub async fn direct_users(app: &App, channel: &Channel) -> Result<Vec<String>, ReadError> {
    let scope = channel.object().scope();
    let users = app.node.listed(
        List::Members,
        scope,
        Consistency::Stale,
        "",
        DIRECT_USERS_MAX,
    );
    Ok(users.await?.into_iter().map(|(user, _)| user).collect())
}

/// Returns those of a direct conversation's users who have been removed from its server.
pub fn former_users(
    app: &App,
    channel: &Channel,
    users: &[String],
) -> Result<Vec<String>, ReadError> {
    let mut former = Vec::new();
    for user in users
        .iter()
        .filter_map(|it| Username::parse_subject(it).ok())
    {
        if app
            .node
            .relation(&user, (channel.server, channel.id))?
            .is_former()
        {
            former.push(user.as_str().to_owned());
        }
    }
    Ok(former)
}

pub(super) fn cannot_apply_allow() -> Problem {
    Problem::bad_request(
        "Adding a member cannot apply the field \"allow\"; nothing was written. Use PUT …/grants/USER, \
         which also adds the member.",
    )
}

pub(super) fn too_many_channels() -> Problem {
    Problem::new(
        super::rules::TOO_MANY_RULES,
        format!(
            "A user can be a member or have a grant in at most {RELATIONS_MAX} channels; nothing was written."
        ),
    )
}

impl From<RuleRejection> for Problem {
    fn from(RuleRejection::TooManyRules: RuleRejection) -> Problem {
        too_many_channels()
    }
}

pub(super) fn fixed_name() -> Problem {
    Problem::new(
        DIRECT_CONVERSATION,
        "A direct conversation is named after its users.",
    )
}

fn fixed_users() -> Problem {
    Problem::new(
        DIRECT_CONVERSATION,
        "The users of a direct conversation are fixed. Open another one, or create a private channel.",
    )
}

fn read_failed(error: ReadError) -> Problem {
    Problem::of_read(error, Subject::Channel)
}
