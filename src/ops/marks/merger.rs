//! Commits this node's waiting read marks in few, large commands.
//!
//! Invariants: a mark is confirmed only after it has committed, and one command is in flight at a time.

use std::sync::Arc;
use std::sync::Mutex;
use std::time::Duration;

use accord_raft::Channel;
use accord_raft::lock;
use accord_raft::machine::directory::MARKS_PER_COMMAND_MAX;
use accord_raft::machine::directory::MarkRead;
use accord_raft::names::Username;
use tokio::sync::Notify;
use tokio::time::Instant;
use uuid::Uuid;

use super::inbox::Reply;
use super::queue::Mark;
use super::queue::Queue;
use super::queue::Waiter;
use crate::delivery::Gap;
use crate::ops::app::App;
use crate::ops::app::Phase;
use crate::protocol::problem::Kind;
use crate::protocol::problem::Problem;
use crate::protocol::problem::RetryAdvice;

/// The pause that each mark of a round adds before the next round. A quiet node commits a mark at once, and no node
/// starts more than two rounds a second, each of which costs an fsync on every node.
const PAUSE_PER_MARK: Duration = Duration::from_millis(500);
/// The protocol allows a mark ten seconds. This leaves half of them for a failover.
const PAUSE_MAX: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub struct Merger {
    queue: Mutex<Queue>,
    has_marks: Notify,
    /// Held during a round.
    round: tokio::sync::Mutex<()>,
}

impl Merger {
    /// Runs until the future is dropped.
    pub async fn run(&self, app: &App) {
        loop {
            self.has_marks.notified().await;
            let began = Instant::now();
            let marks = self.commit_all(app).await;
            tokio::time::sleep_until(began + pause_after(marks)).await;
        }
    }

    /// Commits the marks that were accepted before this call, and returns the size of its own round.
    pub async fn commit_all(&self, app: &App) -> usize {
        let _round = self.round.lock().await;
        let queue = std::mem::take(&mut *lock(&self.queue));
        let mut marks = queue.into_marks();
        let mut outcome = Ok(());
        for chunk in marks.chunks_mut(MARKS_PER_COMMAND_MAX) {
            // After a failure, each further command would wait for its own timeout.
            if outcome.is_ok() {
                outcome = commit(app, chunk).await;
            }
            for (_, mark) in chunk {
                let seq = outcome.clone().map(|()| mark.seq());
                for waiter in mark.waiters.drain(..) {
                    respond(&mark.channel, waiter, seq.clone());
                }
            }
        }
        marks.len()
    }

    pub(super) fn push(
        &self,
        app: &App,
        channel: &Arc<Channel>,
        user: &Username,
        waiter: Waiter,
    ) -> Result<(), Problem> {
        if app.phase() != Phase::Running {
            return Err(Problem::stopping());
        }
        if !lock(&self.queue).push(channel, user, waiter) {
            let detail =
                "Too many read marks of this server or user are waiting; nothing was done.";
            return Err(Problem::new(Kind::OVERLOADED, detail));
        }
        self.has_marks.notify_one();
        Ok(())
    }
}

fn pause_after(marks: usize) -> Duration {
    let marks = u32::try_from(marks).unwrap_or(u32::MAX);
    PAUSE_PER_MARK.saturating_mul(marks).min(PAUSE_MAX)
}

async fn commit(app: &App, marks: &mut [(Username, Mark)]) -> Result<(), Problem> {
    for (_, Mark { channel, waiters }) in &mut *marks {
        let era = app.node.era(channel);
        for waiter in waiters.extract_if(.., |it| it.era != era) {
            respond(channel, waiter, Err(Gap::EraChanged.into()));
        }
    }
    let mut operation = MarkRead::default();
    for (user, mark) in marks.iter().filter(|(_, it)| !it.waiters.is_empty()) {
        let (ids, seq) = ((mark.channel.server, mark.channel.id), mark.seq());
        operation.push(ids, user.as_str(), seq);
        for mailbox in mark
            .waiters
            .iter()
            .filter_map(|it| it.inbox.mailbox.as_ref())
        {
            mailbox.skip_mark(ids, seq);
        }
    }
    let committed = app.node.mark_read(&operation).await;
    committed.map_err(|error| Problem::of_write(error, RetryAdvice::Idempotent))?;
    app.counters.mark_commands.one();
    let count = operation.marks().count();
    app.counters.marks_committed.add(count as u64);
    Ok(())
}

fn respond(channel: &Channel, waiter: Waiter, outcome: Result<u64, Problem>) {
    if let (Err(_), Some(mailbox)) = (&outcome, &waiter.inbox.mailbox) {
        // The mark may have committed after all.
        mailbox.recheck_mark((channel.server, channel.id));
    }
    waiter.inbox.push(Reply {
        channel: Uuid::from_bytes(channel.id),
        nonce: waiter.nonce,
        outcome: outcome.map_err(|problem| Box::new((problem, channel.object().scope()))),
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_grows_with_the_round_up_to_a_limit() {
        let pauses = [0, 1, 4, 10, usize::MAX].map(|marks| pause_after(marks).as_millis());
        assert_eq!(pauses, [0, 500, 2_000, 5_000, 5_000]);
    }
}
