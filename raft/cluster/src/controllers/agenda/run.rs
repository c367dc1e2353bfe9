//! Tracks due times on this node, and spawns a task for each due group.

use std::sync::Arc;
use std::time::Duration;

use accord_storage::GroupId;
use accord_transport::PING_EVERY;
use futures_util::FutureExt;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use tokio::time::Instant;

use super::process;
use super::timetable::ProcessResult;
use super::timetable::Timetable;
use crate::api::ReadError;
use crate::context::Context;
use crate::controllers::runner::Controller;
use crate::controllers::runner::Next;
use crate::groups::Groups;
use crate::groups::timers::Notification;

/// The maximum number of groups processed concurrently: twice the limit on concurrent opens, so that as many
/// groups can wait for a commit.
const CONCURRENCY_MAX: usize = 128;
/// The number of index rows per read.
const PAGE_ROWS: usize = 1_024;
/// The maximum sleep. The wall clock may jump, and the next part of the index must be read in time.
const SLEEP_MAX: Duration = PING_EVERY.saturating_mul(3);

pub(crate) struct Agenda {
    groups: Arc<Groups>,
    table: Timetable,
    in_flight: FuturesUnordered<BoxFuture<'static, (GroupId, ProcessResult)>>,
}

impl Agenda {
    pub(crate) async fn start(groups: Arc<Groups>) -> Self {
        // Without a majority, due work would fail and only raise terms.
        groups.wait_until_resumed().await;
        Agenda {
            groups,
            table: Timetable::default(),
            in_flight: FuturesUnordered::new(),
        }
    }
}

impl Controller for Agenda {
    const NAME: &'static str = "agenda";

    async fn step(&mut self) -> Result<Next, ReadError> {
        let (ctx, timers) = (&self.groups.ctx, &self.groups.timers);
        let (table, in_flight) = (&mut self.table, &mut self.in_flight);
        let news = timers.take_notifications();
        let now_ms = ctx.clocks.now_ms();
        table.set_time(now_ms);
        for (group, news) in news {
            match news {
                Notification::Due(due_ms) => table.changed(group, due_ms),
                Notification::BecameLeader => table.became_leader(group),
                Notification::JobDropped => table.job_dropped(group, now_ms),
            }
        }
        let read_all = read_index_page(ctx, table, now_ms).await;
        // A draining node starts no new work, which would interfere with the nodes that take over.
        while !ctx.is_draining()
            && in_flight.len() < CONCURRENCY_MAX
            && let Some((group, is_late)) = table.take(now_ms)
        {
            in_flight.push(spawn_processing(Arc::clone(&self.groups), group, is_late).boxed());
        }
        let is_full = in_flight.len() >= CONCURRENCY_MAX || ctx.is_draining();
        let latest = ctx.next_beat(SLEEP_MAX);
        Ok(Next::At(match table.next_ms() {
            _ if !read_all => Instant::now(),
            Some(next_ms) if !is_full => {
                let remaining = Duration::from_millis(next_ms.saturating_sub(now_ms));
                (Instant::now() + remaining).min(latest)
            }
            _ => latest,
        }))
    }

    async fn event(&mut self) {
        tokio::select! {
            Some((group, what)) = self.in_flight.next() => {
                let now_ms = self.groups.ctx.clocks.now_ms();
                self.table.set_time(now_ms);
                self.table.finish_processing(group, what, now_ms);
            }
            () = self.groups.timers.arrived() => {}
        }
    }
}

/// Processes a group in its own task, so that waiting for its leader does not block other groups.
async fn spawn_processing(
    groups: Arc<Groups>,
    group: GroupId,
    is_late: bool,
) -> (GroupId, ProcessResult) {
    let attending =
        accord_runtime::spawn(async move { process::process(&groups, group, is_late).await });
    (group, attending.await.unwrap_or(ProcessResult::Failed))
}

/// Reads the next page of the index if the timetable needs it. Returns false if another page should be read
/// immediately.
async fn read_index_page(ctx: &Context, table: &mut Timetable, now_ms: u64) -> bool {
    let Some((after, until_ms)) = table.next_index_range(now_ms) else {
        return true;
    };
    let store = ctx.store.clone();
    let rows = accord_runtime::blocking(move || store.due(after, until_ms, PAGE_ROWS)).await;
    match rows {
        Ok(Ok(rows)) => {
            let all = rows.len() < PAGE_ROWS;
            table.read(&rows, until_ms, all);
            all
        }
        // A failed store already terminates the node.
        Ok(Err(error)) => {
            tracing::error!(%error, "failed to read the due-time index");
            true
        }
        Err(_) => true,
    }
}
