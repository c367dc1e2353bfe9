//! Asks the other nodes what their clocks show, warns operators of those that are wrong, and gives up what this node
//! leads if its own is.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use accord_runtime::clock;
use accord_runtime::lock::lock;
use accord_transport::NodeId;
use accord_transport::PING_EVERY;
use accord_transport::Peer;
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::Instant;

use super::judge::Accuracy;
use super::judge::Judge;
use super::judge::OTHERS_MIN;
use super::offset_us;
use super::reading::Reading;
use super::seconds;
use crate::context::Context;
use crate::kind;

/// How often all others are asked. Not more often than a wrong clock of another node may go unnoticed: that
/// of this node is found when it is used.
const ASK_EVERY: Duration = PING_EVERY.saturating_mul(15);
/// How long an answer may take to say anything: twice what clocks may be apart.
const ASK_DEADLINE: Duration = Duration::from_secs(1);

/// Runs until the node stops. `give_up`: others are to lead what this node leads.
pub(crate) async fn run(ctx: Arc<Context>, give_up: impl FnMut() + Send) {
    let Some(links) = ctx.transport() else {
        return;
    };
    let mut sights = links.alive_changes();
    let mut stopping = ctx.stopping.subscribe();
    let mut survey = Survey::new(&ctx, give_up);
    let mut questions = FuturesUnordered::new();
    let mut next = Instant::now();
    loop {
        let peers = tokio::select! {
            _ = stopping.wait_for(|stopping| *stopping) => return,
            Some((node, reading)) = questions.next(), if !questions.is_empty() => {
                survey.answered(node, reading);
                Vec::new()
            }
            Ok(()) = sights.changed() => survey.ask_new(),
            () = ctx.clocks.strayed.notified() => survey.ask_all(),
            () = tokio::time::sleep_until(next) => {
                next = ctx.next_beat(ASK_EVERY);
                survey.give_up();
                survey.ask_all()
            }
        };
        questions.extend(peers.into_iter().map(ask));
        survey.judge(questions.is_empty());
    }
}

/// What another node's clock shows; `None` if it does not say so in time. One of an older version does not
/// know the question.
async fn ask(peer: Peer) -> (NodeId, Option<Reading>) {
    let asked_us = clock::monotonic_us();
    let call = peer.call(kind::CLOCK, Bytes::new(), ASK_DEADLINE);
    let answer = call.await.ok();
    let answered_us = clock::monotonic_us();
    let shown_us = answer.and_then(|answer| i64::try_from(kind::number(&answer)?).ok());
    let reading = shown_us.map(|shown_us| Reading::new(shown_us, asked_us, answered_us));
    (peer.node(), reading)
}

/// What the other nodes have said.
struct Survey<'a, F> {
    ctx: &'a Context,
    judge: Judge,
    readings: BTreeMap<NodeId, Reading>,
    /// Those that have yet to answer.
    asked: BTreeSet<NodeId>,
    began: Instant,
    /// Whose clocks were reported while too few were known to decide which one is wrong.
    undecided: BTreeSet<NodeId>,
    /// This node's clock was wrong when all others were last asked.
    was_wrong: bool,
    give_up: F,
}

impl<'a, F: FnMut()> Survey<'a, F> {
    fn new(ctx: &'a Context, give_up: F) -> Self {
        Survey {
            ctx,
            judge: Judge::new(ctx.nodes().len() == 1),
            readings: BTreeMap::new(),
            asked: BTreeSet::new(),
            began: Instant::now(),
            undecided: BTreeSet::new(),
            was_wrong: false,
            give_up,
        }
    }

    fn ask_all(&mut self) -> Vec<Peer> {
        self.ask(|_| true)
    }

    /// Only those of which nothing is known: they have just come up.
    fn ask_new(&mut self) -> Vec<Peer> {
        let ctx = self.ctx;
        self.readings.retain(|node, _| ctx.is_up(*node));
        let known: Vec<_> = self.readings.keys().copied().collect();
        self.ask(|node| !known.contains(&node))
    }

