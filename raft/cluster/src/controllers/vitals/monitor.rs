//! Measures this node, reports to its peers, and resigns while this node is slow.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use accord_consensus::quorum;
use accord_machine::directory::PLACEMENT_LEVEL;
use accord_machine::directory::roster::ROSTER_NODES_MAX;
use accord_runtime::pause_until;
use accord_transport::CallError;
use accord_transport::NodeId;
use accord_transport::PING_EVERY;
use accord_transport::Peer;
use accord_transport::Rejection;
use accord_transport::Traffic;
use accord_transport::URGENT;
use bytes::Bytes;
use futures_util::StreamExt;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::gauges::DelayGauge;
use super::gauges::DiskSampler;
use super::link::LinkGauge;
use super::probes;
use super::probes::Probes;
use super::stragglers::Stragglers;
use super::verdict;
use super::verdict::SlownessDetector;
use crate::api::ReadError;
use crate::context::Context;
use crate::controllers::hibernation::Hibernation;
use crate::controllers::runner::Controller;
use crate::controllers::runner::Next;
use crate::groups::Groups;
use crate::groups::readmission;
use crate::health::recovery::Recovery;
use crate::health::vitals::report::Report;
use crate::rpc::Request;
use crate::rpc::format::Bincode;
use crate::rpc::format::Empty;
use crate::rpc::format::Format as _;
use crate::rpc::format::Raw;

/// The number of beats between reports: about a second.
const REPORT_BEATS: u32 = 3;
/// The timeout for a report or a probe, including its time in the send queue.
const DEADLINE: Duration = Duration::from_secs(3);
/// The delay between a slow node's last proposal and the announcement of its resignation. Its last entries
/// reach the followers during this time, so their logs match and they can elect a leader on the fast path.
const RESIGNATION_DELAY: Duration = Duration::from_millis(600);
/// The maximum number of concurrent re-admissions of resigned nodes. This limit is separate from that on
/// elections, because resigned nodes respond slowly.
const READMISSIONS_MAX: usize = 16;
/// The flow id for probes. No group has this id.
const PROBE_FLOW: u64 = u64::MAX;
/// The decoding limit, far above the size of a report with a link to every node.
const REPORT_BYTES_MAX: usize = 1 << 20;

/// Reports the sender's vitals. Urgent, so that its round-trip time excludes queueing.
pub(crate) struct ReportVitals;

impl Request for ReportVitals {
    const KIND: u8 = URGENT | 30;
    const LEVEL: u32 = PLACEMENT_LEVEL;
    type Body = Bincode<Report, REPORT_BYTES_MAX>;
    type Response = Empty;
}

/// Sends padding to measure the capacity of a link.
pub(crate) struct Probe;

impl Request for Probe {
    const KIND: u8 = 31;
    const LEVEL: u32 = PLACEMENT_LEVEL;
    type Body = Raw;
    type Response = Empty;
}

pub(crate) fn serve_probe(_: &Arc<Context>, _: NodeId, _: Bytes) -> Result<(), Rejection> {
    Ok(())
}

pub(crate) struct Monitor {
    groups: Arc<Groups>,
    recovery: Arc<Recovery>,
    hibernation: Arc<Hibernation>,
    peers: Vec<Peer>,
    links: BTreeMap<NodeId, LinkGauge>,
    sampler: DiskSampler,
    disk: DelayGauge,
    pauses: DelayGauge,
    stragglers: Stragglers,
    probes: Probes,
    verdict: SlownessDetector,
    report: Report,
    measured_at: Instant,
    resigned_at: Option<Instant>,
    round_trips: mpsc::Sender<(NodeId, Duration)>,
    answered: mpsc::Receiver<(NodeId, Duration)>,
    readmitting: Option<JoinHandle<()>>,
    /// The time of the next measurement, and the number of beats from the last report to it.
    due: Instant,
    beat: u32,
}

impl Controller for Monitor {
    const NAME: &'static str = "vitals";

