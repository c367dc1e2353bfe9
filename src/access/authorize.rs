//! Checks a caller's rights against this node's copy of the directory.
//!
//! Invariant: a caller that a private channel does not admit gets the same refusal as for a channel that does not
//! exist. No check passes for a channel that this node does not know, because it may be a new private one.

use std::borrow::Cow;

use accord_raft::ReadError;
use accord_raft::Visibility;
use accord_raft::machine::directory::MEMBERS_LEVEL;
use accord_raft::names::NameError;
use accord_raft::names::Username;

use super::Access;
use super::Caller;
use super::Identity;
use super::Refusal;
use super::rights::Denial;
use super::rights::Grant;
use super::rights::Id;
use super::rights::Rule;
use super::rights::Scope;
use super::rights::applicable_grants;
use super::rights::effective_rights;
use crate::config::rights::Right;
use crate::config::rights::Rights;

/// The rights that a caller can take over from the member for whom it acts.
const MEMBER_RIGHTS: [Right; 2] = [Right::Read, Right::Write];

pub type NameParser = fn(&str) -> Result<Username, NameError>;

/// The users whose scheduled messages and agent jobs a request covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Authors<'a> {
    All,
    Only(&'a Username),
    Nobody,
}

impl Authors<'_> {
    pub fn include(self, author: &str) -> bool {
        match self {
            Authors::All => true,
            Authors::Only(name) => name.as_str() == author,
            Authors::Nobody => false,
        }
    }
}

impl Access {
    /// Returns the visibility of a scope's channel, or `None` if this node does not know the channel. Any other
    /// scope is public.
    pub fn visibility(&self, scope: Scope) -> Result<Option<Visibility>, ReadError> {
        match scope {
            Scope::Channel(server, channel) => self.node.visibility((server, channel)),
            Scope::All | Scope::Server(_) => Ok(Some(Visibility::Public)),
        }
    }

    /// Returns a user's rules for a scope. In a conversation of two, the other user's block counts as a ban.
    pub(super) fn rules_in(
        &self,
        user: &Username,
        scope: Scope,
        visibility: Visibility,
    ) -> Result<Vec<Rule>, ReadError> {
        let mut rules = self.node.rules(user, scope)?;
        if let (Scope::Channel(server, channel), Visibility::Direct) = (scope, visibility)
            && self.node.is_blocked_in(user.as_str(), (server, channel))?
        {
            rules.push(Rule {
                scope,
                rights: 0,
                is_banned: true,
            });
        }
        Ok(rules)
    }
}

impl Caller {
    /// Brings the local directory up to date before a user's rights are checked.
    ///
    /// This happens once after startup, because the node may have missed any number of bans. It also happens
    /// whenever `manages` is true. Otherwise a banned manager could lift the ban through a node that has not
    /// applied it yet.
    pub async fn catch_up(&self, access: &Access, manages: bool) -> Result<(), Refusal> {
        if self.user().is_some() && (manages || !access.contact.has_caught_up()) {
            access.catch_up().await?;
        }
        Ok(())
    }

    /// Checks that the caller has `right` in `scope`, using the local directory.
    pub fn check(&self, access: &Access, right: Right, scope: Scope) -> Result<(), Refusal> {
        self.rights_with(access, right, scope).map(drop)
    }

    /// Like `check`, and returns all of the caller's rights in `scope`.
    pub fn rights_with(
        &self,
        access: &Access,
        right: Right,
        scope: Scope,
    ) -> Result<Rights, Refusal> {
        let visibility = access.visibility(scope)?;
        // Check this first, so that a later catch-up cannot vouch for rules that were read before it.
        let is_current =
            visibility.is_some_and(Visibility::is_public) || access.contact.is_current();
        let rules = match (self.user(), visibility) {
            (Some(user), Some(visibility)) => access.rules_in(user, scope, visibility)?,
            _ => self.rules(access, scope)?,
        };
        let grants = self.grants_in(access, &rules, scope)?;
        let as_public = || {
            let rights = effective_rights(&grants, &rules, scope, Visibility::Public)?;
            self.demand(rights, right, scope)
        };
        match visibility {
            Some(Visibility::Public) => return as_public(),
            // A 401 reveals nothing, and tells the client what to do.
            _ if self.identity == Identity::Anonymous => drop(as_public()?),
            // Without private channels, the refusal can hide whether a public one exists.
            None if !access.node.has_private_channels()? => drop(as_public()?),
            Some(_) | None => {}
        }
        let Some(visibility) = visibility else {
            // A ban from the server is reported for a private channel too.
            effective_rights(&grants, &rules, scope, Visibility::Private)?;
            return Err(Refusal::Hidden);
        };
        let rights = match effective_rights(&grants, &rules, scope, visibility) {
            Err(Denial::Hidden) => self.borrowed_rights(access, &rules, scope, visibility)?,
            rights => rights?,
        };
        match is_current {
            true => self.demand(rights, right, scope),
            false => Err(Refusal::NoContact),
        }
    }

