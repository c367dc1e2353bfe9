//! The right of a socket or an event stream to stay open: it ends with its token, and with its user's rights.

use std::pin::Pin;
use std::time::Duration;

use accord_raft::names::Username;
use tokio::sync::watch;
use tokio::time::Instant;
use uuid::Uuid;

use super::Access;
use super::Refusal;
use super::audit::Event;
use super::caller::Caller;
use super::rates::Act;
use super::rates::Counted;
use super::rights::Scope;
use super::token::TokenError;
use crate::config::rights::Right;

/// So long before its token ends a client is told, and so long after it is cut off.
const WARNING_MS: u64 = 60_000;
const GRACE_MS: u64 = 25_000;
/// The cluster's time is asked again after this, since it may jump.
const REVIEW_MS_MAX: u64 = 600_000;

/// See the module.
pub struct Permit {
    caller: Caller,
    /// Under which name it writes, if it can.
    name: Option<Username>,
    scope: Scope,
    /// What it cannot be open without. `None` for a socket of many channels, each of which is checked by itself.
    needs: Option<Right>,
    may_write: bool,
    is_warned: bool,
    /// None where nothing can change.
    alarm: Option<Pin<Box<dyn Future<Output = ()> + Send + Sync>>>,
    counted: Vec<Counted>,
}

impl Permit {
    pub async fn new(
        access: &Access,
        caller: Caller,
        name: Option<Username>,
        scope: Scope,
        needs: Option<Right>,
    ) -> Result<Permit, Refusal> {
        caller.count(access, Act::Connection)?;
        let mut permit = Permit::uncounted(access, caller, name, scope, needs).await?;
        permit.counted = permit.caller.open_stream(access)?;
        Ok(permit)
    }

    /// Goes on with another token; one that is refused changes nothing. Answers with its end.
    pub async fn renew(&mut self, access: &Access, token: &str) -> Result<Option<u64>, Refusal> {
        let mut caller = Caller::anonymous(access, self.caller.address);
        caller.authenticate(access, Some(token)).await?;
        caller.catch_up(access, false).await?;
        let mut next =
            Permit::uncounted(access, caller, self.name.clone(), self.scope, self.needs).await?;
        match next.caller.identity == self.caller.identity {
            true => next.counted = std::mem::take(&mut self.counted),
            false => next.counted = next.caller.open_stream(access)?,
        }
        // A client that answers each warning with the same token would be warned without end.
        next.is_warned = self.is_warned && next.caller.until_ms <= self.caller.until_ms;
        *self = next;
        Ok(self.caller.until_ms)
    }

    /// Resolves when it is time for [`Permit::review`]. May be dropped and called again at will.
    pub async fn due(&mut self) {
        match &mut self.alarm {
            Some(alarm) => alarm.await,
            None => std::future::pending().await,
        }
        self.alarm = None;
    }

    /// Whether it still holds. `Some` once, when the token has no more than a minute left: the milliseconds.
    pub fn review(&mut self, access: &Access) -> Result<Option<u64>, Refusal> {
        let now_ms = access.node.now_ms();
        let left_ms = self
            .caller
            .until_ms
            .map(|until_ms| until_ms.saturating_sub(now_ms));
        let warning = left_ms.filter(|left_ms| *left_ms <= WARNING_MS && !self.is_warned);
        self.is_warned |= warning.is_some();
        self.check(access, now_ms)?;
        Ok(warning)
    }

    pub fn caller(&self) -> &Caller {
        &self.caller
    }

    pub fn scope(&self) -> Scope {
        self.scope
    }

    /// In all of its scope, as of the last review.
    pub fn may_write(&self) -> bool {
        self.may_write
    }

    /// Judges channels inside its scope by the rules of this moment, which are read once: refuses one that may not
    /// be read, and answers whether it may be written to.
    pub fn channel_judge(&self, access: &Access) -> impl Fn(Scope) -> Result<bool, Refusal> {
        let rules = self.caller.rules(access);
        move |channel| {
            let rules = rules.as_ref().map_err(Clone::clone)?;
            self.caller.judge(rules, Right::Read, channel)?;
            if let Some(name) = &self.name {
                self.caller.check_name(access, name, channel)?;
            }
            Ok(self.caller.judge(rules, Right::Write, channel).is_ok())
        }
    }

    /// Whether others may be shown the name: a reader without a token can have chosen any.
    pub fn is_visible(&self) -> bool {
        self.caller.name().is_some() || self.caller.is_open
    }

    /// Writes a refusal into the audit log.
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

    async fn uncounted(
        access: &Access,
        caller: Caller,
        name: Option<Username>,
        scope: Scope,
        needs: Option<Right>,
    ) -> Result<Permit, Refusal> {
        match needs {
            Some(right) => caller.require(access, right, scope).await?,
            None => caller.require_entry(access).await?,
        }
        if let Some(name) = &name {
            caller.require_name(access, name, scope).await?;
        }
        let mut permit = Permit {
            caller,
            name,
            scope,
            needs,
            may_write: false,
            is_warned: false,
            alarm: None,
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
        // Before the rules are read, so that no change falls between.
        if access.config.has_credentials() {
            let next_ms = if self.is_warned {
                end_ms
            } else {
                until_ms.saturating_sub(WARNING_MS)
            };
            let next = Instant::now()
                + Duration::from_millis(next_ms.saturating_sub(now_ms).min(REVIEW_MS_MAX));
            let names = [self.caller.name(), self.name.as_ref()];
            let [own, used] = names.map(|name| name.map(|name| access.changes.of(name)));
            self.alarm = Some(Box::pin(async move {
                tokio::select! {
                    () = changed(own) => {}
                    () = changed(used) => {}
                    () = tokio::time::sleep_until(next) => {}
                }
            }));
        }
        match self.needs {
            Some(right) => self.caller.check(access, right, self.scope)?,
            None => self.caller.check_entry(access)?,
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
