//! Describes the cluster's problems for operators, as this node sees them.
//!
//! Channel counts come from the directory's per-node counters. Nothing here scans the channels, of which
//! there may be a million.

use accord_consensus::quorum;
use accord_machine::directory;
use accord_machine::directory::Backups;
use accord_machine::directory::moves;
use accord_storage::GroupId;
use accord_transport::NodeId;
use accord_transport::Peer;
use accord_transport::Reach;
use uuid::Uuid;

use super::Node;
use super::NotReady;
use crate::api::HealthProblem;
use crate::api::NodeState;
use crate::api::ProblemCode;
use crate::api::format;
use crate::context::Context;
use crate::controllers::moves::dead;
use crate::groups::disk_space;
use crate::groups::group::Group;
use crate::node::services::Services;

/// The smallest clock offset that is reported. The log warns at the same threshold.
const CLOCK_OFF_S_MIN: f64 = 0.5;

impl Node {
    /// Returns the known reason why this node cannot serve a channel, or cannot serve at all. It sends no
    /// request and opens no replica.
    pub fn unavailability_reason(&self, channel: Option<Uuid>) -> Option<String> {
        let of_channel = || channel_unavailability_reason(self.services(), channel?);
        self.ready()
            .err()
            .map(|why| why.to_string())
            .or_else(of_channel)
    }
}

/// Lists all problems and their consequences, most urgent first. `not_ready` is the reason why this node cannot serve.
pub(super) fn problems(services: &Services, not_ready: Option<&NotReady>) -> Vec<HealthProblem> {
    let (ctx, own) = (&services.ctx, services.ctx.node());
    let mut problems = Vec::from_iter(not_ready.map(|why| unready(ctx, why)));
    if matches!(not_ready, Some(NotReady::Emptied(_))) {
        // The peers refuse this node, so it knows nothing about them.
        return problems;
    }
    let channels = channels_by_node(services);
    let held_by = |node| channels.iter().find(|it| it.0 == node).map_or(0, |it| it.1);
    let mut peers = ctx.peers();
    // The first problem already names these nodes, and the errors of their links.
    peers.retain(|peer| not_ready.is_none_or(|why| !awaited(why).contains(&peer.node())));
    let short = Vec::from_iter(peers.iter().filter(|it| !it.is_available()).map(Peer::node));
    let minority = without_majority(&short, ctx.replication(), ctx.nodes().len());
    problems.extend(minority.map(|it| ProblemCode::NoMajority.of_cluster(it)));
    problems.extend(
        peers
            .iter()
            .filter_map(|peer| missing_peer(services, peer, held_by(peer.node()))),
    );
    if not_ready.is_none() {
        problems
            .extend(unreached(ctx, &peers).map(|it| ProblemCode::NodeUnreached.of_node(own, it)));
    }
    let nodes = ctx.nodes().into_iter();
    problems.extend(nodes.filter_map(|node| low_disk(ctx, node, held_by(node))));
    if services.recovery.is_stuck() {
        let message = format!(
            "channels on node {own} have lost the majority of their replicas: stop it and run `accord recover --channels`"
        );
        problems.push(ProblemCode::ChannelsLost.of_node(own, message));
    }
    problems.extend(services.scrub.problems());
    problems.extend(services.profiles.problems());
    problems.extend(slow_nodes(ctx));
    problems.extend(saturated_links(ctx));
    let nodes = peers.iter().map(Peer::node).chain([own]);
    problems.extend(nodes.filter_map(|node| catching_up(services, node, held_by(node))));
    if services.hibernation.is_comparing() {
        let message = "nodes that have reconnected are comparing their replicas";
        problems.push(ProblemCode::Comparing.of_cluster(message.to_owned()));
    }
    for (node, ahead_s) in ctx.clocks.skews() {
        problems.extend(clock_off(node, ahead_s).map(|it| ProblemCode::ClockOff.of_node(node, it)));
    }
    let mismatch = replication_mismatch(services);
    problems.extend(mismatch.map(|it| ProblemCode::ReplicationMismatch.of_cluster(it)));
    let replacements = services.moves.board.replacements(ctx, &ctx.roster.view());
    problems.extend(absent_newcomers(ctx, |node| {
        !replacements.contains_key(node)
    }));
    for (node, replacement) in &replacements {
        let mut problem = dead::describe(ctx, *node, replacement);
        problem.message += &link_error(ctx, *node);
        problems.push(problem);
    }
    let stuck = services.moves.board.problems().into_iter();
    problems.extend(stuck.map(|it| ProblemCode::MovesStuck.of_cluster(it)));
    if Backups::of(&ctx.directory_rows()).is_ok_and(|backups| backups.is_paused) {
        let paused = "the cluster was restored: jobs, schedules, pushes and retention are paused until `accord cluster resume`";
        problems.push(ProblemCode::RestorePaused.of_cluster(paused.to_owned()));
    }
    problems
}

