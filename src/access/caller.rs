//! Who is asking, and what follows from that. Every handler that names a user has the name from here.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::atomic::Ordering;

use accord_raft::Consistency;
use accord_raft::ReadError;
use accord_raft::names::Username;
use sha2::Digest as _;
use sha2::Sha256;
use tokio::time::Instant;

use super::API_KEY_PREFIX;
use super::Access;
use super::Refusal;
use super::audit::Event;
use super::rates::Act;
use super::rates::Counted;
use super::rates::Party;
use super::rights;
use super::rights::Grant;
use super::rights::Id;
use super::rights::Rule;
use super::rights::Scope;
use crate::config::access::Level;
use crate::config::access::Source;
use crate::config::rights::Right;

/// See the module.
#[derive(Clone, Debug)]
pub struct Caller {
    pub identity: Identity,
    pub address: IpAddr,
    /// When the token ends, Unix milliseconds.
    pub until_ms: Option<u64>,
    /// Anybody may write from here, and so also create and look at the cluster.
    pub is_open: bool,
    /// Of the configuration, and of the token or key.
    grants: Vec<Grant>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Identity {
    Anonymous,
    User(Username),
    /// A backend, by the name of its key.
    Key(Username),
}

impl Caller {
    pub fn anonymous(access: &Access, address: IpAddr) -> Caller {
        let level = match &access.config.auth {
            None => Level::Write,
            Some(auth) if auth.anonymous_from == Source::Loopback && !address.is_loopback() => {
                Level::None
            }
            Some(auth) => auth.anonymous,
        };
        Caller {
            identity: Identity::Anonymous,
            address,
            until_ms: None,
            is_open: level == Level::Write,
            grants: vec![Grant::new(Scope::All, level.rights())],
        }
    }

    /// An anonymous caller becomes the one whom a token or key names. It counts as a request.
    pub async fn authenticate(
        &mut self,
        access: &Access,
        credential: Option<&str>,
    ) -> Result<(), Refusal> {
        let config = &access.config;
        let (Some(auth), Some(credential)) = (&config.auth, credential) else {
            return self.count(access, Act::Request);
        };
        if credential.starts_with(API_KEY_PREFIX) {
            // How long a comparison of hashes takes says nothing of a key.
            let sha256: [u8; 32] = Sha256::digest(credential).into();
            let Some(key) = config.api_keys.iter().find(|key| key.sha256 == sha256) else {
                return self
                    .count(access, Act::Request)
                    .and(Err(Refusal::UnknownKey));
            };
            self.identity = Identity::Key(key.name.clone());
            self.grants.push(Grant::new(Scope::All, key.rights));
            return Ok(());
        }
        // For the address first: a signature is work.
        self.count(access, Act::Request)?;
        let claims = access
            .keyring
            .verify(credential, auth, access.node.now_ms())
            .await?;
        self.identity = Identity::User(claims.user.clone());
        self.until_ms = Some(claims.until_ms);
        self.grants
            .push(Grant::new(Scope::All, auth.authenticated.rights()));
        self.grants.extend(claims.grants);
        count(access, Act::Request, Party::User(claims.user)).inspect_err(|_| {
            // One user who is too fast must not use up what the others at that address have.
            if let Some(rates) = &access.rates {
                rates.refund(Act::Request, &Party::at(self.address));
            }
        })
    }

    /// Counts a user's request while it is under way: one whose body does not come holds memory.
    pub fn begin_request(&self, access: &Access) -> Result<Option<Counted>, Refusal> {
        let (Some(rates), Identity::User(user)) = (&access.rates, &self.identity) else {
            return Ok(None);
        };
        let counted = rates.open_connection(Party::User(user.clone()));
        counted
            .map(Some)
            .map_err(|most| Refusal::TooMany("user", most))
    }

    /// Has this node's directory catch up before a user is judged: once after its start, since it may have missed
    /// any number of bans, and for each request that `manages`, or a banned manager could lift the ban in time.
    pub async fn catch_up(&self, access: &Access, manages: bool) -> Result<(), Refusal> {
        let has_caught_up = &access.has_caught_up;
        if let Identity::User(user) = &self.identity
            && (manages || !has_caught_up.load(Ordering::Acquire))
        {
            access.node.fresh_rules(user).await?;
            has_caught_up.store(true, Ordering::Release);
        }
        Ok(())
    }

    /// The name that the caller has shown to have.
    pub fn name(&self) -> Option<&Username> {
        match &self.identity {
            Identity::Anonymous => None,
            Identity::User(name) | Identity::Key(name) => Some(name),
        }
    }

    /// Refuses a caller without this right, by what this node knows.
    pub fn check(&self, access: &Access, right: Right, scope: Scope) -> Result<(), Refusal> {
        self.judge(&self.rules(access)?, right, scope)
    }

    /// The same, but a refusal is confirmed first: another node may have granted the right a moment ago.
    pub async fn require(
        &self,
        access: &Access,
        right: Right,
        scope: Scope,
    ) -> Result<(), Refusal> {
        match (self.check(access, right, scope), &self.identity) {
            (Err(_), Identity::User(user)) => {
                self.judge(&access.node.fresh_rules(user).await?, right, scope)
            }
            (checked, _) => checked,
        }
    }

    /// Refuses a caller who could read nowhere whatever is granted later: one without a token that is needed, or one
    /// who is banned from the whole cluster.
    pub fn check_entry(&self, access: &Access) -> Result<(), Refusal> {
        match self.check(access, Right::Read, Scope::All) {
            Err(Refusal::Lacks(..)) => Ok(()),
            checked => checked,
        }
    }

