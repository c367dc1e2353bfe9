//! Destroys the local data of deleted channels, once their groups have stopped.

use std::sync::Arc;

use accord_machine::directory::deletion;
use accord_machine::directory::deletion::Deletion;
use accord_runtime::pause;
use accord_storage as storage;
use accord_storage::GroupId;
use tokio::sync::oneshot;
use tokio::sync::watch;
use tokio::time::Instant;

use super::RETRY_DELAY;
use super::blocking;
use super::persist;
use crate::api::ReadError;
use crate::api::storage_error;
use crate::context::Context;
use crate::context::stored_number;
use crate::controllers::runner::Controller;
use crate::controllers::runner::Next;
use crate::controllers::runner::changed;
use crate::controllers::usage::tallies;
use crate::groups::Groups;

/// The number of deletions whose data this node has destroyed.
const DESTROYED_FACT: &str = "deletions destroyed";
/// The maximum number of groups that are destroyed at once. They share an fsync.
const PAGE_GROUPS: u64 = 256;

pub(crate) struct DestroyDeleted {
    groups: Arc<Groups>,
    stopped: watch::Receiver<u64>,
}

impl DestroyDeleted {
    pub(crate) async fn start(groups: Arc<Groups>) -> Self {
        groups.opened_directory().await;
        DestroyDeleted {
            stopped: groups.deletions_stopped.subscribe(),
            groups,
        }
    }
}

impl Controller for DestroyDeleted {
    const NAME: &'static str = "deletion-destroy";

    async fn step(&mut self) -> Result<Next, ReadError> {
        let ctx = &self.groups.ctx;
        let done = destroyed(ctx)?;
        let last = (*self.stopped.borrow_and_update()).min(done + PAGE_GROUPS);
        if last <= done {
            return Ok(Next::Event);
        }
        let (began, mut page) = (Instant::now(), Vec::new());
        for number in done + 1..=last {
            let found = deletion::at(&ctx.directory_rows(), number).map_err(storage_error)?;
            if let Deletion::Group(group) = found {
                page.push(GroupId(group));
            }
        }
        destroy(&self.groups, page).await?;
        persist(ctx, DESTROYED_FACT, last).await?;
        // A large deletion leaves half of the time to clients.
        pause(began.elapsed().min(RETRY_DELAY)).await;
        Ok(Next::Now)
    }

    async fn event(&mut self) {
        changed(&mut self.stopped).await;
    }
}

/// Returns the number of deletions in the local directory whose data may still exist on this node. A server
/// counts as one until its channels are in the log.
///
/// # Errors
/// If the store cannot be read.
pub(crate) fn pending(groups: &Groups) -> Result<u64, ReadError> {
    // Check the purge first, because its last step adds to the log.
    let unpurged = match groups.directory().open_replica() {
        Some(directory) => deletion::unpurged(&directory.rows).map_err(storage_error)?,
        None => None,
    };
    let count = deletion::count(&groups.ctx.directory_rows()).map_err(storage_error)?;
    Ok(count.saturating_sub(destroyed(&groups.ctx)?) + u64::from(unpurged.is_some()))
}

fn destroyed(ctx: &Context) -> Result<u64, ReadError> {
    let number = stored_number(&ctx.store, DESTROYED_FACT).map_err(storage_error)?;
    Ok(number.unwrap_or(0))
}

async fn destroy(groups: &Groups, mut ids: Vec<GroupId>) -> Result<(), ReadError> {
    while !ids.is_empty() {
        let (mut requests, mut results) = (Vec::new(), Vec::new());
        for id in std::mem::take(&mut ids) {
            let (sender, durable) = oneshot::channel();
            // The receiver is dropped only when the node stops, or another group has failed.
            let done: storage::Done = Box::new(move |result| drop(sender.send(result)));
            requests.push((id, done));
            results.push((id, durable));
        }
        let store = groups.ctx.store.clone();
        let queued = blocking(move || {
            store.destroy_all(requests);
            Ok(())
        });
        queued.await?;
        for (id, durable) in results {
            match durable.await.map_err(|_| ReadError::Stopping)? {
                // A request or an election that began before the deletion still holds the group. Both time out.
                Err(storage::Error::GroupOpen(_)) => ids.push(id),
                result => {
                    groups.timers.set_due(id, None);
                    result.map_err(storage_error)?;
                    tallies::delete(&groups.ctx.store, id)?;
                }
            }
        }
        if !ids.is_empty() {
            pause(RETRY_DELAY).await;
        }
    }
    Ok(())
}
