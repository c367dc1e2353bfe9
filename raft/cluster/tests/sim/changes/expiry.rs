//! Retention by `max_age_ms`, in a channel that nothing else trims.
//!
//! No message may disappear before its timestamp is that old by the true time. Once the posts end, all must disappear.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use accord_raft::Channel;
use accord_raft::Consistency;
use accord_raft::Node;
use accord_raft::NodeId;
use accord_raft::machine::directory;
use accord_raft::machine::directory::settings::Retention;
use accord_raft::names::ChannelName;
use accord_raft::names::IdempotencyKey;
use accord_raft::names::ServerName;
use accord_raft::sim::true_ms;
use accord_storage::sim::random;
use uuid::Uuid;

use super::active_channel;
use crate::clients;
use crate::clients::pause;
use crate::world::Common;

const MAX_AGE_MS: u64 = 4_000;
/// A node uses its own clock if that is this close to the median (docs/adr/0029). A larger jump must have no effect.
const TRUSTED_ERROR_MS_MAX: u64 = 10_000;
/// The allowed error of a node's estimate of the median.
const ESTIMATE_ERROR_MS_MAX: u64 = 500;
/// Shorter than any clock fault.
const CLOCK_SAMPLE_MS: u64 = 50;

#[derive(Default)]
pub(super) struct Expiry {
    /// Set once the policy is acknowledged.
    channel: Option<Arc<Channel>>,
    /// The timestamps of the acknowledged posts, by `seq`.
    pub(super) timestamps_ms: BTreeMap<u64, u64>,
    /// The oldest retained `seq` in each node's last read.
    oldest: BTreeMap<NodeId, u64>,
    /// The most that a trusted clock has been ahead.
    ahead_ms: u64,
}

impl Expiry {
    /// Returns whether a read on this node has shown that all acknowledged posts are removed.
    pub(super) fn is_complete(&self, node: NodeId) -> bool {
        self.oldest.get(&node) > self.timestamps_ms.keys().next_back()
    }

    fn check(&self, oldest: u64, now_ms: u64) -> Result<(), String> {
        let latest_ms = now_ms + self.ahead_ms + ESTIMATE_ERROR_MS_MAX;
        match self.timestamps_ms.range(..oldest).next_back() {
            Some((seq, timestamp_ms)) if timestamp_ms + MAX_AGE_MS > latest_ms => Err(format!(
                "message {seq} with the timestamp {timestamp_ms} has expired by {now_ms}"
            )),
            _ => Ok(()),
        }
    }
}

pub(super) async fn write(common: Rc<Common>, node: Node) {
    loop {
        pause(1 + random() % 1_000).await;
        if active_channel(&common).is_none() || common.is_quiet(node.id()) {
            continue;
        }
        let channel = common.changes.borrow().expiry.channel.clone();
        let Some(channel) = channel else {
            if let Some(channel) = create(&node).await {
                common.changes.borrow_mut().expiry.channel = Some(Arc::new(channel));
            }
            continue;
        };
        if let Ok(posted) = node.post(&channel, clients::draft(None)).await {
            let expiry = &mut common.changes.borrow_mut().expiry;
            expiry.timestamps_ms.insert(posted.seq, posted.timestamp_ms);
        }
    }
}

/// Reads only the channel's extent, so that the channel can hibernate.
pub(super) async fn read(common: Rc<Common>, node: Node) {
    loop {
        pause(1 + random() % 500).await;
        let channel = common.changes.borrow().expiry.channel.clone();
        let Some(channel) = channel.filter(|_| active_channel(&common).is_some()) else {
            continue;
        };
        let Ok(extent) = node.extent(&channel, Consistency::Linearizable).await else {
            continue;
        };
        let expiry = &mut common.changes.borrow_mut().expiry;
        let before = expiry.oldest.insert(node.id(), extent.oldest);
        let mut checker = common.checker.borrow_mut();
        if before > Some(extent.oldest) {
            checker.violation(format!("expired messages are back on node {}", node.id()));
        }
        if let Err(what) = expiry.check(extent.oldest, true_ms()) {
            checker.violation(what);
        }
    }
}

/// Records the jumps of this node's clock that are too small for the cluster to correct.
pub(super) async fn watch_clock(common: Rc<Common>) {
    loop {
        let ahead_ms = accord_runtime::sim::wall_ms().saturating_sub(true_ms());
        if ahead_ms <= TRUSTED_ERROR_MS_MAX + ESTIMATE_ERROR_MS_MAX {
            let expiry = &mut common.changes.borrow_mut().expiry;
            expiry.ahead_ms = expiry.ahead_ms.max(ahead_ms);
        }
        pause(CLOCK_SAMPLE_MS).await;
    }
}

/// Creates the channel in a server of its own, from which it inherits the policy.
async fn create(node: &Node) -> Option<Channel> {
    let key = IdempotencyKey::parse("expiring").expect("letters are a key");
    let name = ServerName::parse("expiring").expect("letters are a name");
    let server = node.create_server(name, Some(&key)).await.ok()?;
    let retention = Retention {
        max_age_ms: Some(MAX_AGE_MS),
        max_messages: None,
    };
    let update = directory::Update {
        object: directory::Object::Server(server.id),
        key: None,
        patch: directory::Patch {
            retention: Some(Some(retention)),
            ..directory::Patch::default()
        },
    };
    node.update(&update).await.ok()?;
    let name = ChannelName::parse("expiring").expect("letters are a name");
    let created = node.create_channel(Uuid::from_bytes(server.id), name, Some(&key));
    created.await.ok()
}