    async fn step(&mut self) -> Result<Next, ReadError> {
        // In the simulation, this makes a frozen node late.
        pause_until(self.due).await;
        let ctx = Arc::clone(&self.groups.ctx);
        let now = Instant::now();
        self.peers = ctx.peers();
        while let Ok((node, round_trip)) = self.answered.try_recv() {
            let reverse = ctx
                .vitals
                .of(node)
                .and_then(|it| Some(it.link(ctx.node())?.rate));
            let link = self.links.entry(node).or_default();
            link.record_round_trip(round_trip, reverse.unwrap_or(0));
        }
        self.measure_node(&ctx, now.saturating_duration_since(self.due), now);
        if self.beat == 0 {
            self.measure_links(now);
        }
        if self.update_verdict(&ctx, now) || self.beat == 0 {
            self.publish(&ctx);
        }
        if self.beat == 0 {
            self.probe(&ctx, now);
        }
        self.handle_resigned_peers(&ctx);
        self.beat = (self.beat + 1) % REPORT_BEATS;
        self.due = ctx.next_beat(PING_EVERY);
        Ok(Next::At(self.due))
    }
}

impl Monitor {
    pub(crate) fn new(
        groups: Arc<Groups>,
        recovery: Arc<Recovery>,
        hibernation: Arc<Hibernation>,
    ) -> Self {
        let ctx = Arc::clone(&groups.ctx);
        let peers = ctx.peers();
        // More responses than this arrive within one beat only after a pause, and their round trips are
        // meaningless.
        let (round_trips, answered) = mpsc::channel(2 * ROSTER_NODES_MAX);
        Monitor {
            groups,
            recovery,
            hibernation,
            peers,
            links: BTreeMap::new(),
            sampler: DiskSampler::default(),
            disk: DelayGauge::of_disk(),
            pauses: DelayGauge::of_pauses(),
            stragglers: Stragglers::default(),
            probes: Probes::default(),
            verdict: SlownessDetector::default(),
            report: Report::default(),
            measured_at: Instant::now(),
            resigned_at: None,
            round_trips,
            answered,
            readmitting: None,
            due: ctx.next_beat(PING_EVERY),
            beat: 0,
        }
    }

    fn measure_node(&mut self, ctx: &Context, lateness: Duration, now: Instant) {
        self.pauses.record(lateness, now);
        if let Some(delay) = self.sampler.sample(ctx.store.write_progress(), now) {
            self.disk.record(delay, now);
        }
        (self.report.disk, self.report.pauses) = (self.disk.read(now), self.pauses.read(now));
        self.report.unrecovered = match self.recovery.is_complete() {
            true => 0,
            false => self.recovery.groups_left(),
        };
    }

    fn measure_links(&mut self, now: Instant) {
        let period = now - std::mem::replace(&mut self.measured_at, now);
        let behind = self.stragglers.count(&self.groups.open());
        self.report.links.clear();
        for peer in &self.peers {
            let (node, load) = (peer.node(), peer.take_load());
            let link = self.links.entry(node).or_default();
            link.record_load(load.unwrap_or_default(), period);
            let behind = behind.get(&node).unwrap_or(&0) + self.hibernation.asleep_without(node);
            self.report
                .links
                .extend(load.map(|_| link.report(node, behind)));
        }
    }

    /// Updates the verdict, and resigns or resumes accordingly. Returns whether to send a report immediately.
    fn update_verdict(&mut self, ctx: &Context, now: Instant) -> bool {
        let reports: Vec<_> = self
            .peers
            .iter()
            .filter_map(|it| ctx.vitals.of(it.node()))
            .collect();
        let reports: Vec<&Report> = reports.iter().map(Arc::as_ref).collect();
        let slowness = self.verdict.update(ctx.node(), &self.report, &reports, now);
        let resigns = slowness.is_some() && self.can_be_replaced(ctx);
        self.resigned_at = resigns.then(|| self.resigned_at.unwrap_or(now));
        if resigns != ctx.vitals.has_resigned() {
            ctx.vitals.set_resigned(resigns);
            self.groups
                .all()
                .iter()
                .for_each(|group| group.check_leader());
        }
        match slowness {
            _ if slowness == self.report.slowness => {}
            Some(slowness) => tracing::warn!("this node is slow: {slowness}"),
            None => tracing::info!("this node is no longer slow"),
        }
        let has_resigned = self
            .resigned_at
            .is_some_and(|at| now - at >= RESIGNATION_DELAY);
        let before = (self.report.slowness, self.report.has_resigned);
        (self.report.slowness, self.report.has_resigned) = (slowness, has_resigned);
        before != (slowness, has_resigned)
    }