/// Returns the nodes without which a new or restored cluster does not start.
fn awaited(why: &NotReady) -> &[NodeId] {
    match why {
        NotReady::Alone(nodes) => nodes,
        NotReady::Restored(missing) => &missing.nodes,
        _ => &[],
    }
}

fn unready(ctx: &Context, why: &NotReady) -> HealthProblem {
    let errors = String::from_iter(awaited(why).iter().map(|node| link_error(ctx, *node)));
    code_of(why).of_node(ctx.node(), format!("{why}{errors}"))
}

/// Returns the reason why a node is unreachable, as the end of a message.
fn link_error(ctx: &Context, node: NodeId) -> String {
    let why = ctx.peer(node).and_then(|peer| peer.last_error());
    why.map(|why| format!(" ({why})")).unwrap_or_default()
}

fn code_of(why: &NotReady) -> ProblemCode {
    match why {
        NotReady::Emptied(_) => ProblemCode::NodeEmptied,
        NotReady::Draining => ProblemCode::NodeDraining,
        NotReady::Leaving => ProblemCode::NodeLeaving,
        NotReady::Alone(_) | NotReady::Restored(_) => ProblemCode::ClusterIncomplete,
        NotReady::NoMajority { .. } => ProblemCode::NoMajority,
        NotReady::Unreached(_) => ProblemCode::NodeUnreached,
        NotReady::Behind => ProblemCode::NodeCatchingUp,
        NotReady::Recovering { .. } => ProblemCode::NodeRecovering,
        NotReady::Damaged => ProblemCode::DataDamaged,
        NotReady::Repairing => ProblemCode::Repairing,
        NotReady::Stopping
        | NotReady::Joining(_)
        | NotReady::NoLeader
        | NotReady::LeaderDown(_)
        | NotReady::NoNodes => ProblemCode::NotReady,
    }
}

fn missing_peer(services: &Services, peer: &Peer, held: u64) -> Option<HealthProblem> {
    let (ctx, node) = (&services.ctx, peer.node());
    let Some(since_ms) = peer.away_since_ms() else {
        let message = peer
            .recovers()
            .then(|| missing(node, PeerHealth::Recovers, held));
        return Some(ProblemCode::NodeRecovering.of_node(node, message?));
    };
    let is_calling = ctx.transport().is_some_and(|it| it.has_incoming_link(node));
    let code = match is_calling {
        true => ProblemCode::NodeUnreached,
        false => ProblemCode::NodeDown,
    };
    let state = PeerHealth::Away {
        since_ms,
        is_calling,
        why: peer.last_error(),
    };
    let mut message = missing(node, state, held);
    if services.scrub.has_reported_damage(node) {
        message += ". It had damaged data, and may be restarting for a repair";
    }
    Some(code.of_node(node, message))
}

