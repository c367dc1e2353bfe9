//! Compares a local replica with the subscriptions, without opening it or asking its peers.

use accord_machine::DIRECTORY;
use accord_machine::MachineError;
use accord_machine::Pos;
use accord_machine::View;
use accord_machine::channel;
use accord_machine::channel::Eras;
use accord_machine::channel::Unread;
use accord_machine::directory;
use accord_machine::directory::moves;
use accord_machine::directory::visibility;
use accord_storage::GroupId;
use accord_storage::LogId;
use accord_transport::NodeId;
use sha2::Digest as _;
use sha2::Sha256;

use crate::api::Channel;
use crate::api::ReadError;
use crate::api::Subscription;
use crate::api::storage_error;
use crate::context::Context;
use crate::groups::Groups;
use crate::groups::backlog::Finding;
use crate::groups::backlog::Place;
use crate::groups::backlog::Subscriptions;
use crate::groups::sources;

/// The events that one subscription has not delivered from one replica.
pub(super) struct Pending {
    pub(super) since_ms: u64,
    /// An estimate, because the changes between two messages are not counted.
    pub(super) events: usize,
}

/// The node that led a closed replica last, and the end of the local log.
pub(super) type LastLeader = (NodeId, Option<LogId>);

/// Returns the hashes of the eras that a group's cursors refer to.
pub(crate) fn eras(groups: &Groups, id: GroupId) -> Eras {
    let [channel, cluster] = [id, DIRECTORY].map(|id| {
        let hash: [u8; 32] = Sha256::digest(groups.witness.channel_era(id).to_string()).into();
        u64::from_le_bytes(*hash.first_chunk().expect("a SHA-256 hash has 32 bytes"))
    });
    Eras { channel, cluster }
}

/// Looks a channel up in the local copy of the directory.
pub(super) fn find(ctx: &Context, id: GroupId) -> Result<Option<(Channel, Place)>, MachineError> {
    let rows = ctx.directory_rows();
    let Some(channel) = directory::channel_of_group(&rows, id.0)? else {
        return Ok(None);
    };
    let server = channel.server;
    let visibility = visibility::of(&rows, &server, &channel.id)?;
    Ok(visibility.map(|visibility| (channel, Place { server, visibility })))
}

/// Returns `None` if the subscription has delivered everything. `committed` is the head of an open replica, which is ahead
/// of its rows for a moment.
pub(super) fn pending(
    groups: &Groups,
    rows: &dyn View,
    committed: Pos,
    channel: &Channel,
    subscription: &Subscription,
) -> Result<Option<Pending>, MachineError> {
    let (head, eras) = (channel::head(rows)?, eras(groups, GroupId(channel.group)));
    let unread = Unread::of(rows, &head, subscription, channel.group, eras)?;
    let last = head.pos().max(committed);
    if unread.is_empty(last) {
        return Ok(None);
    }
    let since_ms = match unread.has_creation {
        true => Some(channel.created_ms),
        false => channel::time_after(rows, &head, unread.after)?,
    };
    let messages = last.seq.saturating_sub(unread.after.seq);
    let changes = match messages {
        0 => last.change.saturating_sub(unread.after.change),
        _ => last.change + u64::from(head.extent().changed_at > unread.after) * messages,
    };
    let events = messages + changes + u64::from(unread.has_creation);
    Ok(Some(Pending {
        since_ms: since_ms
            .unwrap_or_else(|| groups.ctx.clocks.now_ms())
            .max(subscription.created_ms),
        events: usize::try_from(events).unwrap_or(usize::MAX),
    }))
}

/// Examines a closed replica. If the result names another node, that node may deliver in place of this one.
pub(super) fn closed(
    groups: &Groups,
    subscriptions: &Subscriptions,
    id: GroupId,
) -> Result<(Finding, Option<LastLeader>), ReadError> {
    let ctx = &groups.ctx;
    let mut finding = Finding {
        group: id,
        server: None,
        stays_marked: false,
        own: Vec::new(),
    };
    let Some((channel, place)) = find(ctx, id).map_err(storage_error)? else {
        return Ok((finding, None));
    };
    finding.server = Some(place.server);
    let placement = moves::placement(&ctx.directory_rows(), &channel).map_err(storage_error)?;
    if subscriptions.covering(place).next().is_none() || !placement.is_held_by(ctx.node()) {
        return Ok((finding, None));
    }
    let is_whole =
        placement.voters.contains(&ctx.node()) && !groups.status_on_disk(id).lacks_state();
    let leader = match is_whole.then(|| compare(groups, subscriptions, (&channel, place))) {
        Some(Ok((own, leader))) => {
            finding.own = own;
            finding.stays_marked = !finding.own.is_empty();
            Some(leader)
        }
        // Pulls read it again, so that it holds up no other channel.
        Some(Err(error)) if error != ReadError::NoLeader && !ctx.store.is_damaged(id) => {
            tracing::warn!(group = id.0, %error, "a channel could not be compared with the subscriptions");
            let covering = subscriptions.covering(place);
            finding.own = covering.map(|it| (it.id, ctx.clocks.now_ms())).collect();
            finding.stays_marked = true;
            None
        }
        // The other replicas deliver. If this one is damaged, they begin when its node restarts for the repair.
        Some(Err(_)) | None => {
            finding.stays_marked = true;
            None
        }
    };
    let leader = leader.and_then(|(voted, last)| {
        let node = voted.or(placement.voters.first().copied())?;
        (node != ctx.node() && finding.stays_marked).then_some((node, last))
    });
    Ok((finding, leader))
}

/// The subscriptions that are behind with the time of their oldest event, the replica's vote, and the end of its log.
type Compared = (Vec<([u8; 16], u64)>, (Option<NodeId>, Option<LogId>));

fn compare(
    groups: &Groups,
    subscriptions: &Subscriptions,
    (channel, place): (&Channel, Place),
) -> Result<Compared, ReadError> {
    let (store, id) = (&groups.ctx.store, GroupId(channel.group));
    let position = store.position(id).map_err(storage_error)?;
    let rows = sources::rows(groups, id.0)?;
    // A leader may have died after a commit that no other replica has applied.
    let unapplied_ms = (position.last > position.applied).then(|| groups.ctx.clocks.now_ms());
    let mut behind = Vec::new();
    for subscription in subscriptions.covering(place) {
        let found = pending(groups, &rows, Pos::default(), channel, subscription);
        let since_ms = found.map_err(storage_error)?.map(|it| it.since_ms);
        behind.extend(since_ms.or(unapplied_ms).map(|it| (subscription.id, it)));
    }
    let vote = match behind.is_empty() {
        true => None,
        false => store.vote(id).map_err(storage_error)?,
    };
    Ok((behind, (vote.map(|it| it.node), position.last)))
}
