//! Authenticates a request's caller, and applies its rate limits. Handlers get the authenticated username from here.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use accord_raft::Share;
use accord_raft::machine::directory::MEMBERS_LEVEL;
use accord_raft::machine::directory::SetDisplayName;
use accord_raft::names::Username;
use tokio::time::Instant;

use super::Access;
use super::Refusal;
use super::audit::Event;
use super::rates::ConnectionGuard;
use super::rates::LimitKey;
use super::rates::LimitedAction;
use super::rights::Grant;
use super::rights::Scope;
use super::token::TokenError;
use super::trusted::KeyId;
use crate::config::access::API_KEY_PREFIX;
use crate::config::access::Level;
use crate::config::access::Source;
use crate::config::rights::Right;
use crate::config::rights::Rights;

/// The time that a request waits for its user's new display name to be stored.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(1);
/// A token that is valid for longer than these 100 years is probably a mistake.
const PLAUSIBLE_LIFETIME_MS: u64 = 100 * 365 * 86_400_000;

/// The identity, address and rights of a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    pub identity: Identity,
    /// The name from the token's `auth.name_claim`. It is not unique, and carries no rights.
    /// It comes with the token's issue time. Boxed, because every socket stores a caller.
    display_name: Option<Box<(Arc<str>, u64)>>,
    /// The user that `?username=` names, if that is not the caller.
    pub acting_as: Option<Username>,
    pub address: IpAddr,
    /// The token's expiry time, in Unix milliseconds.
    pub until_ms: Option<u64>,
    /// Whether anonymous clients at this address may write. If so, they may also create servers and channels
    /// and read the cluster status.
    pub is_open: bool,
    /// Whether the request is a write with `Accord-Import: true`. [`Caller::imports`] verifies the claim.
    pub claims_import: bool,
    /// Grants from the configuration, followed by those of the token or the one of the API key.
    pub(super) grants: Vec<Grant>,
    /// The API key, or the key in this node's files that signed the token.
    key: Option<KeyId>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Identity {
    Anonymous,
    User(Username),
    /// A backend, identified by the name of its API key.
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
            display_name: None,
            acting_as: None,
            address,
            until_ms: None,
            is_open: level == Level::Write,
            claims_import: false,
            grants: vec![Grant::new(Scope::All, level.rights())],
            key: None,
        }
    }

    /// Verifies a token or API key and adopts its identity. Charges `act` to the rate limits, unless the
    /// credential is a valid API key.
    pub async fn authenticate(
        &mut self,
        access: &Access,
        credential: Option<&str>,
        act: LimitedAction,
    ) -> Result<(), Refusal> {
        let Some(credential) = credential else {
            return self.count(access, act);
        };
        let trusted = access.trusted();
        let Some(auth) = &trusted.auth else {
            return self.count(access, act);
        };
        if credential.starts_with(API_KEY_PREFIX) {
            let Some(key) = trusted.find_api_key(credential) else {
                return self.count(access, act).and(Err(Refusal::UnknownKey));
            };
            self.identity = Identity::Key(key.name.clone());
            self.key = Some(KeyId::of_api_key(key));
            self.grants.push(Grant::new(Scope::All, key.rights));
            return Ok(());
        }
        // Check the address's rate limit first, because verifying a signature is expensive.
        self.count(access, act)?;
        let now_ms = access.node.now_ms();
        let (claims, signer) = access
            .keyring
            .verify(credential, &trusted.token_keys, auth, now_ms)
            .await?;
        if claims.user.is_long() && access.node.require_level(MEMBERS_LEVEL).await.is_err() {
            return Err(TokenError::Username.into());
        }
        trusted.reserved_names.check(claims.user.as_str())?;
        if claims.until_ms.saturating_sub(now_ms) > PLAUSIBLE_LIFETIME_MS {
            trusted.endless_token.call_once(|| {
                tracing::warn!(
                    "accepted a token that is valid for over 100 years: exp must be in seconds, not milliseconds. Set \
                     auth.token_lifetime_max_ms to refuse such tokens"
                );
            });
        }
        self.identity = Identity::User(claims.user.clone());
        self.key = signer.map(|index| trusted.token_key_ids[index]);
        self.display_name = claims
            .display_name
            .map(|name| Box::new((name, claims.issued_ms)));
        self.until_ms = Some(claims.until_ms);
        self.grants
            .push(Grant::new(Scope::All, auth.authenticated.rights()));
        if auth.managers.iter().any(|it| it == claims.user.as_str()) {
            let manage = Rights::from_iter([Right::Manage]);
            self.grants.push(Grant::new(Scope::All, manage));
        }
        self.grants.extend(claims.grants);
        count(access, act, LimitKey::User(claims.user)).inspect_err(|_| {
            // A rate-limited user must not use up the quota of other users at the same address.
            if let Some(rates) = access.rates() {
                rates.refund(act, &LimitKey::at(self.address));
            }
        })
    }

    /// Returns the caller with its current grants, for a request that has waited. Fails if its token has expired, or its
    /// key was removed.
    pub fn renewed(&self, access: &Access) -> Result<Caller, Refusal> {
        let end_ms = self
            .until_ms
            .map(|it| it.saturating_add(super::permit::GRACE_MS));
        if end_ms.is_some_and(|it| access.node.now_ms() >= it) {
            return Err(TokenError::Expired.into());
        }
        let mut caller = self.clone();
        caller.check_key(access).map(|()| caller)
    }

    /// Applies the reloads since the authentication: fails if the caller's key was removed, and adopts the current
    /// rights of an API key.
    pub(super) fn check_key(&mut self, access: &Access) -> Result<(), Refusal> {
        match (&self.identity, self.key) {
            (Identity::Key(name), Some(id)) => {
                let trusted = access.trusted();
                let key = trusted.api_keys_with(id).find(|key| key.name == *name);
                let rights = key.ok_or(Refusal::UnknownKey)?.rights;
                self.grants.pop();
                self.grants.push(Grant::new(Scope::All, rights));
            }
            (Identity::User(user), id) => {
                let trusted = access.trusted();
                if id.is_some_and(|id| !trusted.token_key_ids.contains(&id)) {
                    return Err(TokenError::RemovedKey.into());
                }
                trusted.reserved_names.check(user.as_str())?;
            }
            (Identity::Key(_) | Identity::Anonymous, _) => {}
        }
        Ok(())
    }

    /// Counts an in-flight request against the user's connection limit, because a request with a stalled body
    /// holds memory.
    pub fn begin_request(&self, access: &Access) -> Result<Option<ConnectionGuard>, Refusal> {
        let (Some(rates), Identity::User(user)) = (access.rates(), &self.identity) else {
            return Ok(None);
        };
        let counted = rates.open_connection(LimitKey::User(user.clone()));
        counted
            .map(Some)
            .map_err(|most| Refusal::ConnectionLimit("user", most))
    }

    /// Returns the share that the caller's work in a scope is charged to. A backend uses that of the user for whom it
    /// acts. An anonymous caller could name any user, so its address counts.
    pub fn share(&self, scope: Scope) -> Share {
        let server = match &scope {
            Scope::All => Share::of_server(None),
            Scope::Server(server) | Scope::Channel(server, _) => Share::of_server(Some(server)),
        };
        match self.name() {
            Some(own) if self.user().is_some() => server.with_user(own.as_str()),
            Some(own) => server.with_user(self.acting_as.as_ref().unwrap_or(own).as_str()),
            None => server.with_user(LimitKey::at(self.address)),
        }
    }

    /// Returns the authenticated name, if any.
    pub fn name(&self) -> Option<&Username> {
        match &self.identity {
            Identity::Anonymous => None,
            Identity::User(name) | Identity::Key(name) => Some(name),
        }
    }

    /// Returns the name from the caller's token.
    pub fn user(&self) -> Option<&Username> {
        match &self.identity {
            Identity::User(user) => Some(user),
            Identity::Anonymous | Identity::Key(_) => None,
        }
    }

    /// Returns the user for whom the caller claims to act. [`Caller::check_name`] verifies the claim.
    pub fn acting_user(&self) -> Option<&Username> {
        self.acting_as.as_ref().or(self.user())
    }

    /// Stores the token's display name in the directory if it has changed, unless the user was deleted after the token
    /// was issued. A failure only delays the name until the user's next request.
    pub async fn publish_display_name(&self, access: &Access) {
        let (Some(user), Some((display_name, issued_ms))) =
            (self.user(), self.display_name.as_deref())
        else {
            return;
        };
        let operation = SetDisplayName {
            user: user.as_str(),
            display_name,
            issued_ms: *issued_ms,
        };
        let stored = access.node.profile(user.as_str());
        if stored.is_ok_and(|stored| operation.changes(stored.as_ref()))
            && access.node.predates_deletion(user.as_str(), *issued_ms) == Ok(false)
            && access.node.feature_level() >= MEMBERS_LEVEL
            && access.node.ready().is_ok()
        {
            let stored = access.node.set_display_name(&operation);
            let _ = Box::pin(tokio::time::timeout(PUBLISH_TIMEOUT, stored)).await;
        }
    }

    /// Charges `act` to the caller's rate limits, and fails if one is exceeded.
    pub fn count(&self, access: &Access, act: LimitedAction) -> Result<(), Refusal> {
        self.limit_keys()
            .try_for_each(|limit_key| count(access, act, limit_key))
    }

    /// Like [`Caller::count`], but charges nothing.
    pub fn check_rate(&self, access: &Access, act: LimitedAction) -> Result<(), Refusal> {
        self.count(access, act)?;
        if let Some(rates) = access.rates() {
            self.limit_keys()
                .for_each(|limit_key| rates.refund(act, &limit_key));
        }
        Ok(())
    }

    /// Counts a socket or event stream against the connection limits until the returned guards are dropped.
    pub fn open_stream(&self, access: &Access) -> Result<Vec<ConnectionGuard>, Refusal> {
        let Some(rates) = access.rates() else {
            return Ok(Vec::new());
        };
        let open = |limit_key: LimitKey| {
            let kind = limit_key.kind();
            rates
                .open_stream(limit_key)
                .map_err(|most| Refusal::ConnectionLimit(kind, most))
        };
        self.limit_keys().map(open).collect()
    }

    /// Returns the keys that the caller's rate limits are tracked under. The user comes first, so that a
    /// rate-limited user does not use up the address's quota. API keys are exempt, because a backend acts for
    /// many users.
    fn limit_keys(&self) -> impl Iterator<Item = LimitKey> + use<> {
        let address = Some(LimitKey::at(self.address));
        let limit_keys = match &self.identity {
            Identity::Anonymous => [None, address],
            Identity::User(user) => [Some(LimitKey::User(user.clone())), address],
            Identity::Key(_) => [None, None],
        };
        limit_keys.into_iter().flatten()
    }

    /// Builds an audit event for this caller.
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
}

fn count(access: &Access, act: LimitedAction, limit_key: LimitKey) -> Result<(), Refusal> {
    let Some(rates) = access.rates() else {
        return Ok(());
    };
    let key_kind = limit_key.kind();
    rates
        .take(act, limit_key, Instant::now())
        .map_err(|rate| Refusal::RateLimited(key_kind, act, rate))
}
