//! `/api/cluster`: reports this node's view of the cluster.

use std::fmt::Write as _;
use std::sync::Arc;

use accord_raft::Channel;
use accord_raft::ErasureStatus;
use accord_raft::GroupStatus;
use accord_raft::Metrics;
use accord_raft::NodeState;
use accord_raft::ReadError;
use accord_raft::Replacement;
use accord_raft::Visibility;
use accord_raft::machine::directory::Object;
use axum::Extension;
use axum::extract::RawQuery;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use serde::Serialize;
use uuid::Uuid;

use super::json_of;
use super::scrub::NodeScrub;
use super::scrub::Totals;
use crate::access::Caller;
use crate::access::rights::Scope;
use crate::ops::app::App;
use crate::parse::parse_id;
use crate::parse::query::Query;
use crate::protocol::path::ChannelId;
use crate::protocol::problem::Kind;
use crate::protocol::problem::Problem;
use crate::protocol::problem::RetryAdvice;
use crate::protocol::problem::Subject;

#[derive(Debug, Serialize)]
struct Overview<'a> {
    cluster: &'a str,
    node: u64,
    nodes: Vec<NodeView<'a>>,
    groups: Groups,
    directory: Directory,
    /// The feature level that all nodes support. It rises after an upgrade.
    feature_level: u32,
    /// The problems that need an operator's attention. Empty if the cluster is healthy.
    problems: Vec<&'a str>,
    problem_details: Vec<ProblemView<'a>>,
    version: &'static str,
    timestamp: u64,
    replication: usize,
    /// An estimate of the channels that have yet to move. It is 0 only once the cluster has settled.
    moves_pending: u64,
    /// The number of channel replicas on nodes that are down or recovering.
    replicas_missing: u64,
    /// The sum of this field over the nodes that are up.
    erasures_pending: u64,
    /// The number of nodes that are up and have not finished a requested erasure.
    nodes_erasing: usize,
    /// The time at which the newest finished backup began, or null if there is none.
    last_backup: Option<u64>,
    #[serde(flatten)]
    scrubs: Totals,
    usage: Usage,
    /// The most recent leader changes that this node observed, oldest first.
    leader_changes: Vec<LeaderChangeView<'a>>,
}

#[derive(Debug, Serialize)]
struct ProblemView<'a> {
    code: &'static str,
    node: Option<u64>,
    message: &'a str,
    action: String,
}

/// The metrics that the page shows. It cannot use `/metrics`, which does not identify the responding node
/// behind a load balancer.
#[derive(Debug, Serialize)]
struct Usage {
    sockets: usize,
    disk_bytes: u64,
    free_bytes: u64,
    messages_in: u64,
    fsyncs: u64,
    fsync_seconds: f64,
}

#[derive(Debug, Serialize)]
struct LeaderChangeView<'a> {
    timestamp: u64,
    group: u64,
    /// The group's channel, or null for the directory.
    channel: Option<NamedChannel<'a>>,
    leader: u64,
}

#[derive(Debug, Serialize)]
struct NamedChannel<'a> {
    id: Uuid,
    name: &'a str,
}

#[derive(Debug, Serialize)]
struct NodeView<'a> {
    id: u64,
    api: &'a str,
    peer: &'a str,
    zone: Option<&'a str>,
    up: bool,
    version: Option<&'a str>,
    state: &'static str,
    /// Whether the node votes in the directory.
    voter: bool,
    /// Null unless the node has been unreachable for `cluster.replace_dead_after_ms`.
    replacement: Option<&'static str>,
    /// The number of channels in which the node votes.
    replicas: u64,
    /// The number of replicas whose files may hold removed text, or null if the node is down.
    erasures_pending: Option<u64>,
    /// Null if the node is down.
    scrub: Option<NodeScrub>,
}

#[derive(Debug, Serialize)]
struct Groups {
    open: usize,
    leading: usize,
}

#[derive(Debug, Serialize)]
struct Directory {
    leader: Option<u64>,
    term: u64,
    applied: u64,
}

