//! Authorization of long-lived connections. A socket or event stream closes when its token expires, its key
//! is removed, or its user loses the required right.

use std::pin::Pin;
use std::time::Duration;

use accord_raft::Share;
use accord_raft::Visibility;
use accord_raft::names::Username;
use tokio::sync::watch;
use tokio::time::Instant;
use uuid::Uuid;

use super::Access;
use super::Refusal;
use super::audit::Event;
use super::caller::Caller;
use super::rates::ConnectionGuard;
use super::rates::LimitedAction;
use super::rights::Id;
use super::rights::Scope;
use super::token::TokenError;
use crate::config::rights::Right;

/// A client is warned `WARNING_MS` before its token expires, and disconnected `GRACE_MS` after.
const WARNING_MS: u64 = 60_000;
pub(super) const GRACE_MS: u64 = 25_000;
/// The delay before the warning is repeated after a renewal that gained no time. Providers' libraries return
/// their cached token until shortly before it expires.
const REPEAT_MS: u64 = 5_000;
/// The maximum interval between reviews, which is needed because the cluster time can jump.
const REVIEW_MS_MAX: u64 = 600_000;

/// The authorization of an open socket or event stream.
pub struct Permit {
    caller: Caller,
    /// The username that the connection posts under, if any.
    name: Option<Username>,
    scope: Scope,
    /// The right that the connection needs to stay open. `None` for a multiplexed socket, whose channels are
    /// checked separately.
    needs: Option<Right>,
    may_write: bool,
    /// The time of the next expiry warning, in Unix milliseconds.
    warn_at_ms: Option<u64>,
    /// Completes when the next review is due. `None` if the rights cannot change.
    review_timer: Option<Pin<Box<dyn Future<Output = ()> + Send + Sync>>>,
    counted: Vec<ConnectionGuard>,
}

impl Permit {
    pub async fn new(
        access: &Access,
        caller: Caller,
        name: Option<Username>,
        scope: Scope,
        needs: Option<Right>,
    ) -> Result<Permit, Refusal> {
        caller.count(access, LimitedAction::Connection)?;
        let mut permit = Permit::authorize(access, caller, name, scope, needs).await?;
        permit.counted = permit.caller.open_stream(access)?;
        Ok(permit)
    }

    /// Switches to a new token and returns its expiry time. After a rejection the old token stays in effect.
    ///
    /// Every renewal that leaves less than a minute leads to another warning. That warning is delayed if the
    /// renewal gained no time, because a client that answers each warning would otherwise loop.
    pub async fn renew(&mut self, access: &Access, token: &str) -> Result<Option<u64>, Refusal> {
        let (was_warned, until_ms) = (self.warn_at_ms.is_none(), self.caller.until_ms);
        let replaced = self.replace_token(access, token).await;
        if was_warned && until_ms.is_some() && self.caller.until_ms <= until_ms {
            let repeat_at_ms = access.node.now_ms() + REPEAT_MS;
            self.warn_at_ms = self.caller.until_ms.map(|_| repeat_at_ms);
            // The review sets the timer.
            self.review_timer = Some(Box::pin(std::future::ready(())));
        }
        replaced.map(|()| self.caller.until_ms)
    }

    async fn replace_token(&mut self, access: &Access, token: &str) -> Result<(), Refusal> {
        let mut caller = Caller::anonymous(access, self.caller.address);
        caller
            .authenticate(access, Some(token), LimitedAction::Request)
            .await?;
        caller.catch_up(access, false).await?;
        let acting_as = self.name.as_ref().or(self.caller.acting_as.as_ref());
        caller.acting_as = acting_as
            .filter(|name| caller.user() != Some(name))
            .cloned();
        let mut next =
            Permit::authorize(access, caller, self.name.clone(), self.scope, self.needs).await?;
        match next.caller.identity == self.caller.identity {
            true => next.counted = std::mem::take(&mut self.counted),
            false => next.counted = next.caller.open_stream(access)?,
        }
        *self = next;
        self.caller.publish_display_name(access).await;
        Ok(())
    }

    /// Waits until [`Permit::review`] is due. Cancel safe.
    pub async fn due(&mut self) {
        match &mut self.review_timer {
            Some(review_timer) => review_timer.await,
            None => std::future::pending().await,
        }
        self.review_timer = None;
    }