    /// Like `check`, but confirms a denial with a linearizable read. The right may have just been granted, or the
    /// channel created, through another node.
    pub async fn require(
        &self,
        access: &Access,
        right: Right,
        scope: Scope,
    ) -> Result<(), Refusal> {
        match self.check(access, right, scope) {
            Err(Refusal::Hidden | Refusal::NoContact) => {}
            Err(_) if self.user().is_some() || self.acting_as.is_some() && self.is_open => {}
            checked => return checked,
        }
        access.catch_up().await?;
        self.check(access, right, scope)
    }

    /// Rejects a caller that no later grant could allow to read in `scope`: one that lacks a required token, or is
    /// banned.
    pub fn check_admissible(&self, access: &Access, scope: Scope) -> Result<(), Refusal> {
        match self.check(access, Right::Read, scope) {
            Err(Refusal::MissingRight(..)) => Ok(()),
            checked => checked,
        }
    }

    /// Like `check_admissible`, but confirms a ban with a linearizable read.
    pub async fn require_admissible(&self, access: &Access, scope: Scope) -> Result<(), Refusal> {
        if self.user().is_some() && self.check_admissible(access, scope).is_err() {
            access.catch_up().await?;
        }
        self.check_admissible(access, scope)
    }

    /// Checks that the caller may delete a channel. A server's manager may delete one that is hidden from it. A
    /// repeated request must pass too, although its channel is gone.
    pub async fn require_deletion(&self, access: &Access, scope: Scope) -> Result<(), Refusal> {
        let checked = self.require(access, Right::Manage, scope).await;
        let (Err(_), Scope::Channel(server, _)) = (&checked, scope) else {
            return checked;
        };
        let may_delete = match access.visibility(scope)? {
            Some(Visibility::Direct) => self
                .check(access, Right::Manage, Scope::Server(server))
                .is_ok(),
            None => self.inherited_rights(access, scope)?.allow(Right::Manage),
            Some(_) => false,
        };
        if may_delete { Ok(()) } else { checked }
    }

    /// Parses the name under which the caller wants to act. Only a token can have a long name, so an anonymous
    /// caller cannot choose one.
    pub fn parse_name(&self, access: &Access, name: &str) -> Result<Username, NameError> {
        self.name_parser(access)(name)
    }

    pub fn name_parser(&self, access: &Access) -> NameParser {
        match self.name().is_some() && access.node.feature_level() >= MEMBERS_LEVEL {
            true => |name| Username::parse_subject(name),
            false => |name| Username::parse(name),
        }
    }

    /// Checks that the caller may act under `name`, and that `name` is not banned. An anonymous caller is bound by
    /// that user's membership too.
    pub fn check_name(
        &self,
        access: &Access,
        name: &Username,
        scope: Scope,
    ) -> Result<(), Refusal> {
        match self.name() {
            Some(own) if own == name => return Ok(()),
            Some(_)
                if !self
                    .inherited_rights(access, scope)?
                    .allow(Right::Impersonate) =>
            {
                return Err(Refusal::MissingRight(Right::Impersonate, scope));
            }
            // No client can then create a ban or a private channel, so skip the lookups.
            None if !access.has_rules() => return Ok(()),
            Some(_) | None => {}
        }
        let visibility = access.visibility(scope)?.unwrap_or(Visibility::Public);
        let rules = access.rules_in(name, scope, visibility)?;
        let rights = match effective_rights(&[], &rules, scope, visibility) {
            // The user need not be a member, but a ban in the channel still applies.
            Err(Denial::Hidden) if self.name().is_some() => {
                effective_rights(&[], &rules, scope, Visibility::Public)
            }
            rights => rights,
        };
        match rights {
            Err(Denial::Banned) if self.imports(access, scope) => Ok(()),
            rights => Ok(rights.map(drop)?),
        }
    }

    /// Whether the request imports history. Its author may have been banned or blocked since.
    pub fn imports(&self, access: &Access, scope: Scope) -> bool {
        let suffices = |it: Rights| it.allow(Right::Manage) && it.allow(Right::Impersonate);
        self.claims_import && self.inherited_rights(access, scope).is_ok_and(suffices)
    }

