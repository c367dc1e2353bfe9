//! Decides which servers and channels a caller finds in lists.

use std::collections::BTreeSet;

use accord_raft::Consistency;
use accord_raft::ReadError;
use accord_raft::Visibility;
use accord_raft::machine::directory::MEMBERS_LEVEL;
use accord_raft::names::Username;

use super::Access;
use super::Caller;
use super::Refusal;
use super::rights;
use super::rights::Id;
use super::rights::Rule;
use super::rights::Scope;
use crate::config::rights::Right;

/// The number of a user's relations per read.
const PAGE_RELATIONS: usize = 1_000;

#[derive(Debug)]
pub enum VisibleServers {
    /// The caller may read all servers, except those from which it is banned and those for members only.
    AllExcept {
        banned: BTreeSet<Id>,
        /// The servers for members only that admit the caller, or `None` if all do.
        entered: Option<BTreeSet<Id>>,
    },
    Only(BTreeSet<Id>),
}

impl VisibleServers {
    pub fn include(&self, access: &Access, server: Id) -> Result<bool, ReadError> {
        Ok(match self {
            VisibleServers::Only(servers) => servers.contains(&server),
            VisibleServers::AllExcept { banned, entered } => {
                !banned.contains(&server) && admits(access, entered.as_ref(), server)?
            }
        })
    }
}

fn admits(access: &Access, entered: Option<&BTreeSet<Id>>, server: Id) -> Result<bool, ReadError> {
    Ok(entered.is_none_or(|it| it.contains(&server)) || !access.node.is_members_only(server)?)
}

/// The candidates for a list of a server's channels. [`Caller::lists`] decides about each.
#[derive(Debug)]
pub struct ChannelCandidates {
    /// The kinds of channel that the caller may read without a grant of their own.
    pub inherited: Vec<Visibility>,
    /// The channels that the caller's grants, bans or memberships name.
    pub named: BTreeSet<Id>,
    /// The user whose channels the caller lists instead of its own.
    borrowed: Option<Username>,
}

impl Access {
    /// Waits until this node's lists have the given consistency.
    pub async fn prepare_list(&self, consistency: Consistency) -> Result<(), Refusal> {
        Ok(match consistency {
            Consistency::Linearizable => self.catch_up().await,
            Consistency::Stale => self.node.catch_up_directory(consistency).await,
        }?)
    }

    /// Returns a user's rules, with those of all channels in one server or in all.
    async fn all_rules(&self, user: &Username, server: Option<Id>) -> Result<Vec<Rule>, Refusal> {
        let (mut rules, mut after) = (self.node.rules(user, Scope::All)?, None);
        while self.node.feature_level() >= MEMBERS_LEVEL {
            let page = self
                .node
                .relations(user, server, after, PAGE_RELATIONS)
                .await?;
            after = page.last().map(|(channel, _)| *channel);
            let found = page
                .iter()
                .map(|(channel, relation)| relation.rule(*channel));
            rules.extend(found.filter(|rule| rule.rights != 0 || rule.is_banned));
            if page.len() < PAGE_RELATIONS {
                break;
            }
            tokio::task::yield_now().await;
        }
        Ok(rules)
    }
}

impl Caller {
    /// Returns the servers in which the caller may read anything, by the local directory.
    pub async fn visible_servers(&self, access: &Access) -> Result<VisibleServers, Refusal> {
        let binds = !self.needs_no_membership(access) && access.node.has_members_only()?;
        let Err(refusal) = self.check(access, Right::Read, Scope::All) else {
            let (grants, rules) = (
                rights::of_outsider(&self.grants),
                self.rules(access, Scope::All)?,
            );
            let as_outsider =
                rights::effective_rights(&grants, &rules, Scope::All, Visibility::Public)?;
            let entered = match self.user() {
                _ if !binds || as_outsider.allow(Right::Read) => None,
                Some(user) => {
                    let rules = access.all_rules(user, None).await?;
                    Some(rights::entered_servers(&self.grants, &rules))
                }
                None => Some(BTreeSet::new()),
            };
            let banned = self.banned_servers(access)?;
            return Ok(VisibleServers::AllExcept { banned, entered });
        };
        match (refusal, self.user()) {
            (Refusal::MissingRight(..), Some(user)) => {
                let rules = access.all_rules(user, None).await?;
                let entered = binds.then(|| rights::entered_servers(&self.grants, &rules));
                let mut servers = BTreeSet::new();
                for server in rights::readable_servers(&self.grants, &rules) {
                    servers.extend(admits(access, entered.as_ref(), server)?.then_some(server));
                }
                Ok(VisibleServers::Only(servers))
            }
            (refusal, _) => Err(refusal),
        }
    }