    /// Checks that the permit is still valid. Returns the token's remaining milliseconds if a warning is due.
    pub fn review(&mut self, access: &Access) -> Result<Option<u64>, Refusal> {
        let now_ms = access.node.now_ms();
        let left_ms = self
            .caller
            .until_ms
            .map(|until_ms| until_ms.saturating_sub(now_ms));
        let warning = self
            .warn_at_ms
            .take_if(|at_ms| *at_ms <= now_ms)
            .and(left_ms);
        self.check(access, now_ms)?;
        Ok(warning)
    }

    pub fn caller(&self) -> &Caller {
        &self.caller
    }

    /// Returns the share that the connection's work in a server is charged to.
    pub fn share(&self, server: Id) -> Share {
        self.caller.share(Scope::Server(server))
    }

    pub fn scope(&self) -> Scope {
        self.scope
    }

    /// Whether the caller could write in the whole scope at the last review.
    pub fn may_write(&self) -> bool {
        self.may_write
    }

    /// Fails if the caller may not read a channel, and otherwise returns whether it may write to it.
    pub fn check_channel(&self, access: &Access, channel: Scope) -> Result<bool, Refusal> {
        let rights = self.caller.rights_with(access, Right::Read, channel)?;
        if let Some(name) = &self.name {
            self.caller.check_name(access, name, channel)?;
        }
        Ok(rights.allow(Right::Write))
    }

    /// Whether the username may be shown to other users. An anonymous read-only client could have chosen any
    /// name.
    pub fn is_visible(&self) -> bool {
        self.caller.name().is_some() || self.caller.is_open
    }

    /// Records a denial in the audit log.
    pub fn audit(&self, access: &Access, what: &str, scope: Scope, status: u16, reason: &str) {
        let action = match scope {
            Scope::Channel(server, channel) => {
                let [server, channel] = [server, channel].map(Uuid::from_bytes);
                format!("{what} /api/servers/{server}/channels/{channel}")
            }
            Scope::All | Scope::Server(_) => format!("{what} /api/connect"),
        };
        access.audit.write(&Event {
            reason: Some(reason),
            ..self.caller.event(access, &action, status)
        });
    }

    async fn authorize(
        access: &Access,
        caller: Caller,
        name: Option<Username>,
        scope: Scope,
        needs: Option<Right>,
    ) -> Result<Permit, Refusal> {
        match needs {
            Some(right) => caller.require(access, right, scope).await?,
            None => caller.require_admissible(access, Scope::All).await?,
        }
        if let Some(name) = &name {
            caller.require_name(access, name, scope).await?;
        }
        let mut permit = Permit {
            warn_at_ms: caller
                .until_ms
                .map(|until_ms| until_ms.saturating_sub(WARNING_MS)),
            caller,
            name,
            scope,
            needs,
            may_write: false,
            review_timer: None,
            counted: Vec::new(),
        };
        permit.check(access, access.node.now_ms())?;
        Ok(permit)
    }

    fn check(&mut self, access: &Access, now_ms: u64) -> Result<(), Refusal> {
        let until_ms = self.caller.until_ms.unwrap_or(u64::MAX);
        let end_ms = until_ms.saturating_add(GRACE_MS);
        if now_ms >= end_ms {
            return Err(TokenError::Expired.into());
        }
        // Subscribe before reading the keys and the rules, so that no change is missed.
        let is_public = || {
            self.needs.is_some() && access.visibility(self.scope) == Ok(Some(Visibility::Public))
        };
        if access.config.has_credentials() || access.has_rules() && !is_public() {
            let next_ms = self.warn_at_ms.unwrap_or(end_ms).min(end_ms);
            let next = Instant::now()
                + Duration::from_millis(next_ms.saturating_sub(now_ms).min(REVIEW_MS_MAX));
            let own = self.caller.name().map_or_else(
                || access.changes.of_nobody(),
                |name| access.changes.of(name),
            );
            let used = self
                .caller
                .acting_as
                .as_ref()
                .map(|name| access.changes.of(name));
            self.review_timer = Some(Box::pin(async move {
                tokio::select! {
                    () = changed(Some(own)) => {}
                    () = changed(used) => {}
                    () = tokio::time::sleep_until(next) => {}
                }
            }));
        }
        self.caller.check_key(access)?;
        match self.needs {
            Some(right) => self.caller.check(access, right, self.scope)?,
            None => self.caller.check_admissible(access, Scope::All)?,
        }
        self.may_write = self.caller.check(access, Right::Write, self.scope).is_ok();
        self.name
            .iter()
            .try_for_each(|name| self.caller.check_name(access, name, self.scope))
    }
}

async fn changed(rules: Option<watch::Receiver<()>>) {
    match rules {
        // The sender lives as long as the node.
        Some(mut rules) => drop(rules.changed().await),
        None => std::future::pending().await,
    }
}
