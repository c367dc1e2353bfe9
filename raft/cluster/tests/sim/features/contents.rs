//! Reads all data through one node, of the original cluster or of a restored one.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::sync::Arc;

use accord_raft::Channel;
use accord_raft::Consistency;
use accord_raft::Node;
use accord_raft::Range;
use accord_raft::TransactionDraft;
use accord_raft::machine::channel::PostRejection;
use accord_raft::machine::channel::TransactRejection;
use accord_raft::machine::channel::Transaction;
use accord_raft::machine::directory::members::Change;
use futures_util::future::join_all;
use uuid::Uuid;

use super::CHANNELS;
use super::POLL_MS;
use super::channels;
use super::channels::USERS;
use super::deletions;
use super::history::BanProbe;
use super::history::ChannelContents;
use super::history::Contents;
use super::history::Outcome;
use super::history::UserList;
use super::members;
use super::overviews;
use super::people;
use super::quota;
use super::state;
use crate::clients::pause;
use crate::world::Common;

const PAGE_MESSAGES: usize = 200;

/// Repeats the reads until all of them succeed.
pub(super) async fn read(common: &Common, node: &Node, source: String) -> Contents {
    loop {
        if let Some(contents) = Box::pin(attempt(common, node, &source)).await {
            return contents;
        }
        pause(POLL_MS).await;
    }
}

async fn attempt(common: &Common, node: &Node, source: &str) -> Option<Contents> {
    let span = common.features.history.borrow_mut().begin();
    let caught_up = node.catch_up_directory(Consistency::Linearizable);
    caught_up.await.ok()?;
    let people = people::read(node).await?;
    let team = overviews::read(node).await?;
    let (mut targets, mut member_lists) = (Vec::new(), Vec::new());
    for channel in 0..CHANNELS {
        // A restore places the channel on other nodes.
        let id = Uuid::from_bytes(channels::get(common, channel).id);
        targets.push(node.find_channel(id).await.ok()?);
        member_lists.push(members::member_list(common, node, channel).await?);
    }
    let channels = all(targets.iter().map(|it| read_channel(node, it))).await?;
    let banned = ban_targets(common);
    let users = banned.iter().map(|(user, _)| user.as_str()).chain(USERS);
    let users = BTreeSet::from_iter(users).into_iter();
    let user_lists = all(users.map(|user| members::user_list(common, node, source, user))).await?;
    let probes = banned.iter().map(|(user, channel)| {
        let list = user_lists.iter().find(|list| list.user == *user);
        let list = list.expect("every user was listed");
        probe_ban(node, &targets[*channel], *channel, list)
    });
    let ban_probes = all(probes).await?;
    let quota = quota::read(node).await?;
    let leavers = deletions::read(common, node).await?;
    Some(Contents {
        source: source.to_owned(),
        span: common.features.history.borrow_mut().end(span),
        channels,
        user_lists,
        member_lists,
        ban_probes,
        quota,
        people,
        team,
        leavers,
    })
}

pub(super) async fn read_channel(node: &Node, channel: &Arc<Channel>) -> Option<ChannelContents> {
    let state = state::read(node, channel, "", Consistency::Linearizable).await?;
    let (head, mut messages) = (state.pos.seq, BTreeMap::new());
    loop {
        let range = Range::Before {
            seq: messages.keys().next().copied().unwrap_or(head + 1),
            limit: PAGE_MESSAGES,
        };
        let page = node.messages(channel, range, Consistency::Linearizable);
        let page = page.await.ok()?;
        let (oldest, is_last) = (page.extent.oldest, page.messages.len() < PAGE_MESSAGES);
        messages.extend(page.messages.into_iter().map(|it| (it.seq, it)));
        if is_last {
            return Some(ChannelContents {
                oldest,
                head,
                messages,
                state,
            });
        }
    }
}

/// Returns each user and channel for which a client has set or lifted a ban.
fn ban_targets(common: &Common) -> BTreeSet<(String, usize)> {
    let history = common.features.history.borrow();
    let changes = history.member_changes.iter();
    let bans = changes.filter(|it| matches!(it.change, Change::Ban(_)));
    bans.map(|it| (it.user.clone(), it.channel)).collect()
}

/// Sends an empty transaction, which a ban rejects and which changes nothing otherwise.
async fn probe_ban(
    node: &Node,
    target: &Arc<Channel>,
    channel: usize,
    list: &UserList,
) -> Option<BanProbe> {
    let draft = TransactionDraft {
        transaction: Transaction::default(),
        username: Some(members::username(&list.user)),
        key: None,
        message: None,
    };
    let is_rejected = match state::submit(node, target, &draft).await {
        Outcome::Acknowledged(_) => false,
        Outcome::Rejected(TransactRejection::Post(PostRejection::Banned)) => true,
        Outcome::Rejected(_) | Outcome::Unknown | Outcome::Refused => return None,
    };
    Some(BanProbe {
        user: list.user.clone(),
        channel,
        is_banned: list.channels[channel].0.is_banned,
        is_rejected,
    })
}

/// Runs the requests at once. Returns `None` if any fails.
async fn all<T>(requests: impl Iterator<Item = impl Future<Output = Option<T>>>) -> Option<Vec<T>> {
    join_all(requests).await.into_iter().collect()
}
