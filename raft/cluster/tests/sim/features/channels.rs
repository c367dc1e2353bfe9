//! The channels of a run with features: a public, a private and a direct one. The history names them by index.

use std::sync::Arc;

use accord_raft::Channel;
use accord_raft::NewChannel;
use accord_raft::Node;
use accord_raft::Visibility;
use accord_raft::names::ChannelName;
use accord_raft::names::IdempotencyKey;
use accord_raft::names::ServerName;
use uuid::Uuid;

use super::deletions;
use super::people;
use super::quota;
use super::subscriptions;
use crate::world::Common;

pub const CHANNELS: usize = VISIBILITIES.len();
pub(super) const VISIBILITIES: [Visibility; 3] =
    [Visibility::Public, Visibility::Private, Visibility::Direct];
/// The users whose memberships change. They are few, so that nodes often change the same one at once.
pub(super) const USERS: [&str; 3] = ["u0", "u1", "u2"];

/// Creates the subscriptions and all channels. Their ids are fixed, so several nodes may call this at once.
pub async fn create_channels(common: &Common, node: &Node) -> Option<()> {
    subscriptions::create(node, None).await?;
    quota::create(common, node).await?;
    people::create(common, node).await?;
    if common.shape.has_changes {
        deletions::create(common, node).await?;
    }
    let key = IdempotencyKey::parse("features").expect("letters are a key");
    let name = ServerName::parse("features").expect("letters are a name");
    let server = Uuid::from_bytes(node.create_server(name, Some(&key)).await.ok()?.id);
    subscriptions::create(node, Some(server.into_bytes())).await?;
    let mut created = Vec::new();
    for (index, visibility) in VISIBILITIES.into_iter().enumerate() {
        let name =
            ChannelName::parse(format!("channel{index}")).expect("letters and digits are a name");
        let new = NewChannel {
            id: Uuid::from_u128(1 + index as u128),
            visibility,
            members: first_members(index).iter().map(|user| (*user, 0)).collect(),
        };
        created.push(node.create_with_members(server, &name, new).await.ok()?);
    }
    if common.channels.borrow().is_empty() {
        created.into_iter().for_each(|it| common.add_channel(it));
    }
    Some(())
}

pub(super) fn first_members(channel: usize) -> &'static [&'static str] {
    match VISIBILITIES[channel] {
        Visibility::Public | Visibility::Private => &USERS[..1],
        Visibility::Direct => &USERS[..2],
    }
}

pub(super) fn get(common: &Common, channel: usize) -> Arc<Channel> {
    Arc::clone(&common.channels.borrow()[channel])
}

/// Returns the newest `seq` that was acknowledged or read.
pub(super) fn acknowledged_head(common: &Common, channel: usize) -> u64 {
    common.checker.borrow().floor(get(common, channel).group)
}
