//! Workers that mirror all channels through durable subscriptions.
//!
//! A worker vanishes with its node. It also drops batches, gives them back, extends their leases, and applies them
//! after its lease has ended. One channel's batches all fail until an event has been skipped. One subscription has no
//! worker before the end of the run, so its channels sleep, move and lose messages.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use accord_raft::BATCHES_MAX;
use accord_raft::BatchAction;
use accord_raft::Consistency;
use accord_raft::EventBatch;
use accord_raft::Node;
use accord_raft::Pull;
use accord_raft::Receipt;
use accord_raft::Share;
use accord_raft::Subscription;
use accord_raft::machine::directory::subscriptions::EventTypes;
use accord_raft::machine::directory::subscriptions::Selection;
use accord_raft::sim::true_ms;
use accord_storage::sim::random;
use futures_util::future::join_all;
use tokio::time::Instant;
use uuid::Uuid;

use super::POLL_MS;
use super::Stage;
use super::channels;
use super::contents::read_channel;
use super::history::ChannelCopy;
use super::history::Comparison;
use super::history::Copies;
use super::is_active;
use super::mirror::Acknowledged;
use super::mirror::Mirror;
use super::mirror::by_key;
use super::note;
use crate::changes;
use crate::clients::below;
use crate::clients::pause;
use crate::world::Common;
use crate::world::World;

pub(super) const KINDS: [Kind; 2] = [Kind::Cluster, Kind::Stalled];
const PULL_WAIT: Duration = Duration::from_secs(2);
/// The lease of a worker that means to acknowledge in time, and of one that may stall.
const LEASE_MS: u64 = 4_000;
const SHORT_LEASE_MS: u64 = 500;
const STALL_MS_MAX: u64 = 1_500;
/// Events wait for the next pull meanwhile, so some channels hibernate or lose their leader with a backlog.
const REST_MS_MAX: u64 = 1_500;
const EVENTS_MAX: [usize; 3] = [3, 50, 1_000];
/// A worker handles this attempt properly. The backoff of later ones would prolong the run.
const LAST_FAILING_ATTEMPT: u32 = 3;
/// The index of the channel in which an event is skipped.
const FAILING_CHANNEL: usize = 1;
/// The time for which retention and expiring streams can keep a mirror and a fresh read apart.
const MISMATCH_MS_MAX: u64 = 10_000;
const PAGE_ITEMS: usize = 1_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// Follows the whole cluster.
    Cluster,
    /// Follows the server of [`channels`], and has no worker until the end.
    Stalled,
}

/// The mirrors of one cluster, by [`Kind`].
#[derive(Clone, Default)]
pub(super) struct Mirrors([RefCell<Mirror>; KINDS.len()]);

struct Worker {
    common: Rc<Common>,
    node: Node,
    mirrors: Rc<Mirrors>,
    kind: Kind,
}

impl Kind {
    fn name(self) -> &'static str {
        match self {
            Kind::Cluster => "cluster",
            Kind::Stalled => "stalled",
        }
    }

    fn find(self, common: &Common, node: &Node) -> Option<Subscription> {
        let server = common.channels.borrow().first()?.server;
        let scope = (self == Kind::Stalled).then_some(server);
        node.subscriptions(scope).ok()?.pop()
    }
}

impl Mirrors {
    fn of(&self, kind: Kind) -> &RefCell<Mirror> {
        &self.0[kind as usize]
    }
}

/// Creates the subscription of a server, or else that of the cluster. Several nodes may call this at once.
pub(super) async fn create(node: &Node, server: Option<[u8; 16]>) -> Option<()> {
    let name = server.map_or(Kind::Cluster, |_| Kind::Stalled).name();
    let selection = Selection {
        types: EventTypes::ALL,
        has_direct: true,
        endpoint: None,
    };
    let created = node.subscribe((server, name), Some(true), selection);
    created.await.ok().map(drop)
}

pub(super) fn spawn_workers(common: &Rc<Common>, node: &Node, mirrors: &Rc<Mirrors>) {
    for kind in KINDS {
        tokio::task::spawn_local(Worker::run(Worker {
            common: Rc::clone(common),
            node: node.clone(),
            mirrors: Rc::clone(mirrors),
            kind,
        }));
    }
}

/// Lets all workers drain their subscriptions, until the mirrors have every acknowledged message. No client reads a
/// channel meanwhile, because that could wake a forgotten one.
pub(super) fn drain(world: &mut World, ms_max: u64) -> Result<(), String> {
    let common = Rc::clone(&world.common);
    common.features.stage.set(Stage::Drain);
    let missing = || {
        let mut pairs = KINDS.iter().flat_map(|kind| {
            let channels = common.channels.borrow();
            // Without the features, each channel has a server of its own, and clients may create one too many.
            let is_followed =
                |at: &usize| *kind == Kind::Cluster || channels[*at].server == channels[0].server;
            let followed = Vec::from_iter((0..channels.len()).filter(is_followed));
            followed.into_iter().map(move |channel| (*kind, channel))
        });
        pairs.find_map(|(kind, channel)| {
            let mirror = common.features.mirrors.of(kind).borrow();
            let head = channels::acknowledged_head(&common, channel);
            (mirror.head(&channels::get(&common, channel).id) < head).then_some((kind, channel))
        })
    };
    let drained = world.until("the mirrors are complete", ms_max, |_| missing().is_none());
    drained.map_err(|what| match missing() {
        Some((kind, channel)) => {
            format!("{what}; {kind:?} lacks the last message of channel {channel}")
        }
        None => what,
    })
}

