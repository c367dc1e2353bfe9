//! Polls the peers' clocks, warns about clock skew, and reports when this node's clock stays wrong.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering;
use std::time::Duration;

use accord_machine::directory::RULES_LEVEL;
use accord_runtime::clock;
use accord_runtime::lock::lock;
use accord_transport::NodeId;
use accord_transport::PING_EVERY;
use accord_transport::Rejection;
use accord_transport::Transport;
use accord_transport::URGENT;
use futures_util::FutureExt;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use tokio::sync::watch;
use tokio::time::Instant;

use super::runner::Controller;
use super::runner::Next;
use crate::api::ReadError;
use crate::context::Context;
use crate::health::clocks::judge::Accuracy;
use crate::health::clocks::judge::OTHERS_MIN;
use crate::health::clocks::judge::OffsetTracker;
use crate::health::clocks::offset_us;
use crate::health::clocks::reading::Reading;
use crate::health::clocks::seconds;
use crate::health::clocks::survey::ClockRequest;
use crate::health::clocks::survey::ClockResponse;
use crate::health::clocks::survey::ClockSamples;
use crate::rpc::Request;
use crate::rpc::format::Empty;
use crate::rpc::format::Number;

/// The interval between polls. It only bounds the time to detect a wrong peer clock: this node's clock is
/// checked on every use.
const POLL_INTERVAL: Duration = PING_EVERY.saturating_mul(15);
/// The timeout for a clock request: twice the tolerated skew. A slower response is too imprecise to use.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// Requests the receiver's wall-clock time in microseconds. Urgent, so that queueing does not make the response stale.
pub(crate) struct ReadClock;

impl Request for ReadClock {
    const KIND: u8 = URGENT | 26;
    const LEVEL: u32 = RULES_LEVEL;
    type Body = Empty;
    type Response = Number;
}

pub(crate) fn serve(_: &Arc<Context>, _: NodeId, (): ()) -> Result<u64, Rejection> {
    Ok(clock::wall_us().cast_unsigned())
}

pub(crate) struct ClockPoller {
    monitor: Monitor,
    requests: FuturesUnordered<BoxFuture<'static, (ClockRequest, ClockResponse)>>,
    sights: watch::Receiver<u64>,
    period_end: Instant,
}

impl ClockPoller {
    /// Sets `stays_wrong` when this node should transfer its leadership to other nodes.
    pub(crate) fn new(ctx: Arc<Context>, links: &Transport, stays_wrong: Arc<AtomicBool>) -> Self {
        ClockPoller {
            monitor: Monitor::new(ctx, stays_wrong),
            requests: FuturesUnordered::new(),
            sights: links.alive_changes(),
            period_end: Instant::now(),
        }
    }
}

impl Controller for ClockPoller {
    const NAME: &'static str = "clocks";

    async fn step(&mut self) -> Result<Next, ReadError> {
        let (ctx, monitor) = (Arc::clone(&self.monitor.ctx), &mut self.monitor);
        if Instant::now() >= self.period_end {
            self.period_end = ctx.next_beat(POLL_INTERVAL);
            monitor.yield_leadership();
            monitor.survey.start_period();
        }
        // Read the clock once: the judge must not see a jump that the survey has missed.
        let own = offset_us(clock::wall_us());
        let mut up = ctx.nodes();
        monitor.judge.set_alone(up == [ctx.node()]);
        up.retain(|node| ctx.peer(*node).is_some_and(|peer| peer.is_up()));
        let due = monitor.survey.poll(own, &up).into_iter();
        let read = |request| read_peer_clock(Arc::clone(&ctx), request).boxed();
        self.requests.extend(due.map(read));
        monitor.judge(own, self.requests.is_empty());
        Ok(Next::At(self.period_end))
    }

    async fn event(&mut self) {
        tokio::select! {
            Some((request, answer)) = self.requests.next() => self.monitor.survey.record(request, answer),
            Ok(()) = self.sights.changed() => {}
            () = self.monitor.ctx.clocks.jumped.notified() => {}
        }
    }
}

async fn read_peer_clock(
    ctx: Arc<Context>,
    request: ClockRequest,
) -> (ClockRequest, ClockResponse) {
    let Some(peer) = ctx.peer(request.node) else {
        return (request, ClockResponse::Failed);
    };
    let (began, asked_us) = (Instant::now(), clock::monotonic_us());
    let reply = ReadClock::call(&peer, &(), REQUEST_TIMEOUT).await.ok();
    let answered_us = clock::monotonic_us();
    let answer = match reply.and_then(|shown_us| i64::try_from(shown_us).ok()) {
        Some(shown_us) => ClockResponse::Read(Reading::new(shown_us, asked_us, answered_us)),
        None if began.elapsed() >= REQUEST_TIMEOUT => ClockResponse::TimedOut,
        None => ClockResponse::Failed,
    };
    (request, answer)
}