    /// The same, but a ban is confirmed first.
    pub async fn require_entry(&self, access: &Access) -> Result<(), Refusal> {
        match (self.check_entry(access), &self.identity) {
            (Err(_), Identity::User(user)) => {
                access.node.fresh_rules(user).await?;
                self.check_entry(access)
            }
            (checked, _) => checked,
        }
    }

    /// Which servers, or which channels of a `server`, are on the caller's list; `None` for all of them.
    pub async fn listed(
        &self,
        access: &Access,
        server: Option<Id>,
        consistency: Consistency,
    ) -> Result<Option<BTreeSet<Id>>, Refusal> {
        let scope = server.map_or(Scope::All, Scope::Server);
        let mut rules = self.rules(access)?;
        if let (Err(_), Identity::User(user), Consistency::Linearizable) = (
            self.judge(&rules, Right::Read, scope),
            &self.identity,
            consistency,
        ) {
            rules = access.node.fresh_rules(user).await?;
        }
        let Err(refusal) = self.judge(&rules, Right::Read, scope) else {
            return Ok(None);
        };
        let some = rights::readable(&self.grants, &rules, server);
        if some.is_empty() {
            Err(refusal)
        } else {
            Ok(Some(some))
        }
    }

    /// Refuses a name that is not the caller's to use, or whose owner is banned.
    pub fn check_name(
        &self,
        access: &Access,
        name: &Username,
        scope: Scope,
    ) -> Result<(), Refusal> {
        match self.name() {
            Some(own) if own == name => return Ok(()),
            Some(_) => self.check(access, Right::Impersonate, scope)?,
            // Nobody can ban here, so there is nothing to read.
            None if !access.config.has_credentials() => return Ok(()),
            None => {}
        }
        let held = rights::held(&[], &access.node.rules(name)?, scope);
        held.map(drop).ok_or(Refusal::Banned)
    }

    /// The same, but a ban is confirmed first.
    pub async fn require_name(
        &self,
        access: &Access,
        name: &Username,
        scope: Scope,
    ) -> Result<(), Refusal> {
        match self.check_name(access, name, scope) {
            Err(Refusal::Banned) => {
                access.node.fresh_rules(name).await?;
                self.check_name(access, name, scope)
            }
            checked => checked,
        }
    }

    /// Whether the caller may see and cancel what others have scheduled or asked of agents.
    pub fn acts_for_all(&self, access: &Access, scope: Scope) -> bool {
        let has = |right| self.check(access, right, scope).is_ok();
        self.is_open || has(Right::Manage) || has(Right::Impersonate)
    }

    pub fn is(&self, username: &str) -> bool {
        self.name().is_some_and(|own| own.as_str() == username)
    }

    /// Counts an act, unless it is one too many.
    pub fn count(&self, access: &Access, act: Act) -> Result<(), Refusal> {
        self.parties()
            .try_for_each(|party| count(access, act, party))
    }

    /// Counts a socket or an event stream while the answer lives, unless it is one too many.
    pub fn open_stream(&self, access: &Access) -> Result<Vec<Counted>, Refusal> {
        let Some(rates) = &access.rates else {
            return Ok(Vec::new());
        };
        let open = |party: Party| {
            let kind = party.kind();
            rates
                .open_stream(party)
                .map_err(|most| Refusal::TooMany(kind, most))
        };
        self.parties().map(open).collect()
    }

    /// For whom the caller's acts count. The user comes first, so that one who is refused uses up nothing of the
    /// others at that address. A backend speaks for many, and has no limit.
    fn parties(&self) -> impl Iterator<Item = Party> + use<> {
        let address = Some(Party::at(self.address));
        let parties = match &self.identity {
            Identity::Anonymous => [None, address],
            Identity::User(user) => [Some(Party::User(user.clone())), address],
            Identity::Key(_) => [None, None],
        };
        parties.into_iter().flatten()
    }

    /// For the audit log.
    pub fn event<'a>(&'a self, access: &Access, action: &'a str, status: u16) -> Event<'a> {
        let name = self.name().map(Username::as_str);
        let is_key = matches!(self.identity, Identity::Key(_));
        Event {
            timestamp: access.node.now_ms(),
            node: access.node.id(),
            user: name.filter(|_| !is_key),
            api_key: name.filter(|_| is_key),
            address: self.address,
            action,
            status,
            reason: None,
            made: None,
        }
    }

    pub(super) fn rules(&self, access: &Access) -> Result<Vec<Rule>, ReadError> {
        match &self.identity {
            Identity::User(user) => access.node.rules(user),
            Identity::Anonymous | Identity::Key(_) => Ok(Vec::new()),
        }
    }

    pub(super) fn judge(&self, rules: &[Rule], right: Right, scope: Scope) -> Result<(), Refusal> {
        match rights::held(&self.grants, rules, scope) {
            Some(rights) if rights.allow(right) => Ok(()),
            Some(_) if self.identity == Identity::Anonymous => Err(Refusal::NoToken(right)),
            Some(_) => Err(Refusal::Lacks(right, scope)),
            None => Err(Refusal::Banned),
        }
    }
}

fn count(access: &Access, act: Act, party: Party) -> Result<(), Refusal> {
    let Some(rates) = &access.rates else {
        return Ok(());
    };
    let party_kind = party.kind();
    rates
        .take(act, party, Instant::now())
        .map_err(|rate| Refusal::TooFast(party_kind, act, rate))
}
