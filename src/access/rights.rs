//! Computes a caller's effective rights in a scope.
//!
//! Rights are the union of those from the configuration, the token or API key, and the directory. A ban
//! removes all rights in its scope, unless the user manages a wider scope. So a server's manager can always
//! lift a ban in one of its channels.
//!
//! A private channel inherits rights only from a manager of its server. A direct conversation inherits them only
//! together with `impersonate`, and ignores a token that names it.
//!
//! In a server for members only, `read` and `write` from the configuration and the token apply only to a member.

use std::borrow::Cow;
use std::collections::BTreeSet;

use accord_raft::Visibility;
pub use accord_raft::machine::directory::rules::Rule;
pub use accord_raft::machine::directory::rules::Scope;
use accord_raft::machine::directory::server_members::is_member_by;

use crate::config::rights::Right;
use crate::config::rights::Rights;

/// The id of a server or a channel.
pub type Id = [u8; 16];

/// Rights in a scope. An id of `None` matches every server or channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Grant {
    pub server: Option<Id>,
    pub channel: Option<Id>,
    pub rights: Rights,
}

impl Grant {
    pub fn new(scope: Scope, rights: Rights) -> Grant {
        let (server, channel) = ids(scope);
        Grant {
            server,
            channel,
            rights,
        }
    }

    fn covers(&self, scope: Scope) -> bool {
        let (server, channel) = ids(scope);
        (self.server.is_none() || self.server == server)
            && (self.channel.is_none() || self.channel == channel)
    }
}

/// The reason why a caller has no rights at all in a scope.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Denial {
    Banned,
    /// The channel is not public, and does not admit the caller.
    Hidden,
}

/// Returns the caller's effective rights in `scope`. `visibility` is that of the scope's channel, and is public
/// for any other scope.
pub fn effective_rights(
    grants: &[Grant],
    rules: &[Rule],
    scope: Scope,
    visibility: Visibility,
) -> Result<Rights, Denial> {
    let wider = match scope {
        Scope::All => Rights::default(),
        Scope::Server(_) => effective_rights(grants, rules, Scope::All, Visibility::Public)?,
        Scope::Channel(server, _) => {
            effective_rights(grants, rules, Scope::Server(server), Visibility::Public)?
        }
    };
    let own_rules = || rules.iter().filter(|rule| rule.scope == scope);
    let granted = own_rules().fold(Rights::default(), |rights, rule| {
        rights | Rights(rule.rights)
    });
    // Wider grants are part of `wider` already.
    let claimed = grants
        .iter()
        .filter(|grant| grant.covers(scope) && grant.channel == ids(scope).1)
        .fold(Rights::default(), |rights, grant| rights | grant.rights);
    let all = wider | granted | claimed;
    let rights = match visibility {
        Visibility::Public => all,
        Visibility::Private if wider.allow(Right::Manage) => all,
        Visibility::Private => granted | claimed | all.only(&[Right::Impersonate]),
        Visibility::Direct if all.allow(Right::Impersonate) => all,
        Visibility::Direct => granted,
    };
    if !visibility.is_public() && !rights.allow(Right::Read) && !rights.allow(Right::Write) {
        return Err(Denial::Hidden);
    }
    // Nobody manages a direct conversation, so a block in one binds managers too.
    let is_exempt = wider.allow(Right::Manage) && visibility != Visibility::Direct;
    match own_rules().any(|rule| rule.is_banned) && !is_exempt {
        true => Err(Denial::Banned),
        false => Ok(rights),
    }
}

/// Returns the grants from the configuration and the token that apply in `scope`. It calls `is_members_only` only for
/// a server of which the caller is not a member.
pub fn applicable_grants<'a, E>(
    grants: &'a [Grant],
    rules: &[Rule],
    scope: Scope,
    is_members_only: impl FnOnce(Id) -> Result<bool, E>,
) -> Result<Cow<'a, [Grant]>, E> {
    Ok(match ids(scope).0 {
        Some(server) if !is_member_by(rules, server) && is_members_only(server)? => {
            Cow::Owned(of_outsider(grants))
        }
        Some(_) | None => Cow::Borrowed(grants),
    })
}

/// Returns the grants that apply in a server for members only to a caller who is not a member.
pub fn of_outsider(grants: &[Grant]) -> Vec<Grant> {
    let withheld = Rights::from_iter([Right::Read, Right::Write]);
    let narrow = |grant: &Grant| Grant {
        rights: Rights(grant.rights.0 & !withheld.0),
        ..*grant
    };
    grants.iter().map(narrow).collect()
}

