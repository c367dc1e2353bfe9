//! Clients that change memberships, read marks and bans, and list them.

use accord_raft::Consistency;
use accord_raft::Draft;
use accord_raft::ExecuteError;
use accord_raft::Node;
use accord_raft::RuleError;
use accord_raft::UpgradeError;
use accord_raft::machine::channel::PostRejection;
use accord_raft::machine::directory::MarkRead;
use accord_raft::machine::directory::RuleRejection;
use accord_raft::machine::directory::members::Change;
use accord_raft::machine::directory::members::ChannelIds;
use accord_raft::machine::directory::rules;
use accord_raft::machine::directory::rules::List;
use accord_raft::machine::directory::rules::Scope;
use accord_raft::names::Username;
use accord_storage::sim::random;

use super::CHANNELS;
use super::channels;
use super::channels::USERS;
use super::history::BanProbe;
use super::history::MemberChange;
use super::history::MemberList;
use super::history::Outcome;
use super::history::UserList;
use super::may_ban;
use super::note;
use crate::clients;
use crate::world::Common;

/// More than the channels of a user, and the members of a channel.
const LISTED_MAX: usize = 100;
/// Few, because each mark with an unknown outcome multiplies the orders that the check must try.
const BATCHED_MARKS: usize = 3;

/// Changes one relation twice, often marks it among others, and then lists the user's channels and the channel's members.
pub(super) async fn change_and_list(common: &Common, node: &Node, channel: usize) {
    let user = random_user();
    for _ in 0..2 {
        let head = channels::acknowledged_head(common, channel);
        let change = match random() % 10 {
            0..3 => Change::Join { head },
            3..5 => Change::Leave { head },
            5 if may_ban(common) => Change::Ban(random().is_multiple_of(3)),
            _ => Change::Read {
                seq: random_mark(head),
            },
        };
        write(common, node, user, channel, change).await;
    }
    if random().is_multiple_of(2) {
        mark_many(common, node, user, channel).await;
    }
    list(common, node, user, channel).await;
}

/// Bans a new user, and sometimes lifts the ban. The user posts after each acknowledgement.
pub(super) async fn ban_and_post(common: &Common, node: &Node, channel: usize) {
    let (user, target) = (format!("b{}", random()), channels::get(common, channel));
    for is_banned in [true, false].into_iter().take(1 + clients::below(2)) {
        if !write(common, node, &user, channel, Change::Ban(is_banned)).await {
            return;
        }
        let draft = Draft {
            username: username(&user),
            ..clients::draft(None)
        };
        let is_rejected = match clients::send(common, node, &target, draft).await {
            Ok(_) => false,
            Err(ExecuteError::Rejected(PostRejection::Banned)) => true,
            Err(_) => continue,
        };
        let history = &mut common.features.history.borrow_mut();
        history.ban_probes.push(BanProbe {
            user: user.clone(),
            channel,
            is_banned,
            is_rejected,
        });
    }
}

/// Reads a user's channels and departures from this node's copy of the directory.
pub(super) async fn user_list(
    common: &Common,
    node: &Node,
    source: &str,
    user: &str,
) -> Option<UserList> {
    let name = username(user);
    let relations = node.relations(&name, None, None, LISTED_MAX).await.ok()?;
    // No other task runs between the two reads, so they see the same rows.
    let log = node.departures_after(0).ok()?;
    let erased_departures = match common.shape.has_changes {
        true => usize::try_from(log.last).ok()? - log.kept.len(),
        false => 0,
    };
    let channels = std::array::from_fn(|channel| {
        let ids = ids(common, channel);
        let relation = relations.iter().find(|(listed, _)| *listed == ids);
        let departures = log
            .kept
            .iter()
            .filter(|it| it.user == user && it.channel == ids);
        (
            relation.map(|it| it.1).unwrap_or_default(),
            departures.count(),
        )
    });
    Some(UserList {
        source: source.to_owned(),
        user: user.to_owned(),
        channels,
        erased_departures,
    })
}

/// Reads a channel's members from this node's copy of the directory.
pub(super) async fn member_list(
    common: &Common,
    node: &Node,
    channel: usize,
) -> Option<Vec<String>> {
    let (server, id) = ids(common, channel);
    let scope = Scope::Channel(server, id);
    let listed = node.listed(List::Members, scope, Consistency::Stale, "", LISTED_MAX);
    Some(listed.await.ok()?.into_iter().map(|it| it.0).collect())
}

