//! Follows the directory's log of placement changes on this node. It reroutes groups and sockets at once, and then
//! releases the replicas that have moved away.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use accord_machine::directory;
use accord_machine::directory::moves;
use accord_runtime::vital;
use accord_storage::GroupId;
use futures_util::StreamExt;
use futures_util::TryStreamExt;
use futures_util::stream;
use tokio::sync::oneshot;
use tokio::sync::watch;

use crate::api::ReadError;
use crate::api::storage_error;
use crate::context::Context;
use crate::context::stored_number;
use crate::controllers::directory::DirectoryWatch;
use crate::controllers::directory::Watched;
use crate::controllers::runner::Controller;
use crate::controllers::runner::Next;
use crate::controllers::runner::changed;
use crate::groups::Groups;
use crate::groups::holding;
use crate::groups::stored;

/// The number of placement changes after which this node has released its replicas.
const RELEASED_FACT: &str = "placements released";
/// The number of changes, or of groups, that are read at a time.
const PAGE: u64 = 1_024;
/// The maximum number of replicas that are released at once. They share an fsync.
const RELEASES_MAX: usize = 64;
/// The interval between checks whether a feed still has subscribers.
const FEED_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The feeds that replace released replicas, at most one per group. Dropping a sender ends its feed.
type Feeds = BTreeMap<GroupId, oneshot::Sender<()>>;

pub(crate) struct Reroute {
    directory: Watched,
    /// The revision up to which groups and sockets are rerouted.
    rerouted: watch::Sender<u64>,
    feeds: Feeds,
}

impl Reroute {
    /// `rerouted` must be 0, because groups may have loaded their placements already.
    pub(crate) async fn start(directory: DirectoryWatch, rerouted: watch::Sender<u64>) -> Self {
        Reroute {
            directory: directory.of(|it| it.placements).await,
            rerouted,
            feeds: Feeds::new(),
        }
    }
}

impl Controller for Reroute {
    const NAME: &'static str = "move-routes";

    async fn step(&mut self) -> Result<Next, ReadError> {
        let (groups, ctx) = (&self.directory.groups, &self.directory.groups.ctx);
        let seen = *self.rerouted.borrow();
        let revision = moves::revision(&self.directory.replica.rows).map_err(storage_error)?;
        if revision > seen {
            let in_use = || {
                let awake = groups.registry.survey(|group| group.id);
                awake.into_iter().chain(ctx.delivery.followed()).collect()
            };
            let listed = match revision - seen <= PAGE {
                true => changed_groups(ctx, seen, revision)?,
                false => None,
            };
            for id in listed.unwrap_or_else(in_use) {
                reroute_group(groups, id, &mut self.feeds)?;
            }
            self.feeds.retain(|_, hold| !hold.is_closed());
            self.rerouted.send_replace(revision);
        }
        Ok(Next::Event)
    }

    async fn event(&mut self) {
        self.directory.changed().await;
    }
}

/// Returns the groups that changed after the revision `seen` up to `last`, or `None` if the log has lost some.
fn changed_groups(
    ctx: &Context,
    seen: u64,
    last: u64,
) -> Result<Option<BTreeSet<GroupId>>, ReadError> {
    let rows = ctx.directory_rows();
    let groups =
        (seen + 1..=last).map(|revision| Ok(moves::changed(&rows, revision)?.map(GroupId)));
    groups
        .collect::<Result<_, accord_machine::MachineError>>()
        .map_err(storage_error)
}