/// Publishes the agreed time and logs clock skew.
struct Monitor {
    ctx: Arc<Context>,
    survey: ClockSamples,
    judge: OffsetTracker,
    began: Instant,
    /// The nodes whose skew was logged while too few clocks were known to determine which is wrong.
    undecided: BTreeSet<NodeId>,
    /// This node's clock was wrong at the previous poll.
    was_wrong: bool,
    stays_wrong: Arc<AtomicBool>,
}

impl Monitor {
    fn new(ctx: Arc<Context>, stays_wrong: Arc<AtomicBool>) -> Self {
        Monitor {
            survey: ClockSamples::default(),
            judge: OffsetTracker::new(ctx.nodes().len() == 1),
            began: Instant::now(),
            undecided: BTreeSet::new(),
            was_wrong: false,
            stays_wrong,
            ctx,
        }
    }

    /// Updates the agreed time. `is_complete` means that no request is in flight.
    fn judge(&mut self, own: i64, is_complete: bool) {
        let offsets = self.survey.offsets(self.judge.agreed());
        let expected = self.judge.judge(own, &offsets, clock::monotonic_us());
        let readings = self.survey.readings();
        let others = readings.map(|(node, it)| (node, it.offset_us())).collect();
        let mut known = lock(&self.ctx.clocks.known);
        (known.agreed, known.expected) = (self.judge.agreed(), expected);
        known.others = others;
        drop(known);
        // Nodes that start together need some time to connect. And until all peers have responded, a clock
        // may seem wrong only because the other clocks were set at the same time.
        let is_early = !self.is_decided() && self.began.elapsed() < POLL_INTERVAL;
        if is_complete && !is_early {
            self.compare(own, expected.unwrap_or(own));
        }
    }

    /// Whether enough clocks are known to determine which is wrong.
    fn is_decided(&self) -> bool {
        self.survey.readings().count() >= OTHERS_MIN
    }

    /// Classifies each clock by its distance from the median, and logs changes.
    fn compare(&mut self, own: i64, median: i64) {
        let clocks = &self.ctx.clocks;
        let is_decided = self.is_decided();
        let this_node = (clocks.node, own, own.abs_diff(median));
        let others = self.survey.readings();
        let others = others.map(|(node, it)| (node, it.offset_us(), it.off_us(median)));
        for (node, offset, off_us) in others.chain([this_node]) {
            // The accuracy of an unreachable node is retained, so that its return to normal is logged too.
            let before = clocks.accuracy(node);
            let accuracy = before.next(off_us);
            lock(&clocks.known).accuracies.insert(node, accuracy);
            let was_open = is_decided && self.undecided.remove(&node);
            if accuracy != before || (was_open && accuracy != Accuracy::Right) {
                let ahead_s = seconds(offset.saturating_sub(median));
                log_accuracy(node, accuracy, ahead_s, self.survey.readings().count());
                if !is_decided {
                    self.undecided.insert(node);
                }
            }
        }
    }

    /// Gives up leadership if this node's clock was wrong at two consecutive polls. A brief error needs no
    /// transfer, because a wrong clock is never used for timestamps.
    fn yield_leadership(&mut self) {
        let ctx = &self.ctx;
        let is_wrong = self.is_decided() && ctx.clocks.is_wrong(ctx.node());
        let was_wrong = std::mem::replace(&mut self.was_wrong, is_wrong);
        if is_wrong && was_wrong {
            self.stays_wrong.store(true, Ordering::Relaxed);
        }
    }
}

/// Logs the accuracy of a node's clock. `others` is the number of known peer clocks.
fn log_accuracy(node: NodeId, accuracy: Accuracy, ahead_s: f64, others: usize) {
    if accuracy == Accuracy::Right {
        tracing::info!("the clock of node {node} is right again");
        return;
    }
    let direction = if ahead_s < 0.0 { "behind" } else { "ahead of" };
    let by_s = ahead_s.abs();
    let than = match others {
        0 => "its own earlier time",
        1 => "the only other known clock, and either may be wrong",
        _ => "the median of the nodes",
    };
    let used = match accuracy {
        Accuracy::Wrong => "; it is not used for message timestamps",
        Accuracy::Skewed | Accuracy::Right => "",
    };
    tracing::warn!("the clock of node {node} is {by_s:.1} s {direction} {than}{used}");
}