pub(super) fn username(user: &str) -> Username {
    Username::parse(user).expect("letters and digits are a name")
}

async fn list(common: &Common, node: &Node, user: &str, channel: usize) -> Option<()> {
    let span = common.features.history.borrow_mut().begin();
    let source = format!("node {}", node.id());
    let caught_up = node.catch_up_directory(Consistency::Linearizable);
    caught_up.await.ok()?;
    let of_user = user_list(common, node, &source, user).await?;
    let users = member_list(common, node, channel).await?;
    note(common, format_args!("{of_user:?} {users:?}"));
    let history = &mut common.features.history.borrow_mut();
    let span = history.end(span);
    history.user_lists.push((span, of_user));
    history.member_lists.push(MemberList {
        source,
        channel,
        span,
        users,
    });
    Some(())
}

/// Sends and records a change. Returns whether it was acknowledged.
async fn write(common: &Common, node: &Node, user: &str, channel: usize, change: Change) -> bool {
    let name = username(user);
    let sending = submit(node, &name, ids(common, channel), change);
    record(common, &[(user, channel, change)], sending).await
}

/// Sends marks of several users and channels in one command, as a node does for its sockets.
async fn mark_many(common: &Common, node: &Node, user: &str, channel: usize) {
    let others = (1..BATCHED_MARKS).map(|_| (random_user(), clients::below(CHANNELS)));
    let (mut marks, mut changes) = (MarkRead::default(), Vec::new());
    for (user, channel) in others.chain([(user, channel)]) {
        let seq = random_mark(channels::acknowledged_head(common, channel));
        marks.push(ids(common, channel), user, seq);
        changes.push((user, channel, Change::Read { seq }));
    }
    let sending = async { Outcome::of(node.mark_read(&marks).await.map_err(Into::into)) };
    record(common, &changes, sending).await;
}

/// Runs one request, and records it for each user and channel that it changes. Returns whether it was acknowledged.
async fn record(
    common: &Common,
    changes: &[(&str, usize, Change)],
    sending: impl Future<Output = Outcome<(), RuleRejection>>,
) -> bool {
    let (first, span) = {
        let history = &mut common.features.history.borrow_mut();
        let (first, span) = (history.member_changes.len(), history.begin());
        for &(user, channel, change) in changes {
            history.member_changes.push(MemberChange {
                user: user.to_owned(),
                channel,
                change,
                is_batched: changes.len() > 1,
                span,
                outcome: Outcome::Unknown,
            });
        }
        (first, span)
    };
    let outcome = sending.await;
    note(common, format_args!("members {changes:?} {outcome:?}"));
    let history = &mut common.features.history.borrow_mut();
    let span = history.end_write(span, &outcome);
    for request in &mut history.member_changes[first..][..changes.len()] {
        (request.span, request.outcome) = (span, outcome.clone());
    }
    outcome.is_acknowledged()
}

async fn submit(
    node: &Node,
    user: &Username,
    channel: ChannelIds,
    change: Change,
) -> Outcome<(), RuleRejection> {
    let Change::Ban(is_banned) = change else {
        return Outcome::of(node.change_member(user, channel, change).await);
    };
    // This call also copies the ban into the channel's log.
    let scope = Scope::Channel(channel.0, channel.1);
    let banned = node.change_rule(user, scope, rules::Change::Ban(is_banned));
    match banned.await {
        Ok(()) => Outcome::Acknowledged(()),
        Err(RuleError::Rejected(rejection)) => Outcome::Rejected(rejection),
        Err(RuleError::Failed(UpgradeError::Behind(_))) => Outcome::Refused,
        Err(RuleError::Failed(UpgradeError::Write(error))) => Outcome::of(Err(error.into())),
    }
}

fn ids(common: &Common, channel: usize) -> ChannelIds {
    let channel = channels::get(common, channel);
    (channel.server, channel.id)
}

fn random_user<'a>() -> &'a str {
    USERS[clients::below(USERS.len())]
}

/// Returns a mark that is often below the current one.
fn random_mark(head: u64) -> u64 {
    head.saturating_sub(random() % 30)
}