/// Returns the servers in which a caller may read anything, if they are for members only and the caller has no right to
/// read the whole cluster that holds there.
pub fn entered_servers(grants: &[Grant], rules: &[Rule]) -> BTreeSet<Id> {
    let mut servers = readable_servers(&of_outsider(grants), rules);
    let reads_all = effective_rights(grants, rules, Scope::All, Visibility::Public)
        .is_ok_and(|rights| rights.allow(Right::Read));
    let readable = readable_servers(grants, rules);
    let own = rules.iter().filter_map(|rule| match rule.scope {
        Scope::Server(server) if rule.rights != 0 && !rule.is_banned => Some(server),
        Scope::All | Scope::Server(_) | Scope::Channel(..) => None,
    });
    servers.extend(own.filter(|server| reads_all || readable.contains(server)));
    servers
}

/// Returns the channels of `server` that a grant or a rule names.
pub fn named_channels(grants: &[Grant], rules: &[Rule], server: Id) -> impl Iterator<Item = Id> {
    let within =
        all_grants(grants, rules).filter(move |grant| grant.server.is_none_or(|id| id == server));
    within.filter_map(|grant| grant.channel)
}

/// Returns the servers in which a grant allows reading, in the whole server or in one channel, despite any bans.
pub fn readable_servers(grants: &[Grant], rules: &[Rule]) -> BTreeSet<Id> {
    let bans = rules.iter().filter(|rule| rule.is_banned);
    let banned: BTreeSet<_> = bans.map(|rule| ids(rule.scope)).collect();
    let reads = all_grants(grants, rules).filter(|grant| grant.rights.allow(Right::Read));
    let found = reads.filter(|grant| {
        let places = [
            (None, None),
            (grant.server, None),
            (grant.server, grant.channel),
        ];
        !places.iter().any(|place| banned.contains(place))
    });
    found.filter_map(|grant| grant.server).collect()
}

fn all_grants(grants: &[Grant], rules: &[Rule]) -> impl Iterator<Item = Grant> {
    let stored = rules
        .iter()
        .map(|rule| Grant::new(rule.scope, Rights(rule.rights)));
    grants.iter().copied().chain(stored)
}