#[derive(Debug, Serialize)]
struct ChannelView<'a> {
    channel: Uuid,
    group: u64,
    replicas: &'a [u64],
    leader: Option<u64>,
    term: u64,
    /// The newest seq applied on this node.
    head: u64,
    /// The position of the newest message or change applied on this node.
    pos: String,
    /// The index of the last log entry applied on this node. `last` is the index of the last entry in its
    /// log.
    applied: u64,
    last: u64,
    /// The hexadecimal hash of this node's state and history at index `applied`. Null unless the request has
    /// `?hash=true` and this node has an open replica.
    state_hash: Option<String>,
    /// Like `state_hash`, but of the content alone: it ignores terms, sessions and membership.
    logical_hash: Option<String>,
}

pub async fn overview(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
) -> Response {
    let status = app.node.status();
    let erasures = erasures(&app);
    let erasure = |id: u64| erasures.iter().find(|(node, _)| *node == id);
    let nodes = status.nodes.iter().map(|member| NodeView {
        erasures_pending: erasure(member.record.node).map(|(_, it)| it.pending),
        scrub: app
            .node
            .scrub_status(member.record.node)
            .map(NodeScrub::from),
        id: member.record.node,
        api: &member.record.api,
        peer: &member.record.peer,
        zone: member.record.zone.as_deref(),
        up: member.up,
        version: member.version.as_deref(),
        state: match member.state {
            NodeState::Joining => "joining",
            NodeState::Active => "active",
            NodeState::Draining => "draining",
            NodeState::Leaving => "leaving",
        },
        voter: member.is_voter,
        replacement: member.replacement.as_ref().map(replacement_name),
        replicas: member.replicas,
    });
    let GroupStatus {
        leader,
        term,
        applied,
        last: _,
        last_term: _,
    } = status.directory;
    let metrics = app.node.metrics();
    let mut changes = app.node.leader_changes();
    changes.retain(|change| {
        change
            .channel
            .as_ref()
            .is_none_or(|it| is_visible_to_operator(&app, &caller, it))
    });
    let changes = changes.iter().map(|change| LeaderChangeView {
        timestamp: change.at_ms,
        group: change.group,
        channel: change.channel.as_ref().map(|channel| NamedChannel {
            id: Uuid::from_bytes(channel.id),
            name: channel.name.as_str(),
        }),
        leader: change.leader,
    });
    let problems = crate::ops::health::problems(&app, &status);
    let details = problems.iter().map(|problem| ProblemView {
        code: problem.code.name(),
        node: problem.node,
        message: &problem.message,
        action: problem.action(),
    });
    json_of(&Overview {
        cluster: &status.cluster,
        node: status.node,
        nodes: nodes.collect(),
        groups: Groups {
            open: status.groups_open,
            leading: status.groups_leading,
        },
        directory: Directory {
            leader,
            term,
            applied,
        },
        feature_level: app.node.feature_level(),
        problems: problems.iter().map(|it| it.message.as_str()).collect(),
        problem_details: details.collect(),
        version: env!("ACCORD_VERSION"),
        timestamp: app.node.now_ms(),
        replication: status.replication,
        moves_pending: status.moves_pending,
        replicas_missing: gauge(&metrics, "channel_replicas_missing"),
        erasures_pending: erasures.iter().map(|(_, it)| it.pending).sum(),
        nodes_erasing: erasures.iter().filter(|(_, it)| it.is_erasing).count(),
        last_backup: app.node.backups().newest_ms,
        scrubs: Totals::of(&app),
        usage: usage(&app, &metrics),
        leader_changes: changes.collect(),
    })
}

pub(super) fn replacement_name(replacement: &Replacement) -> &'static str {
    match replacement {
        Replacement::Blocked(_) => "blocked",
        Replacement::Moving => "moving",
        Replacement::Done(_) => "done",
    }
}

/// Returns the progress of erasure on the nodes that are up.
fn erasures(app: &App) -> Vec<(u64, ErasureStatus)> {
    let ids = app.roster().nodes(|_| true).into_iter();
    ids.filter_map(|id| Some((id, app.node.erasure_status(id)?)))
        .collect()
}