    /// Whether every group has a majority that can replace this node as leader. A peer without a report does
    /// not count: it runs an older version, which ignores resignations.
    fn can_be_replaced(&self, ctx: &Context) -> bool {
        let fit_report = |peer: &Peer| {
            let report = ctx.vitals.of(peer.node())?;
            (peer.is_available() && report.slowness.is_none()).then(|| (peer.node(), report))
        };
        let fit: Vec<_> = self.peers.iter().filter_map(fit_report).collect();
        let are_linked = fit.iter().all(|(node, report)| {
            fit.iter()
                .all(|(other, _)| other == node || report.link(*other).is_some())
        });
        let unfit = 1 + self.peers.len() - fit.len();
        let replicas = ctx.replication().min(self.peers.len() + 1);
        // Channels created with fewer replicas may have no majority without this node.
        let are_replicated = |(channels, held)| held >= channels * replicas as u64;
        unfit + quorum(replicas) <= replicas
            && are_linked
            && self
                .groups
                .channels_and_replicas()
                .is_some_and(are_replicated)
    }

    fn publish(&self, ctx: &Context) {
        ctx.vitals.post(ctx.node(), self.report.clone());
        let body = [<ReportVitals as Request>::Body::encode(&self.report)];
        for peer in &self.peers {
            let (node, sent_at, round_trips) =
                (peer.node(), Instant::now(), self.round_trips.clone());
            let answered = move |answer| {
                // An older version rejects the request, which still measures a round trip.
                if let Ok(_) | Err(CallError::Refused(_)) = answer {
                    let _ = round_trips.try_send((node, sent_at.elapsed()));
                }
            };
            // No retry is needed: a peer that is down receives a later report.
            drop(peer.call_then(
                Traffic::Control,
                ReportVitals::KIND,
                &body,
                DEADLINE,
                answered,
            ));
        }
    }

    fn probe(&mut self, ctx: &Context, now: Instant) {
        let report_of = |node| Some((node, ctx.vitals.of(node)?));
        let by_node: Vec<_> = ctx.nodes().into_iter().filter_map(report_of).collect();
        let all: Vec<&Report> = by_node.iter().map(|(_, report)| report.as_ref()).collect();
        let bottlenecks = by_node
            .iter()
            .flat_map(|(node, own)| verdict::bottlenecks(*node, own, &all));
        let Some(rate) = self.probes.due(bottlenecks.map(|it| it.rate), now) else {
            return;
        };
        for peer in &self.peers {
            if let Some(bytes) = self
                .links
                .get(&peer.node())
                .and_then(|it| it.probe_bytes(rate))
            {
                let padding = Bytes::from(vec![0; bytes.min(probes::BYTES_MAX)]);
                Probe::notify(peer, Traffic::Bulk(PROBE_FLOW), &padding, DEADLINE);
            }
        }
    }

    /// Clears resignations whose report has expired, and re-admits resigned peers to the groups that elected
    /// a leader without them.
    fn handle_resigned_peers(&mut self, ctx: &Context) {
        let mut resigned = Vec::new();
        for peer in self.peers.iter().filter(|peer| peer.has_resigned()) {
            match ctx.vitals.of(peer.node()) {
                None => drop(peer.set_resigned(false)),
                Some(_) => resigned.extend(peer.is_available().then(|| peer.node())),
            }
        }
        let is_idle = self
            .readmitting
            .as_ref()
            .is_none_or(JoinHandle::is_finished);
        if resigned.is_empty() || !is_idle {
            return;
        }
        let mut tasks = Vec::new();
        for group in self.groups.open() {
            let detached = resigned
                .iter()
                .filter(|node| readmission::is_detached(&group, **node));
            tasks.extend(detached.map(|node| readmission::readmit(group.clone(), *node)));
        }
        let tasks = futures_util::stream::iter(tasks).buffer_unordered(READMISSIONS_MAX);
        self.readmitting = Some(accord_runtime::spawn(tasks.collect()));
    }
}