fn ids(scope: Scope) -> (Option<Id>, Option<Id>) {
    match scope {
        Scope::All => (None, None),
        Scope::Server(server) => (Some(server), None),
        Scope::Channel(server, channel) => (Some(server), Some(channel)),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    /// A digit for the server, another for the channel.
    const PATHS: [&str; 7] = ["", "1", "2", "11", "12", "21", "22"];

    fn scope(path: &str) -> Scope {
        match *path.as_bytes() {
            [] => Scope::All,
            [server] => Scope::Server([server; 16]),
            [server, channel, ..] => Scope::Channel([server; 16], [channel; 16]),
        }
    }

    /// The manual's sentences, about paths.
    struct Model<'a> {
        claimed: &'a [(&'a str, Right)],
        stored: &'a [(&'a str, Right)],
        bans: &'a [&'a str],
        members_only: &'a [&'a str],
    }

    fn includes(held: Right, right: Right) -> bool {
        held == right || held == Right::Manage && right != Right::Impersonate
    }

    impl Model<'_> {
        /// Whether a claimed right applies at `path`.
        fn counts(&self, path: &str, held: Right) -> bool {
            let server = path.get(..1).unwrap_or("");
            !matches!(held, Right::Read | Right::Write)
                || !self.members_only.contains(&server)
                || self.stored.iter().any(|(at, _)| *at == server)
        }

        fn inherits(&self, path: &str, right: Right) -> bool {
            let claimed = self.claimed.iter().filter(|it| self.counts(path, it.1));
            let mut all = claimed.chain(self.stored);
            all.any(|(at, held)| path.starts_with(at) && includes(*held, right))
        }

        fn has(&self, path: &str, visibility: Visibility, right: Right) -> bool {
            let names = |list: &[(&str, Right)]| {
                list.iter()
                    .any(|(at, held)| *at == path && includes(*held, right))
            };
            let inherits = match visibility {
                Visibility::Public => true,
                Visibility::Private => {
                    right == Right::Impersonate || self.inherits(&path[..1], Right::Manage)
                }
                Visibility::Direct => self.inherits(path, Right::Impersonate),
            };
            let mut claimed = self.claimed.to_vec();
            claimed.retain(|it| self.counts(path, it.1));
            inherits && self.inherits(path, right)
                || names(self.stored)
                || visibility == Visibility::Private && names(&claimed)
        }

        fn decide(&self, path: &str, visibility: Visibility, right: Right) -> Result<bool, Denial> {
            let binds =
                |ban: &str| ban.is_empty() || !self.inherits(&ban[..ban.len() - 1], Right::Manage);
            if self
                .bans
                .iter()
                .any(|ban| *ban != path && path.starts_with(ban) && binds(ban))
            {
                return Err(Denial::Banned);
            }
            let has = |right| self.has(path, visibility, right);
            if !visibility.is_public() && !has(Right::Read) && !has(Right::Write) {
                return Err(Denial::Hidden);
            }
            match self.bans.contains(&path) && (binds(path) || visibility == Visibility::Direct) {
                true => Err(Denial::Banned),
                false => Ok(has(right)),
            }
        }
    }

    #[test]
    fn a_channel_under_any_server_is_that_channel_alone() {
        let grant = [Grant {
            server: None,
            channel: Some([b'2'; 16]),
            rights: Rights(4),
        }];
        let rights = |path: &str| effective_rights(&grant, &[], scope(path), Visibility::Public);
        let allowed = PATHS
            .into_iter()
            .filter(|path| rights(path) != Ok(Rights(0)));
        assert_eq!(allowed.collect::<Vec<_>>(), ["12", "22"]);
        assert!(readable_servers(&grant, &[]).is_empty());
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 4_000, rng_seed: RngSeed::Fixed(35), ..ProptestConfig::default() })]

        #[test]
        fn rights_and_lists_are_those_of_a_plain_model(
            granted in prop::collection::vec((prop::sample::select(&PATHS[..]), prop::sample::select(&Right::ALL[..])), 0..6),
            bans in prop::collection::vec(prop::sample::select(&PATHS[..]), 0..3),
            members_only in prop::sample::subsequence(&["1", "2"][..], 0..=2),
        ) {
            let (claimed, stored) = granted.split_at(granted.len() / 2);
            let model = Model { claimed, stored, bans: &bans, members_only: &members_only };
            let is_closed = |server: Id| members_only.iter().any(|it| it.as_bytes()[0] == server[0]);
            let grants: Vec<_> = claimed.iter().map(|(at, it)| Grant::new(scope(at), Rights(*it as u8))).collect();
            let rule = |at, rights, is_banned| Rule { scope: scope(at), rights, is_banned };
            let kept = stored.iter().map(|(at, it)| rule(at, *it as u8, false));
            let rules: Vec<_> = kept.chain(bans.iter().map(|at| rule(at, 0, true))).collect();
            for path in PATHS {
                let grants = applicable_grants(&grants, &rules, scope(path), |it| Ok::<_, ()>(is_closed(it))).unwrap();
                for visibility in Visibility::ALL.into_iter().filter(|it| it.is_public() || path.len() == 2) {
                    for right in Right::ALL {
                        let found = effective_rights(&grants, &rules, scope(path), visibility).map(|it| it.allow(right));
                        let expected = model.decide(path, visibility, right);
                        prop_assert_eq!(found, expected, "{:?} at {} {:?}", right, path, visibility);
                    }
                }
            }
            let reads = |path: &str| model.decide(path, Visibility::Public, Right::Read) == Ok(true);
            if !reads("") {
                let servers = PATHS.iter().filter(|path| reads(path)).map(|path| [path.as_bytes()[0]; 16]);
                let (mut listed, entered) = (readable_servers(&grants, &rules), entered_servers(&grants, &rules));
                listed.retain(|server| !is_closed(*server) || entered.contains(server));
                prop_assert_eq!(listed, servers.collect::<BTreeSet<Id>>());
            } else if !claimed.iter().chain(stored).any(|it| *it == ("", Right::Manage)) && !stored.contains(&("", Right::Read)) {
                for server in &members_only {
                    // The list leaves out the servers that have banned the caller.
                    let is_listed = entered_servers(&grants, &rules).contains(&[server.as_bytes()[0]; 16]) && !bans.contains(server);
                    prop_assert_eq!(is_listed, PATHS.iter().any(|path| path.starts_with(server) && reads(path)));
                }
            }
            for server in ["1", "2"].into_iter().filter(|server| !reads(server)) {
                let named: BTreeSet<Id> = named_channels(&grants, &rules, [server.as_bytes()[0]; 16]).collect();
                let mut readable = PATHS.iter().filter(|path| path.starts_with(server) && reads(path));
                prop_assert!(readable.all(|path| named.contains(&[path.as_bytes()[1]; 16])));
            }
        }
    }
}