fn reroute_group(groups: &Arc<Groups>, id: GroupId, feeds: &mut Feeds) -> Result<(), ReadError> {
    let ctx = &groups.ctx;
    if groups.registry.look(id, |_| ()).is_some() {
        let group = groups.get(id);
        group.load_record();
        group.reload_placement();
        group.check_leader();
        groups.elections.placement_changed(&group);
    }
    groups.feeds.placement_changed(id);
    // Sockets that attach from now on see the new placement. The earlier ones may rely on the local replica.
    // A halted replica's sockets have a feed already.
    if ctx.delivery.follows(id)
        && !groups.status_on_disk(id).has_halted()
        && let Some((record, placement)) =
            moves::placed_channel(&ctx.directory_rows(), id.0).map_err(storage_error)?
        && placement.has_moved
        && !placement.voters.contains(&ctx.node())
        && (record.replicas.contains(&ctx.node())
            || holding::has_replica(&ctx.store, id).map_err(storage_error)?)
        && !ctx.store.is_destroyed(id).map_err(storage_error)?
    {
        // The stored head may be stale. That is harmless, because delivery skips duplicates.
        let after = stored::least_head(&ctx.store, id)?.pos();
        let groups = Arc::clone(groups);
        let (hold, held) = oneshot::channel();
        feeds.insert(id, hold);
        let following = async move {
            let ctx = &groups.ctx;
            let unsubscribed = async {
                while ctx.delivery.follows(id) {
                    tokio::time::sleep_until(ctx.next_beat(FEED_CHECK_INTERVAL)).await;
                }
            };
            tokio::select! {
                () = groups.feed(Arc::new(record), after, held) => {}
                () = unsubscribed => {}
            }
        };
        tokio::spawn(vital::task("feed", following));
    }
    Ok(())
}

pub(crate) struct Release {
    groups: Arc<Groups>,
    rerouted: watch::Receiver<u64>,
    /// The revision up to which the replicas are released, once it has been read.
    done: Option<u64>,
}

impl Release {
    pub(crate) fn new(groups: Arc<Groups>, rerouted: watch::Receiver<u64>) -> Self {
        Release {
            groups,
            rerouted,
            done: None,
        }
    }
}

impl Controller for Release {
    const NAME: &'static str = "move-releases";

    async fn step(&mut self) -> Result<Next, ReadError> {
        let (groups, ctx) = (&self.groups, &self.groups.ctx);
        let done = match self.done {
            Some(done) => done,
            None => stored_number(&ctx.store, RELEASED_FACT)
                .map_err(storage_error)?
                .unwrap_or(0),
        };
        let revision = *self.rerouted.borrow_and_update();
        if revision <= done {
            return Ok(Next::Event);
        }
        let last = revision.min(done + PAGE);
        let done = match changed_groups(ctx, done, last)? {
            Some(ids) => {
                release_among(groups, &mut self.rerouted, Vec::from_iter(ids)).await?;
                last
            }
            None => {
                let next = directory::next_group(&ctx.directory_rows()).map_err(storage_error)?;
                for first in (0..next.div_ceil(PAGE)).map(|page| page * PAGE) {
                    let ids = (first..first + PAGE).map(GroupId).collect();
                    release_among(groups, &mut self.rerouted, ids).await?;
                }
                revision
            }
        };
        self.done = Some(done);
        // The releases are durable already, and repeating them is harmless.
        ctx.store
            .set_fact_unsynced(RELEASED_FACT, done.to_le_bytes().to_vec());
        Ok(Next::Now)
    }

    async fn event(&mut self) {
        changed(&mut self.rerouted).await;
    }
}

async fn release_among(
    groups: &Arc<Groups>,
    rerouted: &mut watch::Receiver<u64>,
    ids: Vec<GroupId>,
) -> Result<(), ReadError> {
    let all = Arc::clone(groups);
    let find = move || {
        let moved = ids
            .into_iter()
            .map(|id| Ok(all.has_moved_away(id)?.then_some(id)));
        moved
            .filter_map(Result::transpose)
            .collect::<Result<Vec<_>, ReadError>>()
    };
    let moved = accord_runtime::blocking(find)
        .await
        .map_err(|_| ReadError::Stopping)??;
    // The placements may be later than the changes that listed them. Sockets must get their feeds first.
    let revision = moves::revision(&groups.ctx.directory_rows()).map_err(storage_error)?;
    let waited = rerouted
        .wait_for(|rerouted| *rerouted >= revision)
        .await
        .map(drop);
    waited.map_err(|_| ReadError::Stopping)?;
    let release = |id| groups.release(id, move || groups.has_moved_away(id));
    stream::iter(moved)
        .map(release)
        .buffer_unordered(RELEASES_MAX)
        .try_collect()
        .await
}
