//! Asks the other nodes what their clocks show, warns operators of those that are wrong, and gives up what this node
//! leads if its own is.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use accord_runtime::clock;
use accord_runtime::lock::lock;
use accord_transport::NodeId;
use accord_transport::PING_EVERY;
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
use super::survey::Answer;
use super::survey::Question;
use super::survey::Survey;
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
    let mut monitor = Monitor::new(&ctx, give_up);
    let mut questions = FuturesUnordered::new();
    let mut next = Instant::now();
    loop {
        tokio::select! {
            _ = stopping.wait_for(|stopping| *stopping) => return,
            Some((question, answer)) = questions.next(), if !questions.is_empty() => {
                monitor.survey.record(question, answer);
            }
            Ok(()) = sights.changed() => {}
            () = ctx.clocks.strayed.notified() => {}
            () = tokio::time::sleep_until(next) => {
                next = ctx.next_beat(ASK_EVERY);
                monitor.give_up();
                monitor.survey.start_period();
            }
        }
        // Read once: the judge must not see a jump that the survey has not seen.
        let own = offset_us(clock::wall_us());
        let mut up = ctx.nodes();
        up.retain(|node| ctx.peer(*node).is_some_and(|peer| peer.is_up()));
        let due = monitor.survey.poll(own, &up);
        questions.extend(due.into_iter().map(|question| ask(&ctx, question)));
        monitor.judge(own, questions.is_empty());
    }
}

/// Reads another node's clock.
async fn ask(ctx: &Context, question: Question) -> (Question, Answer) {
    let Some(peer) = ctx.peer(question.node) else {
        return (question, Answer::Failed);
    };
    let (began, asked_us) = (Instant::now(), clock::monotonic_us());
    let call = peer.call(kind::CLOCK, Bytes::new(), ASK_DEADLINE);
    let reply = call.await.ok();
    let answered_us = clock::monotonic_us();
    let answer = match reply.and_then(|reply| i64::try_from(kind::number(&reply)?).ok()) {
        Some(shown_us) => Answer::Read(Reading::new(shown_us, asked_us, answered_us)),
        None if began.elapsed() >= ASK_DEADLINE => Answer::TimedOut,
        None => Answer::Failed,
    };
    (question, answer)
}

/// Publishes the agreed time, and reports clocks that are off.
struct Monitor<'a, F> {
    ctx: &'a Context,
    survey: Survey,
    judge: Judge,
    began: Instant,
    /// Whose clocks were reported while too few were known to decide which one is wrong.
    undecided: BTreeSet<NodeId>,
    /// This node's clock was wrong when all others were last asked.
    was_wrong: bool,
    give_up: F,
}

impl<'a, F: FnMut()> Monitor<'a, F> {
    fn new(ctx: &'a Context, give_up: F) -> Self {
        Monitor {
            ctx,
            survey: Survey::default(),
            judge: Judge::new(ctx.nodes().len() == 1),
            began: Instant::now(),
            undecided: BTreeSet::new(),
            was_wrong: false,
            give_up,
        }
    }

    /// Updates the agreed time. `is_complete`: no question is in flight.
    fn judge(&mut self, own: i64, is_complete: bool) {
        let offsets = self.survey.offsets(self.judge.agreed());
        let agreed = self.judge.judge(own, &offsets, clock::monotonic_us());
        let readings = self.survey.readings();
        let others = readings.map(|(node, it)| (node, it.offset_us())).collect();
        let mut known = lock(&self.ctx.clocks.known);
        (known.agreed, known.others) = (agreed, others);
        drop(known);
        // Nodes that start together do not see each other at once. And before all have answered, a clock may
        // seem wrong only because others were set together with it.
        let is_early = !self.is_decided() && self.began.elapsed() < ASK_EVERY;
        if is_complete && !is_early {
            self.compare(own, agreed.unwrap_or(own));
        }
    }

    /// Whether enough clocks are known to tell which one is wrong.
    fn is_decided(&self) -> bool {
        self.survey.readings().count() >= OTHERS_MIN
    }

    /// Sees how far each clock is off the median, and logs what has changed.
    fn compare(&mut self, own: i64, median: i64) {
        let clocks = &self.ctx.clocks;
        let is_decided = self.is_decided();
        let this_node = (clocks.node, own, own.abs_diff(median));
        let others = self.survey.readings();
        let others = others.map(|(node, it)| (node, it.offset_us(), it.off_us(median)));
        for (node, offset, off_us) in others.chain([this_node]) {
            // It is kept of a node that is away, so that the end of a warning is logged, too.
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