    fn ask(&mut self, is_meant: impl Fn(NodeId) -> bool) -> Vec<Peer> {
        let nodes = self.ctx.nodes().into_iter();
        let peers = nodes.filter_map(|node| self.ctx.peer(node));
        let mut asked: Vec<_> = peers
            .filter(|peer| peer.is_up() && is_meant(peer.node()))
            .collect();
        asked.retain(|peer| self.asked.insert(peer.node()));
        asked
    }

    fn answered(&mut self, node: NodeId, reading: Option<Reading>) {
        self.asked.remove(&node);
        if let Some(newer) = reading {
            let known = self.readings.get(&node);
            let refined = known.map_or(newer, |known| known.refined_by(newer));
            self.readings.insert(node, refined);
        }
    }

    /// Has what is known now count. `is_complete`: nobody has yet to answer.
    fn judge(&mut self, is_complete: bool) {
        let own = offset_us(clock::wall_us());
        let others = self.readings.iter();
        let others: BTreeMap<_, _> = others.map(|(node, it)| (*node, it.offset_us())).collect();
        let offsets: Vec<_> = others.values().copied().collect();
        let middle = self.judge.judge(own, &offsets, clock::monotonic_us());
        let mut known = lock(&self.ctx.clocks.known);
        (known.middle, known.others) = (middle, others);
        drop(known);
        // Nodes that start together do not see each other at once. And before all have answered, a clock may
        // seem wrong only because others were set together with it.
        let is_early = !self.is_decided() && self.began.elapsed() < ASK_EVERY;
        if is_complete && !is_early {
            self.compare(own, middle.median(own));
        }
    }

    /// Whether enough clocks are known to tell which one is wrong.
    fn is_decided(&self) -> bool {
        self.readings.len() >= OTHERS_MIN
    }

    /// Sees how far each clock is off the median, and logs what has changed.
    fn compare(&mut self, own: i64, median: i64) {
        let clocks = &self.ctx.clocks;
        let is_decided = self.is_decided();
        let this_node = (clocks.node, own, own.abs_diff(median));
        let others = self.readings.iter();
        let others = others.map(|(node, it)| (*node, it.offset_us(), it.off_us(median)));
        for (node, offset, off_us) in others.chain([this_node]) {
            // It is kept of a node that is away, so that the end of a warning is logged, too.
            let before = clocks.accuracy(node);
            let accuracy = before.next(off_us);
            lock(&clocks.known).accuracies.insert(node, accuracy);
            let was_open = is_decided && self.undecided.remove(&node);
            if accuracy != before || (was_open && accuracy != Accuracy::Right) {
                let ahead_s = seconds(offset.saturating_sub(median));
                log_accuracy(node, accuracy, ahead_s, self.readings.len());
                if !is_decided {
                    self.undecided.insert(node);
                }
            }
        }
    }

    /// Hands over what this node leads if its clock was wrong already when others were last asked. One that is
    /// wrong for a moment moves nothing: it stamps nothing either.
    fn give_up(&mut self) {
        let ctx = self.ctx;
        let is_wrong = self.is_decided() && ctx.clocks.is_wrong(ctx.node());
        let was_wrong = std::mem::replace(&mut self.was_wrong, is_wrong);
        if is_wrong && was_wrong {
            (self.give_up)();
        }
    }
}

/// Logs how accurate a node's clock is. `others`: how many clocks are known besides this node's.
fn log_accuracy(node: NodeId, accuracy: Accuracy, ahead_s: f64, others: usize) {
    if accuracy == Accuracy::Right {
        tracing::info!("the clock of node {node} is right again");
        return;
    }
    let direction = if ahead_s < 0.0 { "behind" } else { "ahead of" };
    let by_s = ahead_s.abs();
    let than = match others {
        0 => "what it showed before",
        1 => "the other one that is known, and either may be wrong",
        _ => "the median of the nodes",
    };
    let used = match accuracy {
        Accuracy::Wrong => "; messages are not stamped by it",
        Accuracy::Apart | Accuracy::Right => "",
    };
    tracing::warn!("the clock of node {node} is {by_s:.1} s {direction} {than}{used}");
}
