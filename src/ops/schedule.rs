//! Schedules messages, lists them and cancels them. Until delivery, only its author and callers who act for
//! all users can see a scheduled message. A caller that names one user sees only that user's.

use std::sync::Arc;

use accord_raft::Channel;
use accord_raft::Consistency;
use accord_raft::Draft;
use accord_raft::ReadError;
use accord_raft::Scheduled;
use accord_raft::ScheduledCursor;
use accord_raft::ScheduledReceipt;
use accord_raft::machine::channel::ScheduleRejection;
use accord_raft::machine::channel::Unschedule;
use accord_raft::machine::channel::UnscheduleRejection;
use accord_raft::names::Username;
use axum::http::StatusCode;
use uuid::Uuid;

use super::app::App;
use super::post;
use crate::access::Authors;
use crate::access::Caller;
use crate::access::Refusal;
use crate::access::rights::Scope;
use crate::protocol::problem::Kind;
use crate::protocol::problem::Problem;
use crate::protocol::problem::RetryAdvice;
use crate::protocol::problem::Subject;

/// The maximum lead time. It exceeds a year, so that a yearly message can be scheduled before the previous
/// one is delivered.
const AHEAD_DAYS_MAX: u64 = 400;
const AHEAD_MS_MAX: u64 = AHEAD_DAYS_MAX * 24 * 60 * 60 * 1_000;
/// The year 2000. An earlier time is almost certainly in seconds by mistake.
const EARLIEST_MS: u64 = 946_684_800_000;
/// One user's quota: a twentieth of a channel's limit, because each message can stay for a year.
const PER_USER_MAX: usize = 50;
/// The number of messages read at a time while filtering by author.
const SCAN_PAGE: usize = 50;
/// The size of the texts at which a page ends.
const PAGE_BYTES_MAX: usize = 4 << 20;

const TOO_MANY_SCHEDULED: Kind = Kind::new(
    "too-many-scheduled",
    StatusCode::TOO_MANY_REQUESTS,
    "Too many scheduled messages",
);
const UNKNOWN_SCHEDULED: Kind = Kind::new(
    "unknown-scheduled",
    StatusCode::NOT_FOUND,
    "No such scheduled message",
);

/// Scheduled messages, and the cursor of the next page.
pub type Page = (Vec<Scheduled>, Option<ScheduledCursor>);

/// A caller's access to the scheduled messages of one channel.
pub struct Schedule<'a> {
    pub app: &'a App,
    pub caller: &'a Caller,
    pub scope: Scope,
    pub channel: Arc<Channel>,
}

impl Schedule<'_> {
    /// Schedules a message for a time in Unix milliseconds. A past time means immediately.
    pub async fn add(&self, draft: Draft, deliver_at: u64) -> Result<ScheduledReceipt, Problem> {
        self.check_quota().await?;
        validate(&draft, deliver_at, now_ms())?;
        if draft.extras.as_ref().is_some_and(|it| {
            it.is_streaming
                || it.timestamp_ms.is_some()
                || it.mentions.is_some()
                || it.supersedes.is_some()
        }) {
            return Err(Problem::bad_request(
                "A message with \"deliver_at\" cannot have \"streaming\", \"timestamp\", \"mentions\" or \"supersedes\".",
            ));
        }
        let repeat = RetryAdvice::of_key(draft.key.as_ref());
        let needs_grant =
            self.caller
                .writes_by_grant(&self.app.access, &draft.username, self.scope);
        let scheduled = self
            .app
            .node
            .schedule(&self.channel, draft, deliver_at, needs_grant)
            .await;
        scheduled.map_err(|error| Problem::of_execute(error, repeat))
    }

    /// Lists the messages that the caller may see, in order of delivery.
    pub async fn list(
        &self,
        consistency: Consistency,
        after: Option<ScheduledCursor>,
        limit: usize,
    ) -> Result<Page, Problem> {
        let page = match self.authors()? {
            Authors::All => {
                self.app
                    .node
                    .scheduled(&self.channel, consistency, after, limit)
                    .await
            }
            authors => self.list_of(authors, consistency, after, limit).await,
        };
        page.map_err(read_failed)
    }

    /// Returns a message, if the caller may see it.
    pub async fn get(&self, id: Uuid, consistency: Consistency) -> Result<Scheduled, Problem> {
        let message = self.find(id, consistency).await?;
        match self.authors()?.include(&message.username) {
            true => Ok(message),
            false => Err(unknown()),
        }
    }

    /// Cancels a message. Another user's message needs the right `manage`.
    pub async fn cancel(&self, id: Uuid) -> Result<(), Problem> {
        if self.authors()? != Authors::All {
            let author = self.find(id, Consistency::Linearizable).await?.username;
            self.caller
                .require_author(&self.app.access, &author, self.scope)
                .await?;
        }
        let operation = Unschedule {
            id: id.into_bytes(),
        };
        let cancelled = self.app.node.execute(&self.channel, &operation).await;
        cancelled.map_err(|error| Problem::of_execute(error, RetryAdvice::Idempotent))
    }

    fn authors(&self) -> Result<Authors<'_>, Refusal> {
        self.caller.authors(&self.app.access, self.scope)
    }

    async fn find(&self, id: Uuid, consistency: Consistency) -> Result<Scheduled, Problem> {
        let found = self
            .app
            .node
            .scheduled_message(&self.channel, id, consistency)
            .await;
        found.map_err(read_failed)?.ok_or_else(unknown)
    }

    /// Applies the per-user quota, which is active together with the rate limits.
    async fn check_quota(&self) -> Result<(), Problem> {
        let access = &self.app.access;
        let is_limited =
            || access.has_rate_limits() && !self.caller.can_act_for_others(access, self.scope);
        let Some(user) = self.caller.user().filter(|_| is_limited()) else {
            return Ok(());
        };
        let own = self
            .list_of(Authors::Only(user), Consistency::Stale, None, PER_USER_MAX)
            .await;
        if own.map_err(read_failed)?.0.len() < PER_USER_MAX {
            return Ok(());
        }
        let detail = format!(
            "A user may have {PER_USER_MAX} messages scheduled in a channel; this request wrote nothing."
        );
        Err(Problem::new(TOO_MANY_SCHEDULED, detail))
    }

    async fn list_of(
        &self,
        authors: Authors<'_>,
        consistency: Consistency,
        mut after: Option<ScheduledCursor>,
        limit: usize,
    ) -> Result<Page, ReadError> {
        let (mut own, mut bytes) = (Vec::new(), 0);
        let mut memory = self
            .app
            .node
            .responses()
            .permit(self.caller.share(self.scope));
        loop {
            let (page, next) = self
                .app
                .node
                .scheduled(&self.channel, consistency, after, SCAN_PAGE)
                .await?;
            for message in page.into_iter().filter(|it| authors.include(&it.username)) {
                bytes += message.body.len() + message.data.as_ref().map_or(0, String::len);
                own.push(message);
            }
            if own.len() > PER_USER_MAX && !memory.resize_or_refuse(bytes) {
                return Err(ReadError::Busy);
            }
            // The limit of a user is checked by counting one page.
            let is_large = bytes >= PAGE_BYTES_MAX && own.len() > PER_USER_MAX && next.is_some();
            if own.len() > limit || is_large {
                own.truncate(limit);
                let next = own.last().map(|last| ScheduledCursor {
                    deliver_at_ms: last.deliver_at_ms,
                    id: last.id,
                });
                return Ok((own, next));
            }
            if next.is_none() {
                return Ok((own, None));
            }
            after = next;
        }
    }
}