fn low_disk(ctx: &Context, node: NodeId, held: u64) -> Option<HealthProblem> {
    if disk_space::is_full(ctx, node) {
        let channels = format::channels_have(held);
        let message = format!("the disk of node {node} is full: {channels} one replica less");
        return Some(ProblemCode::DiskFull.of_node(node, message));
    }
    disk_space::is_low_on_space(ctx, node).then(|| {
        let message =
            format!("the disk of node {node} is nearly full: other nodes take over its leadership");
        ProblemCode::DiskLow.of_node(node, message)
    })
}

/// Reports the nodes that were added and have not connected.
fn absent_newcomers(
    ctx: &Context,
    is_new: impl Fn(&NodeId) -> bool,
) -> impl Iterator<Item = HealthProblem> {
    let joining = ctx.roster.view().nodes(|state| state == NodeState::Joining);
    joining.into_iter().filter(is_new).filter_map(|node| {
        ctx.peer(node).filter(|peer| !peer.is_up())?;
        let why = link_error(ctx, node);
        let message = format!(
            "node {node} was added and has not connected: start it with --join, or undo that with `accord cluster \
             remove {node}`{why}"
        );
        Some(ProblemCode::NodeNotJoined.of_node(node, message))
    })
}

/// Reports a replication factor that differs from that of existing channels, which keep their replicas.
pub(super) fn replication_mismatch(services: &Services) -> Option<String> {
    let (channels, held) = services.groups.channels_and_replicas()?;
    let replication = services.ctx.replication();
    let copies = channels * u64::try_from(replication).ok()?;
    (copies != held && services.ctx.roster.view().plan.is_none()).then(|| {
        format!(
            "there are {held} replicas of {channels} channels, and not {replication} of each: cluster.replication \
             applies only to new channels, until `accord cluster rebalance` moves the others"
        )
    })
}

/// Reports that too few of the directory's voters can connect to this node, although it connects to them. A leader's requests
/// would not arrive.
pub(super) fn unreached_by_majority(ctx: &Context, voters: &[NodeId]) -> Option<String> {
    let peers: Vec<Peer> = voters.iter().filter_map(|node| ctx.peer(*node)).collect();
    let reaches = |peer: &&Peer| peer.is_up() && peer.reach() == Reach::Yes;
    let reaching = usize::from(voters.contains(&ctx.node())) + peers.iter().filter(reaches).count();
    if reaching >= quorum(voters.len()) {
        return None;
    }
    let not_yet = || "the other nodes have not connected to this node yet".to_owned();
    Some(unreached(ctx, &peers).unwrap_or_else(not_yet))
}

/// Counts incomplete replicas: all replicas on nodes that are down or have a full disk, and lagging replicas
/// on the other nodes.
pub(super) fn replicas_missing(services: &Services) -> u64 {
    let channels = channels_by_node(services).into_iter();
    let missing = channels.map(|(node, held)| match is_unavailable(services, node) {
        true => held,
        false => replicas_behind(&services.ctx, node).min(held),
    });
    missing.sum()
}

fn is_unavailable(services: &Services, node: NodeId) -> bool {
    let ctx = &services.ctx;
    disk_space::is_full(ctx, node)
        || match node == ctx.node() {
            true => !services.recovery.is_complete(),
            false => !ctx.is_available(node),
        }
}

/// Counts the replicas on a node that are not copied yet or are lagging, according to that node or to the
/// leaders.
fn replicas_behind(ctx: &Context, node: NodeId) -> u64 {
    let by_leader = |leader| Some(ctx.vitals.of(leader)?.link(node)?.groups_behind);
    let leaders = ctx.nodes().into_iter().filter(|leader| ctx.is_up(*leader));
    let unrecovered = ctx.vitals.of(node).map_or(0, |report| report.unrecovered);
    unrecovered.max(leaders.filter_map(by_leader).sum())
}