/// Waits until a subscription has no lag, and records its mirror beside a fresh read. Does so for each.
pub(super) async fn compare(common: &Common, node: &Node, mirrors: &Mirrors, source: &str) {
    for kind in KINDS {
        let mut end_ms = None;
        let comparison = loop {
            if let Some(fresh) = Box::pin(read_without_lag(common, node, kind)).await {
                let mirror = mirrors.of(kind).borrow().copies();
                let end_ms = *end_ms.get_or_insert(true_ms() + MISMATCH_MS_MAX);
                if mirror == fresh || true_ms() >= end_ms {
                    let source = format!("{kind:?} on {source}");
                    break Comparison {
                        source,
                        mirror,
                        fresh,
                    };
                }
            }
            pause(POLL_MS).await;
        };
        let history = &common.features.history;
        history.borrow_mut().comparisons.push(comparison);
    }
}

async fn read_without_lag(common: &Common, node: &Node, kind: Kind) -> Option<Copies> {
    let subscription = kind.find(common, node)?;
    let lag = node.lag(std::slice::from_ref(&subscription)).await.ok()?;
    lag.first()
        .filter(|it| it.is_complete && it.channels == 0)?;
    let listed = node.servers(Consistency::Linearizable, None, PAGE_ITEMS);
    let mut servers = listed.await.ok()?.items;
    servers.retain(|it| subscription.server.is_none_or(|server| server == it.id));
    let mut copies = Copies::new();
    for server in servers {
        let id = Uuid::from_bytes(server.id);
        let listed = node.channels(id, Consistency::Linearizable, None, PAGE_ITEMS);
        for channel in listed.await.ok()?.items.into_iter().map(Arc::new) {
            let contents = read_channel(node, &channel).await?;
            let (messages, state) = (contents.messages, by_key(&contents.state.entries));
            copies.insert(channel.id, ChannelCopy { messages, state });
        }
    }
    Some(copies)
}

fn receipt_of(subscription: &Subscription, batch: &EventBatch) -> Receipt {
    Receipt::parse(&subscription.id, &batch.receipt).expect("the subscription has issued it")
}

impl Worker {
    async fn run(self) {
        loop {
            let is_draining = self.common.features.stage.get() >= Stage::Drain;
            let is_due = self.kind == Kind::Cluster && is_active(&self.common, &self.node);
            if (is_draining || is_due)
                && let Some(subscription) = self.kind.find(&self.common, &self.node)
            {
                Box::pin(self.work(&subscription, !is_draining)).await;
            }
            pause(1 + random() % if is_draining { POLL_MS } else { REST_MS_MAX }).await;
        }
    }

    async fn work(&self, subscription: &Subscription, may_fail: bool) {
        let is_failing = may_fail && random().is_multiple_of(3);
        let pull = Pull {
            lease_ms: if is_failing { SHORT_LEASE_MS } else { LEASE_MS },
            events_max: EVENTS_MAX[if may_fail { below(EVENTS_MAX.len()) } else { 2 }],
            batches_max: BATCHES_MAX,
        };
        let mut batches = self.pull(subscription, pull).await;
        if may_fail && self.common.features.history.borrow().skipped_batches == 0 {
            let channel = channels::get(&self.common, FAILING_CHANNEL).id;
            if let Some(index) = batches.iter().position(|it| it.channel == channel) {
                Box::pin(self.fail_or_skip(subscription, &batches.remove(index))).await;
            }
        }
        let receipt = |it: &EventBatch| receipt_of(subscription, it);
        let receipts: Vec<_> = batches.iter().map(receipt).collect();
        let is_failing = is_failing && batches.iter().all(|it| it.attempt < LAST_FAILING_ATTEMPT);
        let failure = is_failing.then(|| random() % 6);
        match failure {
            Some(0) => {
                let returning = (self.node).return_batches(subscription, &receipts, None, None);
                return returning.await;
            }
            Some(1) => return,
            Some(2) => pause(random() % STALL_MS_MAX).await,
            Some(4..) => self.outlast_lease(subscription, &receipts).await,
            _ => {}
        }
        let mirror = self.mirrors.of(self.kind);
        batches.iter().for_each(|it| mirror.borrow_mut().apply(it));
        if failure == Some(3) {
            pause(random() % STALL_MS_MAX).await;
        }
        let acknowledge = async |batch| {
            let result = self.node.acknowledge(subscription, receipt(batch)).await;
            if result.is_ok() {
                mirror.borrow_mut().acknowledge(batch);
                let history = &self.common.features.history;
                history.borrow_mut().acknowledged_batches += 1;
            }
        };
        join_all(batches.iter().map(acknowledge)).await;
    }