    /// Returns the channels of a server that the caller may be able to read, by the local directory.
    pub async fn channel_candidates(
        &self,
        access: &Access,
        server: Id,
    ) -> Result<ChannelCandidates, Refusal> {
        let scope = Scope::Server(server);
        if self.user().is_none() {
            self.check(access, Right::Read, scope)?;
        }
        let (rights, borrowed) = (
            self.inherited_rights(access, scope)?,
            self.borrowed_name(access, scope),
        );
        let rules = match borrowed.or(self.user()) {
            Some(user) => access.all_rules(user, Some(server)).await?,
            None => Vec::new(),
        };
        let enters = |rule: &Rule| rule.rights != 0 && [Scope::All, scope].contains(&rule.scope);
        let is_for_outsider = borrowed.is_some()
            && !rules.iter().any(enters)
            && access.node.is_members_only(server)?;
        let is_everyone = self.is_anonymous_manager(access);
        let inherits = |visibility: &Visibility| match visibility {
            Visibility::Public => rights.allow(Right::Read) && !is_for_outsider,
            _ if borrowed.is_some() => false,
            Visibility::Private => is_everyone || rights.allow(Right::Manage),
            Visibility::Direct => {
                is_everyone || rights.allow(Right::Impersonate) && rights.allow(Right::Read)
            }
        };
        Ok(ChannelCandidates {
            inherited: Visibility::ALL.into_iter().filter(inherits).collect(),
            named: rights::named_channels(&self.grants, &rules, server).collect(),
            borrowed: borrowed.cloned(),
        })
    }

    /// Whether the caller's token or the configuration would let it read the whole server, if that were not for members only.
    pub fn reads_only_as_member(&self, access: &Access, server: Id) -> Result<bool, Refusal> {
        let scope = Scope::Server(server);
        let claimed = rights::effective_rights(&self.grants, &[], scope, Visibility::Public)?;
        Ok(claimed.allow(Right::Read) && !self.inherited_rights(access, scope)?.allow(Right::Read))
    }

    /// Whether the caller finds a channel in a list. It must be one of the `candidates`.
    pub fn lists(
        &self,
        access: &Access,
        candidates: &ChannelCandidates,
        (server, channel): (Id, Id),
        visibility: Visibility,
    ) -> bool {
        let scope = Scope::Channel(server, channel);
        let admits = |user| {
            let rules = access.rules_in(user, scope, visibility);
            rules
                .is_ok_and(|rules| rights::effective_rights(&[], &rules, scope, visibility).is_ok())
        };
        let is_plain = visibility.is_public() && !candidates.named.contains(&channel);
        match &candidates.borrowed {
            None => is_plain || self.check(access, Right::Read, scope).is_ok(),
            Some(user) => {
                (is_plain || admits(user)) && self.check(access, Right::Read, scope).is_ok()
            }
        }
    }

    fn banned_servers(&self, access: &Access) -> Result<BTreeSet<Id>, Refusal> {
        let rules = self.rules(access, Scope::All)?;
        let binds = |rule: &&Rule| {
            rule.is_banned
                && rights::effective_rights(&self.grants, &rules, rule.scope, Visibility::Public)
                    .is_err()
        };
        let servers = rules
            .iter()
            .filter(binds)
            .filter_map(|rule| match rule.scope {
                Scope::Server(server) => Some(server),
                Scope::All | Scope::Channel(..) => None,
            });
        Ok(servers.collect())
    }
}