fn catching_up(services: &Services, node: NodeId, held: u64) -> Option<HealthProblem> {
    let behind = replicas_behind(&services.ctx, node).min(held);
    (behind > 0 && !is_unavailable(services, node)).then(|| {
        let channels = format::channels_have(behind);
        let message = format!("node {node} is catching up: {channels} an incomplete replica there");
        ProblemCode::NodeCatchingUp.of_node(node, message)
    })
}

fn slow_nodes(ctx: &Context) -> impl Iterator<Item = HealthProblem> {
    let nodes = ctx.nodes().into_iter().filter(|node| ctx.is_up(*node));
    nodes.filter_map(|node| {
        let message = format!("node {node} is slow: {}", ctx.vitals.slowness(node)?);
        Some(ProblemCode::NodeSlow.of_node(node, message))
    })
}

fn saturated_links(ctx: &Context) -> Vec<HealthProblem> {
    let mut problems = Vec::new();
    for from in ctx.nodes().into_iter().filter(|node| ctx.is_up(*node)) {
        let report = ctx.vitals.of(from).unwrap_or_default();
        for link in report.links.iter().filter(|link| link.is_saturated) {
            let (to, kbit) = (link.node, link.rate / 125);
            let message = format!(
                "the link from node {from} to node {to} is saturated at {}.{} Mbit/s",
                kbit / 1_000,
                kbit % 1_000 / 100
            );
            problems.push(ProblemCode::LinkSaturated.of_node(from, message));
        }
    }
    problems
}

/// Returns the number of replicas on each node, or nothing while the directory is closed.
pub(super) fn channels_by_node(services: &Services) -> Vec<(NodeId, u64)> {
    let Some(directory) = services.groups.directory().open_replica() else {
        return Vec::new();
    };
    // Message reads report storage errors, so they are ignored here.
    let nodes = directory::nodes(&directory.rows).unwrap_or_default();
    nodes
        .into_iter()
        .map(|node| (node.id, node.channels))
        .collect()
}

/// The reason why a node's replicas are unavailable.
enum PeerHealth {
    Away {
        since_ms: u64,
        is_calling: bool,
        why: Option<String>,
    },
    Recovers,
}

fn missing(node: NodeId, state: PeerHealth, channels: u64) -> String {
    let (what, why) = match state {
        PeerHealth::Recovers => (
            format!("node {node} is recovering from the loss of its disk"),
            None,
        ),
        PeerHealth::Away {
            since_ms,
            is_calling,
            why,
        } => {
            let since = format::utc(since_ms);
            let what = match is_calling {
                true => format!(
                    "this node has not reached node {node}, which reaches it, since {since}"
                ),
                false => format!("node {node} has been down since {since}"),
            };
            (what, why)
        }
    };
    let less = match channels {
        0 => String::new(),
        _ => format!(": {} one replica less", format::channels_have(channels)),
    };
    let why = why.map(|why| format!(" ({why})"));
    format!("{what}{less}{}", why.unwrap_or_default())
}

/// Reports a clock that is too far from the median.
fn clock_off(node: NodeId, ahead_s: f64) -> Option<String> {
    let direction = if ahead_s < 0.0 { "behind" } else { "ahead of" };
    let by_s = ahead_s.abs();
    (by_s >= CLOCK_OFF_S_MIN).then(|| {
        format!("the clock of node {node} is {by_s:.1} s {direction} the median of the nodes")
    })
}

/// Reports that some channels may have lost their quorum, although a majority of the nodes is up.
fn without_majority(short: &[NodeId], replication: usize, nodes: usize) -> Option<String> {
    let fatal = replication + 1 - quorum(replication);
    let is_possible = replication < nodes && short.len() >= fatal;
    is_possible.then(|| {
        let short = format::nodes(short);
        format!(
            "channels with {fatal} of their {replication} replicas on {short} cannot be written"
        )
    })
}