    /// Gives a batch back. If it is reported as failing, applies it as a manager would by hand, and skips it.
    async fn fail_or_skip(&self, subscription: &Subscription, batch: &EventBatch) {
        let Worker { common, node, .. } = self;
        let receipts = [receipt_of(subscription, batch)];
        let lags = node.lag(std::slice::from_ref(subscription)).await;
        node.return_batches(subscription, &receipts, Some(0), None)
            .await;
        let mut failing = lags.iter().flatten().flat_map(|it| &it.failing);
        if !failing.any(|it| it.batch.receipt == receipts[0]) {
            return;
        }
        if batch.boundaries().count() > 1 {
            let what = format!("a failing batch was reported with several events: {batch:?}");
            common.checker.borrow_mut().violation(what);
        }
        let mirror = self.mirrors.of(self.kind);
        mirror.borrow_mut().apply(batch);
        if node.skip(subscription, &receipts).await[0].is_ok() {
            mirror.borrow_mut().acknowledge(batch);
            common.features.history.borrow_mut().skipped_batches += 1;
        }
    }

    /// Extends short leases, and checks that they still run after their first deadline.
    async fn outlast_lease(&self, subscription: &Subscription, receipts: &[Receipt]) {
        let Worker { common, node, .. } = self;
        let (began, roster) = (Instant::now(), node.roster());
        let extend = BatchAction::Extend {
            lease_ms: Some(LEASE_MS),
        };
        let extended = node.act_on_batches(subscription, receipts, extend).await;
        common.features.history.borrow_mut().extended_batches += extended.len();
        pause(2 * SHORT_LEASE_MS).await;
        let kept = node.act_on_batches(subscription, &extended, extend).await;
        // A lease also ends with its channel or its node. Only this node is known to have survived.
        let must_run = |it: &Receipt| {
            it.node == node.id()
                && matches!(roster.has_changed(), Ok(false))
                && common
                    .channels
                    .borrow()
                    .iter()
                    .any(|channel| channel.group == it.group)
                && began.elapsed() < Duration::from_millis(LEASE_MS)
        };
        if let Some(lost) = extended
            .iter()
            .find(|it| must_run(it) && !kept.contains(it))
        {
            let what = format!("an extended lease has ended early: {lost:?}");
            common.checker.borrow_mut().violation(what);
        }
    }

    async fn pull(&self, subscription: &Subscription, pull: Pull) -> Vec<EventBatch> {
        let Worker { common, node, .. } = self;
        let acknowledged = self.mirrors.of(self.kind).borrow().acknowledged();
        let changes = common.changes.borrow().acknowledged.clone();
        let mut memory = node.responses().permit(Share::default());
        let deadline = Instant::now() + PULL_WAIT;
        let batches = node.pull(subscription, pull, deadline, &mut memory).await;
        for batch in batches.iter().filter(|it| it.deleted_ms.is_none()) {
            let (after, through) = (batch.events.after, batch.events.through);
            let (kind, channel) = (self.kind, Uuid::from_bytes(batch.channel));
            let name = format!("{kind:?}: the batch of {channel} from {after} to {through}");
            note(common, format_args!("{name}, attempt {}", batch.attempt));
            common.features.history.borrow_mut().repeated_batches += usize::from(batch.attempt > 1);
            if let Err(what) = self.check(batch, &acknowledged, &changes) {
                let mut checker = common.checker.borrow_mut();
                checker.violation(format!("{name}: {what}"));
            }
        }
        batches
    }

    /// Checks a batch against the acknowledgements and the writes that ended before its pull began.
    fn check(
        &self,
        batch: &EventBatch,
        acknowledged: &Acknowledged,
        changes: &changes::Acknowledged,
    ) -> Result<(), String> {
        let (after, events) = (batch.events.after, &batch.events);
        if let Some((era, pos)) = acknowledged.get(&batch.channel)
            && *era == batch.era
            && after < *pos
        {
            return Err(format!("it follows the acknowledgement of {pos}"));
        }
        if after.seq > self.mirrors.of(self.kind).borrow().head(&batch.channel) {
            return Err("it overtook an earlier batch".to_owned());
        }
        let first = batch.trimmed_below.unwrap_or(after.seq + 1);
        if !(events.messages.iter().map(|it| it.seq)).eq(first..=events.through.seq) {
            return Err("it lacks a message".to_owned());
        }
        // A restore undoes the later changes.
        let is_original = Rc::ptr_eq(&self.mirrors, &self.common.features.mirrors);
        match is_original && batch.channel == channels::get(&self.common, 0).id {
            true => events.messages.iter().try_for_each(|it| changes.check(it)),
            false => Ok(()),
        }
    }
}