    /// Like `check_name`, but confirms a denial with a linearizable read.
    pub async fn require_name(
        &self,
        access: &Access,
        name: &Username,
        scope: Scope,
    ) -> Result<(), Refusal> {
        match self.check_name(access, name, scope) {
            Err(Refusal::Banned | Refusal::Hidden) => {
                access.catch_up().await?;
                self.check_name(access, name, scope)
            }
            checked => checked,
        }
    }

    /// Like `require_name`, for a user's memberships. An API key may post under its own name, but is not the user
    /// of that name.
    pub async fn require_user(
        &self,
        access: &Access,
        user: &Username,
        scope: Scope,
    ) -> Result<(), Refusal> {
        if matches!(self.identity, Identity::Key(_)) {
            self.demand(
                self.inherited_rights(access, scope)?,
                Right::Impersonate,
                scope,
            )?;
        }
        self.require_name(access, user, scope).await
    }

    /// Checks that the caller is one of a direct conversation's users, even if the other has blocked it. It can then
    /// block that user too.
    pub async fn require_participant(
        &self,
        access: &Access,
        server: Id,
        channel: Id,
    ) -> Result<(), Refusal> {
        match self
            .require(access, Right::Read, Scope::Channel(server, channel))
            .await
        {
            Err(Refusal::Banned) => self.check_admissible(access, Scope::Server(server)),
            checked => checked,
        }
    }

    /// Whether the caller may learn the ids of the channels that `name` has left in a server. Those channels no longer
    /// admit `name`, and may have been deleted.
    pub fn may_see_departures(&self, access: &Access, name: &Username, server: Id) -> bool {
        let scope = Scope::Server(server);
        let Ok(rights) = self.inherited_rights(access, scope) else {
            return false;
        };
        self.user() == Some(name)
            || rights.allow(Right::Read)
                && self.borrowed_name(access, scope) == Some(name)
                && self.check_name(access, name, scope).is_ok()
    }

    /// Whether the caller may see and cancel other users' scheduled messages and agent jobs.
    pub fn can_act_for_others(&self, access: &Access, scope: Scope) -> bool {
        let has = |right| self.check(access, right, scope).is_ok();
        let is_public = || access.visibility(scope) == Ok(Some(Visibility::Public));
        self.is_open && (self.name().is_none() || is_public())
            || has(Right::Manage)
            || has(Right::Impersonate)
    }

