//! Counts the messages that a retention policy would remove, without setting it.
//!
//! Each replica counts from its store, and the most advanced one among a majority decides. That wakes a channel only
//! if a crash has left entries unapplied.

use std::collections::BTreeMap;
use std::sync::Arc;

use accord_consensus::quorum;
use accord_machine::DIRECTORY;
use accord_machine::MachineError;
use accord_machine::Pos;
use accord_machine::View;
use accord_machine::channel;
use accord_machine::directory;
use accord_machine::directory::CHECKED_LEVEL;
use accord_machine::directory::Object;
use accord_machine::directory::moves;
use accord_machine::directory::settings;
use accord_machine::directory::settings::Retention;
use accord_storage::GroupId;
use accord_transport::NodeId;
use accord_transport::Rejection;
use bincode::Decode;
use bincode::Encode;
use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream;

use super::CONCURRENCY_MAX;
use crate::api::Channel;
use crate::api::ReadError;
use crate::api::storage_error;
use crate::groups::Groups;
use crate::groups::group::Group;
use crate::groups::sources;
use crate::rpc::CLIENT_DEADLINE;
use crate::rpc::Request;
use crate::rpc::format::Bincode;

/// The number of channels per request to a peer.
const PAGE_CHANNELS: usize = 256;
/// The decoding limit, far above the size of one page.
const BYTES_MAX: usize = 1 << 20;

/// The messages that have expired under a policy, and the number of channels that have any.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RetentionPreview {
    pub messages: u64,
    pub channels: u64,
}

/// Counts the messages of several channels that have expired under a policy.
pub(crate) struct CountExpired;

impl Request for CountExpired {
    const KIND: u8 = 42;
    const LEVEL: u32 = CHECKED_LEVEL;
    type Body = Bincode<ExpiryQuery, BYTES_MAX>;
    type Response = Bincode<Counts, BYTES_MAX>;
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct ExpiryQuery {
    policy: Retention,
    now_ms: u64,
    groups: Vec<u64>,
}

/// Each replica's position and its number of expired messages, by group. It omits the replicas that cannot answer.
pub(crate) type Counts = BTreeMap<u64, (Pos, u64)>;

/// Previews `policy` as the object's own policy. With `None`, a channel inherits its server's.
pub(crate) async fn of(
    groups: &Arc<Groups>,
    object: Object,
    policy: Option<Retention>,
) -> Result<RetentionPreview, ReadError> {
    let rows = groups.opened_directory().await.rows.clone();
    let policy = match (policy, object) {
        (None, Object::Channel(..)) => {
            settings::effective_retention(&rows, object.server()).map_err(storage_error)?
        }
        _ => policy,
    };
    let (mut preview, mut after) = (RetentionPreview::default(), None);
    let Some(policy) = policy.filter(|it| *it != Retention::default()) else {
        return Ok(preview);
    };
    loop {
        let page = affected_page(&rows, object, &mut after).map_err(storage_error)?;
        for messages in count_page(groups, &page, policy).await? {
            preview.messages += messages;
            preview.channels += u64::from(messages > 0);
        }
        if after.is_none() {
            return Ok(preview);
        }
    }
}

pub(crate) async fn serve(
    groups: Arc<Groups>,
    _: NodeId,
    request: ExpiryQuery,
) -> Result<Counts, Rejection> {
    Ok(count_locally(&groups, request).await)
}

async fn count_locally(groups: &Arc<Groups>, request: ExpiryQuery) -> Counts {
    let ExpiryQuery {
        policy,
        now_ms,
        groups: mut ids,
    } = request;
    ids.truncate(PAGE_CHANNELS);
    let current = stream::iter(ids).map(|id| catch_up(groups, GroupId(id)));
    let current: Vec<_> = current.buffer_unordered(CONCURRENCY_MAX).collect().await;
    let groups = Arc::clone(groups);
    let count = move |id: GroupId| {
        let rows = sources::rows(&groups, id.0).ok()?;
        let head = channel::head(&rows).ok()?;
        let through = channel::expired_through(&rows, policy, now_ms).ok()?;
        Some((id.0, (head.pos(), through + 1 - head.oldest())))
    };
    let counts = accord_runtime::blocking(move || {
        current
            .into_iter()
            .flatten()
            .filter_map(count)
            .collect::<Counts>()
    });
    counts.await.unwrap_or_default()
}

/// Applies a replica's acknowledged entries. Returns its id if its rows then include them all.
async fn catch_up(groups: &Arc<Groups>, id: GroupId) -> Option<GroupId> {
    let placed = moves::placed_channel(&groups.ctx.directory_rows(), id.0);
    if id == DIRECTORY || !placed.ok()??.1.voters.contains(&groups.ctx.node()) {
        return None;
    }
    let position = groups.ctx.store.position(id).ok()?;
    let is_open = groups
        .registry
        .look(id, Group::open_replica)
        .flatten()
        .is_some();
    if is_open || position.last > position.applied {
        let group = groups.get(id);
        group.load_record();
        if !group.can_serve_locally() {
            return None;
        }
        group.is_caught_up().await.ok()?;
    }
    Some(id)
}

/// Returns the next channels to which the object's policy applies. Sets `after` to `None` with the last page.
fn affected_page(
    rows: &dyn View,
    object: Object,
    after: &mut Option<u64>,
) -> Result<Vec<Channel>, MachineError> {
    let page = match object {
        Object::Channel(_, id) => return Ok(Vec::from_iter(directory::channel(rows, &id)?)),
        Object::Server(id) => directory::channels(rows, &id, *after, PAGE_CHANNELS)?,
    };
    *after = page.get(PAGE_CHANNELS - 1).map(|(ordinal, _)| *ordinal);
    let mut affected = Vec::new();
    for (_, channel) in page {
        if settings::of(rows, channel.object())?.retention.is_none() {
            affected.push(channel);
        }
    }
    Ok(affected)
}

/// Returns each channel's number of expired messages. Fails rather than report too few.
async fn count_page(
    groups: &Arc<Groups>,
    channels: &[Channel],
    policy: Retention,
) -> Result<Vec<u64>, ReadError> {
    let (rows, now_ms) = (groups.ctx.directory_rows(), groups.ctx.clocks.now_ms());
    let (mut asked, mut majorities) = (BTreeMap::<NodeId, Vec<u64>>::new(), Vec::new());
    for channel in channels {
        let voters = moves::placement(&rows, channel)
            .map_err(storage_error)?
            .voters;
        majorities.push((channel.group, quorum(voters.len())));
        for node in voters {
            asked.entry(node).or_default().push(channel.group);
        }
    }
    let ask = |(node, ids)| {
        fetch(
            groups,
            node,
            ExpiryQuery {
                policy,
                now_ms,
                groups: ids,
            },
        )
    };
    let responses = join_all(asked.into_iter().map(ask)).await;
    let newest = |(group, majority): (u64, usize)| {
        let counts = responses.iter().flatten().filter_map(|it| it.get(&group));
        match counts.clone().max() {
            Some((_, messages)) if counts.count() >= majority => Ok(*messages),
            _ if groups.is_deleted(GroupId(group))? => Ok(0),
            _ => Err(ReadError::NoLeader),
        }
    };
    majorities.into_iter().map(newest).collect()
}

async fn fetch(groups: &Arc<Groups>, node: NodeId, request: ExpiryQuery) -> Option<Counts> {
    if node == groups.ctx.node() {
        return Some(count_locally(groups, request).await);
    }
    let peer = groups.ctx.peer(node).filter(|peer| peer.is_up())?;
    CountExpired::call(&peer, &request, CLIENT_DEADLINE)
        .await
        .ok()
}