/// Reports the peers that this node reaches but that cannot connect to it.
fn unreached(ctx: &Context, peers: &[Peer]) -> Option<String> {
    let is_deaf = |peer: &&Peer| peer.is_up() && peer.reach() == Reach::No;
    let deaf: Vec<NodeId> = peers.iter().filter(is_deaf).map(Peer::node).collect();
    let mut nodes = ctx.options.nodes.iter();
    let this_node = nodes.find(|record| record.node == ctx.node())?;
    (!deaf.is_empty()).then(|| cannot_reach(&deaf, &this_node.peer))
}

fn cannot_reach(nodes: &[NodeId], address: &str) -> String {
    format!(
        "{} cannot reach this node, which reaches them: check that their configuration has \
         this node's peer address, {address}, and look for a firewall",
        format::nodes(nodes)
    )
}

fn channel_unavailability_reason(services: &Services, channel: Uuid) -> Option<String> {
    let (ctx, groups) = (&services.ctx, &services.groups);
    let directory = groups.directory().open_replica()?;
    let channel = directory::channel(&directory.rows, channel.as_bytes()).ok()??;
    let group = GroupId(channel.group);
    if services.scrub.lacks_intact_replica(group) {
        return Some("this channel is damaged, and no reachable replica is intact".to_owned());
    }
    let is_away = |node: &NodeId| !ctx.takes_part(group, *node);
    let voters = moves::placement(&directory.rows, &channel).ok()?.voters;
    let away: Vec<NodeId> = voters.iter().copied().filter(is_away).collect();
    if voters.len() - away.len() < quorum(voters.len()) {
        let (count, down) = (voters.len(), format::nodes(&away));
        let state = match away.iter().any(|node| ctx.has_halted(group, *node)) {
            true => "down or have a damaged replica",
            false => "down",
        };
        return Some(format!(
            "of the {count} nodes that hold this channel, {down} are {state}"
        ));
    }
    let leader = groups.registry.look(group, Group::status)?.leader?;
    let peer = ctx.peer(leader)?;
    match (peer.away_since_ms(), peer.reach()) {
        (Some(_), _) => Some(format!(
            "node {leader}, which leads this channel, cannot be reached"
        )),
        (None, Reach::No) => unreached(ctx, &[peer]),
        (None, _) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_node_is_reported_with_what_it_costs() {
        let away = |is_calling, why: Option<&str>| PeerHealth::Away {
            since_ms: 1_767_225_599_000,
            is_calling,
            why: why.map(str::to_owned),
        };
        assert_eq!(
            missing(
                3,
                away(false, Some("cannot reach node 3 at b:1: refused")),
                1_204
            ),
            "node 3 has been down since 2025-12-31T23:59:59Z: 1,204 channels have one replica less (cannot reach \
             node 3 at b:1: refused)"
        );
        assert_eq!(
            missing(3, away(true, None), 0),
            "this node has not reached node 3, which reaches it, since 2025-12-31T23:59:59Z"
        );
        assert_eq!(
            missing(2, PeerHealth::Recovers, 1),
            "node 2 is recovering from the loss of its disk: 1 channel has one replica less"
        );
    }

    #[test]
    fn clocks_may_be_a_little_off() {
        assert_eq!(clock_off(1, 0.49), None);
        assert_eq!(
            clock_off(2, -3.21).unwrap(),
            "the clock of node 2 is 3.2 s behind the median of the nodes"
        );
        assert!(clock_off(2, 90_000.0).unwrap().contains("ahead of"));
    }

    #[test]
    fn channels_may_lose_their_majority_before_the_nodes_do() {
        assert_eq!(without_majority(&[5], 3, 5), None);
        assert_eq!(
            without_majority(&[4, 5], 3, 5).unwrap(),
            "channels with 2 of their 3 replicas on nodes 4 and 5 cannot be written"
        );
        assert!(
            without_majority(&[5], 2, 5).is_some(),
            "two replicas need each other"
        );
        assert_eq!(
            without_majority(&[2, 3], 3, 3),
            None,
            "all of them have, and that is said already"
        );
    }
}
