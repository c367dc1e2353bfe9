//! Computes a caller's effective rights in a scope.
//!
//! Rights are the union of those from the configuration, the token or API key, and the directory. A ban
//! removes all rights in its scope, unless the user manages a wider scope. So a server's manager can always
//! lift a ban in one of its channels.

use std::collections::BTreeSet;

pub use accord_raft::machine::directory::rules::Rule;
pub use accord_raft::machine::directory::rules::Scope;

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

/// Returns the caller's effective rights in `scope`, or `None` if the caller is banned there.
pub fn effective_rights(grants: &[Grant], rules: &[Rule], scope: Scope) -> Option<Rights> {
    let wider = match scope {
        Scope::All => Rights::default(),
        Scope::Server(_) => effective_rights(grants, rules, Scope::All)?,
        Scope::Channel(server, _) => effective_rights(grants, rules, Scope::Server(server))?,
    };
    let is_banned = rules
        .iter()
        .any(|rule| rule.is_banned && rule.scope == scope);
    if is_banned && !wider.allow(Right::Manage) {
        return None;
    }
    let here = all_grants(grants, rules).filter(|grant| grant.covers(scope));
    Some(here.fold(wider, |rights, grant| rights | grant.rights))
}

/// Returns the servers, or the channels of `server`, that a read grant names explicitly. Used to filter lists
/// for a caller that may not read everything.
pub fn readable(grants: &[Grant], rules: &[Rule], server: Option<Id>) -> BTreeSet<Id> {
    let banned: BTreeSet<_> = rules
        .iter()
        .filter(|rule| rule.is_banned)
        .map(|rule| ids(rule.scope))
        .collect();
    let reads = all_grants(grants, rules).filter(|grant| grant.rights.allow(Right::Read));
    let found = reads.filter_map(|grant| {
        let within = grant.server.or(server);
        let places = [(None, None), (within, None), (within, grant.channel)];
        let id = match server {
            None => grant.server,
            Some(_) => grant.channel.filter(|_| within == server),
        };
        id.filter(|_| !places.iter().any(|place| banned.contains(place)))
    });
    found.collect()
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
    fn model(granted: &[(&str, Right)], bans: &[&str], path: &str, right: Right) -> bool {
        let has = |path: &str, right| {
            granted
                .iter()
                .any(|(at, it)| path.starts_with(at) && *it == right)
        };
        let binds = |ban: &&str| {
            path.starts_with(ban) && (ban.is_empty() || !has(&ban[..ban.len() - 1], Right::Manage))
        };
        !bans.iter().any(binds)
            && (has(path, right) || right != Right::Impersonate && has(path, Right::Manage))
    }

    #[test]
    fn a_channel_under_any_server_is_that_channel_alone() {
        let grant = [Grant {
            server: None,
            channel: Some([b'2'; 16]),
            rights: Rights(4),
        }];
        let allowed = PATHS
            .into_iter()
            .filter(|path| effective_rights(&grant, &[], scope(path)) != Some(Rights(0)));
        assert_eq!(allowed.collect::<Vec<_>>(), ["12", "22"]);
        assert!(readable(&grant, &[], None).is_empty());
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 2_000, rng_seed: RngSeed::Fixed(35), ..ProptestConfig::default() })]

        #[test]
        fn rights_and_lists_are_those_of_a_plain_model(
            granted in prop::collection::vec((prop::sample::select(&PATHS[..]), prop::sample::select(&Right::ALL[..])), 0..6),
            bans in prop::collection::vec(prop::sample::select(&PATHS[..]), 0..3),
        ) {
            let (claimed, stored) = granted.split_at(granted.len() / 2);
            let grants: Vec<_> = claimed.iter().map(|(at, it)| Grant::new(scope(at), Rights(*it as u8))).collect();
            let rule = |at, rights, is_banned| Rule { scope: scope(at), rights, is_banned };
            let stored = stored.iter().map(|(at, it)| rule(at, *it as u8, false));
            let rules: Vec<_> = stored.chain(bans.iter().map(|at| rule(at, 0, true))).collect();
            for path in PATHS {
                for right in Right::ALL {
                    let found = effective_rights(&grants, &rules, scope(path)).is_some_and(|effective_rights| effective_rights.allow(right));
                    prop_assert_eq!(found, model(&granted, &bans, path, right), "{:?} at {}", right, path);
                }
            }
            let reads = |path: &str| model(&granted, &bans, path, Right::Read);
            for list in ["", "1", "2"].into_iter().filter(|list| !reads(list)) {
                let inside = PATHS.iter().filter(|path| path.starts_with(list) && reads(path));
                let expected: BTreeSet<Id> = inside.map(|path| [path.as_bytes()[list.len()]; 16]).collect();
                prop_assert_eq!(readable(&grants, &rules, ids(scope(list)).0), expected);
            }
        }
    }
}