fn usage(app: &App, metrics: &Metrics) -> Usage {
    let (buckets, fsync_seconds) = &metrics.fsync_seconds;
    Usage {
        sockets: app.sockets.taken(),
        disk_bytes: gauge(metrics, "storage_disk_bytes"),
        free_bytes: gauge(metrics, "storage_free_bytes"),
        messages_in: app.counters.messages_in.get(),
        fsyncs: buckets.last().map_or(0, |(_, count)| *count),
        fsync_seconds: *fsync_seconds,
    }
}

fn gauge(metrics: &Metrics, name: &str) -> u64 {
    let found = metrics.values.iter().find(|(known, ..)| *known == name);
    found.map_or(0, |(.., value)| *value as u64)
}

#[derive(Debug, Serialize)]
struct UpgradeResponse {
    feature_level: u32,
}

/// Finalizes an upgrade. Afterwards no node can roll back to the previous version.
pub async fn finalize_upgrade(State(app): State<Arc<App>>) -> Result<Response, Problem> {
    let feature_level = app.node.raise_feature_level().await?;
    Ok(json_of(&UpgradeResponse { feature_level }))
}

#[derive(Debug, Serialize)]
struct EraseResponse {
    erasures_pending: u64,
}

/// Starts an erasure on all nodes.
pub async fn erase(State(app): State<Arc<App>>) -> Result<Response, Problem> {
    let requested = app.node.erase().await;
    requested.map_err(|error| Problem::of_write(error, RetryAdvice::Idempotent))?;
    let erasures_pending = erasures(&app).iter().map(|(_, it)| it.pending).sum();
    let mut response = json_of(&EraseResponse { erasures_pending });
    *response.status_mut() = StatusCode::ACCEPTED;
    Ok(response)
}

pub async fn channel(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    ChannelId(id): ChannelId,
    RawQuery(query): RawQuery,
) -> Result<Response, Problem> {
    let of_read = |error| Problem::of_read(error, Subject::Channel);
    let query = Query::parse(query.as_deref())?;
    let server = query.text("server")?.map(|text| {
        parse_id(text).ok_or_else(|| {
            Problem::bad_request("The parameter \"server\" must be the id of a server.")
        })
    });
    let server = server.transpose()?;
    // A tombstone is stored under the server's id, so only a request with that id can tell the two cases apart.
    let is_deleted = |server: Uuid| {
        let object = Object::Channel(server.into_bytes(), id.into_bytes());
        app.node.is_deleted(object) == Ok(true)
    };
    let of_lookup = |error| match error == ReadError::NotFound && server.is_some_and(is_deleted) {
        true => Problem::new(Kind::GONE, "The channel or its server was deleted."),
        false => of_read(error),
    };
    let channel = app.node.find_channel(id).await.map_err(of_lookup)?;
    if !is_visible_to_operator(&app, &caller, &channel) {
        return Err(of_read(ReadError::NotFound));
    }
    let status = app.node.channel_status(&channel).await.map_err(of_lookup)?;
    let hash = match query.flag("hash", false)? {
        true => app.node.state_hash(&channel).await.map_err(of_read)?,
        false => None,
    };
    Ok(json_of(&ChannelView {
        channel: id,
        group: status.channel.group,
        replicas: &status.replicas,
        leader: status.raft.leader,
        term: status.raft.term,
        head: status.head.seq,
        pos: status.head.to_string(),
        applied: hash.map_or(status.raft.applied, |hash| hash.applied),
        last: status.raft.last,
        state_hash: hash.map(|hash| hex(&hash.hash)),
        logical_hash: hash.map(|hash| hex(&hash.logical)),
    }))
}

fn hex(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len() * 2);
    for byte in bytes {
        write!(text, "{byte:02x}").expect("writing to a String cannot fail");
    }
    text
}

/// Whether a caller that may read the cluster's status may learn about this channel. Anonymous writers may read the
/// status without managing anything.
pub(super) fn is_visible_to_operator(app: &App, caller: &Caller, channel: &Channel) -> bool {
    app.node.has_private_channels() == Ok(false)
        || app.node.visibility((channel.server, channel.id)) == Ok(Some(Visibility::Public))
        || caller.manages(&app.access, Scope::All)
}