/// Cancels the scheduled messages of a removed member. Best effort: the channel's leader drops those that remain
/// when they are due.
pub(super) async fn cancel_all_of(app: &App, channel: &Arc<Channel>, user: &Username) {
    let mut after = None;
    while let Ok((page, next)) = app
        .node
        .scheduled(channel, Consistency::Linearizable, after, SCAN_PAGE)
        .await
    {
        let own = page
            .iter()
            .filter(|message| message.username == user.as_str());
        let cancel = |message: &Scheduled| {
            let id = message.id.into_bytes();
            async move { app.node.execute(channel, &Unschedule { id }).await }
        };
        futures_util::future::join_all(own.map(cancel)).await;
        if next.is_none() {
            return;
        }
        after = next;
    }
}

fn validate(draft: &Draft, deliver_at: u64, now_ms: u64) -> Result<(), Problem> {
    if draft.expected_head.is_some() {
        return Err(Problem::bad_request(
            "A message with \"deliver_at\" cannot have If-Match: the channel's head at that time is not known.",
        ));
    }
    if deliver_at < EARLIEST_MS {
        return Err(Problem::bad_request(
            "The field \"deliver_at\" is before the year 2000: it is Unix time in milliseconds, not in seconds.",
        ));
    }
    if deliver_at > now_ms.saturating_add(AHEAD_MS_MAX) {
        return Err(Problem::bad_request(format!(
            "The field \"deliver_at\" must not be more than {AHEAD_DAYS_MAX} days ahead; it is Unix time in \
             milliseconds."
        )));
    }
    Ok(())
}

#[expect(
    clippy::disallowed_methods,
    reason = "the lead time is relative to the wall clock"
)]
fn now_ms() -> u64 {
    let since_epoch = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    u64::try_from(since_epoch.unwrap_or_default().as_millis()).unwrap_or(u64::MAX)
}

fn read_failed(error: ReadError) -> Problem {
    Problem::of_read(error, Subject::Channel)
}

fn unknown() -> Problem {
    Problem::new(
        UNKNOWN_SCHEDULED,
        "There is no such scheduled message, or it has been delivered.",
    )
}

impl From<ScheduleRejection> for Problem {
    fn from(rejection: ScheduleRejection) -> Problem {
        match rejection {
            ScheduleRejection::KeyReused => post::key_reused(),
            ScheduleRejection::TooManyScheduled => Problem::new(
                TOO_MANY_SCHEDULED,
                "This channel has too many scheduled messages; nothing was written. Try again when one has \
                 been delivered, or cancel one.",
            ),
            ScheduleRejection::Extras(rejection) => rejection.into(),
            ScheduleRejection::Banned => Refusal::Banned.into(),
        }
    }
}

impl From<UnscheduleRejection> for Problem {
    fn from(rejection: UnscheduleRejection) -> Problem {
        match rejection {
            UnscheduleRejection::NotFound => unknown(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejections_have_their_released_statuses() {
        assert_eq!(Problem::from(ScheduleRejection::KeyReused).status(), 422);
        assert_eq!(
            Problem::from(ScheduleRejection::TooManyScheduled).status(),
            429
        );
        assert_eq!(Problem::from(ScheduleRejection::Banned).status(), 403);
        assert_eq!(Problem::from(UnscheduleRejection::NotFound).status(), 404);
    }
}