    /// Returns whose scheduled messages and jobs the caller may see and cancel. `?username=` selects one user.
    pub fn authors(&self, access: &Access, scope: Scope) -> Result<Authors<'_>, Refusal> {
        let acts_for_others = self.can_act_for_others(access, scope);
        Ok(match (&self.acting_as, self.name()) {
            (None, _) if acts_for_others => Authors::All,
            (Some(named), _) if acts_for_others => Authors::Only(named),
            (Some(named), Some(_)) => {
                self.check_name(access, named, scope)?;
                Authors::Only(named)
            }
            (None, Some(own)) => Authors::Only(own),
            (_, None) => Authors::Nobody,
        })
    }

    /// Checks that the caller may cancel a scheduled message or a job of `author`.
    pub async fn require_author(
        &self,
        access: &Access,
        author: &str,
        scope: Scope,
    ) -> Result<(), Refusal> {
        match (
            self.authors(access, scope)?.include(author),
            &self.acting_as,
        ) {
            (true, _) => Ok(()),
            (false, Some(_)) => Err(Refusal::OtherAuthor),
            (false, None) => self.require(access, Right::Manage, scope).await,
        }
    }

    /// Whether the caller has `impersonate` in `scope`, even if the channel does not admit it.
    pub fn may_impersonate(&self, access: &Access, scope: Scope) -> bool {
        self.inherited_rights(access, scope)
            .is_ok_and(|rights| rights.allow(Right::Impersonate))
    }

    /// Rejects an anonymous caller, unless `anonymous_manage` applies to it. Edits and deletions need this,
    /// because an anonymous caller can claim any author's name.
    pub fn require_identified(&self, access: &Access) -> Result<(), Refusal> {
        match self.name().is_some() || self.is_anonymous_manager(access) {
            true => Ok(()),
            false => Err(Refusal::NotIdentified),
        }
    }

    /// Whether the caller has `manage` in `scope`, or is anonymous and `anonymous_manage` applies to it.
    pub fn manages(&self, access: &Access, scope: Scope) -> bool {
        self.is_anonymous_manager(access) || self.check(access, Right::Manage, scope).is_ok()
    }

    /// Whether the caller may create channels of its own in a server: by the right `create`, or by
    /// `writers_create`.
    pub fn may_create(&self, access: &Access, server: Scope) -> bool {
        let writers_create = access
            .config
            .auth
            .as_ref()
            .is_some_and(|auth| auth.writers_create);
        let has = |right| self.check(access, right, server).is_ok();
        has(Right::Create) || writers_create && self.user().is_some() && has(Right::Write)
    }

    /// Whether the caller may write in `scope` only because `author` has a grant in the directory.
    pub fn writes_by_grant(&self, access: &Access, author: &Username, scope: Scope) -> bool {
        let visibility = access
            .visibility(scope)
            .ok()
            .flatten()
            .unwrap_or(Visibility::Public);
        let writes = |grants: &[Grant], rules: &[Rule]| {
            effective_rights(grants, rules, scope, visibility)
                .is_ok_and(|it| it.allow(Right::Write))
        };
        // In a server for members only, the token's right to write ends with the membership.
        let writes_as_member = || {
            let as_outsider = self.grants_in(access, &[], scope);
            as_outsider.is_ok_and(|grants| !writes(&grants, &[]))
                && self
                    .rules(access, scope)
                    .is_ok_and(|rules| writes(&[], &rules))
        };
        let grantee = match &self.identity {
            Identity::User(user) => Some(user),
            Identity::Key(_) => self.acting_as.as_ref(),
            Identity::Anonymous => None,
        };
        grantee == Some(author) && (!writes(&self.grants, &[]) || writes_as_member())
    }

    /// A caller with a token does not get this power, although it could omit the token. An application that
    /// is developed against a local cluster then sees the same denials as in production.
    pub fn is_anonymous_manager(&self, access: &Access) -> bool {
        let auth = access.config.auth.as_ref();
        self.identity == Identity::Anonymous
            && self.is_open
            && auth.is_some_and(|auth| auth.anonymous_manage)
    }

    /// Returns the user whose memberships the caller borrows in `scope`, if it names one and may act for others.
    pub(super) fn borrowed_name(&self, access: &Access, scope: Scope) -> Option<&Username> {
        self.acting_as
            .as_ref()
            .filter(|_| self.is_anonymous_manager(access) || self.may_impersonate(access, scope))
    }

    pub(super) fn rules(&self, access: &Access, scope: Scope) -> Result<Vec<Rule>, ReadError> {
        self.user()
            .map_or(Ok(Vec::new()), |user| access.node.rules(user, scope))
    }

    /// Whether the caller's rights hold in a server for members only, without a membership.
    pub(super) fn needs_no_membership(&self, access: &Access) -> bool {
        matches!(self.identity, Identity::Key(_))
            || access.config.auth.is_none()
            || self.is_anonymous_manager(access)
    }

    fn grants_in(
        &self,
        access: &Access,
        rules: &[Rule],
        scope: Scope,
    ) -> Result<Cow<'_, [Grant]>, ReadError> {
        applicable_grants(&self.grants, rules, scope, |server| {
            Ok(!self.needs_no_membership(access) && access.node.is_members_only(server)?)
        })
    }

    /// Returns the rights that the caller would have in `scope` if it were public.
    pub(super) fn inherited_rights(
        &self,
        access: &Access,
        scope: Scope,
    ) -> Result<Rights, Refusal> {
        let rules = self.rules(access, scope)?;
        Ok(effective_rights(
            &self.grants_in(access, &rules, scope)?,
            &rules,
            scope,
            Visibility::Public,
        )?)
    }

    /// Returns the rights of a caller that a channel does not admit by itself. It may act for a member. An
    /// anonymous manager that names nobody could name any member.
    fn borrowed_rights(
        &self,
        access: &Access,
        rules: &[Rule],
        scope: Scope,
        visibility: Visibility,
    ) -> Result<Rights, Refusal> {
        let grants = self.grants_in(access, rules, scope)?;
        let own = effective_rights(&grants, rules, scope, Visibility::Public);
        let own = own.map_err(|_| Refusal::Hidden)?.only(&MEMBER_RIGHTS);
        match self.borrowed_name(access, scope) {
            Some(name) => {
                let rules = access.rules_in(name, scope, visibility)?;
                let rights = effective_rights(&[], &rules, scope, visibility)?;
                Ok(Rights(own.0 & rights.only(&MEMBER_RIGHTS).0))
            }
            None if self.is_anonymous_manager(access) => Ok(own),
            None => Err(Refusal::Hidden),
        }
    }

    fn demand(&self, rights: Rights, right: Right, scope: Scope) -> Result<Rights, Refusal> {
        match rights.allow(right) {
            true => Ok(rights),
            false if self.identity == Identity::Anonymous => Err(Refusal::NoToken(right)),
            false => Err(Refusal::MissingRight(right, scope)),
        }
    }
}
