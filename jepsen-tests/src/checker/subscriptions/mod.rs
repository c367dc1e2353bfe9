//! P48 to P52: the properties of durable subscriptions. The records are replayed in their order.

mod mirror;
mod order;

use std::collections::BTreeMap;

use super::report::{Anomaly, Property, Report};
use crate::history::changes::{self, Change, Op};
use crate::history::subscriptions::{
    Batch, Content, Delivery, Entry, Lag, Snapshot, Subscription, Write, WriteKind,
};
use crate::history::{History, Nanos};
pub use mirror::Mirror;
use order::Progress;

/// The acknowledgement of each deletion, by channel and `seq`. A channel's own deletion has no `seq`.
type Deletions<'h> = BTreeMap<(&'h str, Option<u64>), Nanos>;

struct Checker<'h, 'r> {
    subscriptions: BTreeMap<&'h str, (&'h Subscription, Mirror)>,
    writes: Vec<Write>,
    deliveries: BTreeMap<u64, &'h Delivery>,
    /// By subscription and channel.
    progress: BTreeMap<(&'h str, &'h str), Progress>,
    deletions: Deletions<'h>,
    has_clock_jump: bool,
    report: &'r mut Report,
}

pub fn check(history: &History, report: &mut Report) {
    let mut checker = Checker {
        subscriptions: BTreeMap::new(),
        writes: Vec::new(),
        deliveries: BTreeMap::new(),
        progress: BTreeMap::new(),
        deletions: deletions(history),
        has_clock_jump: history.faults.iter().any(|it| it.kind == "clock_jump"),
        report,
    };
    for entry in &history.subscriptions {
        checker.replay(entry);
    }
    let mut entries = history.subscriptions.iter();
    let why = if checker.subscriptions.is_empty() {
        return;
    } else if !entries.any(|entry| matches!(entry, Entry::Final(_))) {
        "the final steps of the subscriptions workload did not finish"
    } else if checker.progress.is_empty() {
        "no batch was delivered"
    } else {
        return;
    };
    report.unchecked.push((Property::P48, why.to_owned()));
}

impl<'h> Checker<'h, '_> {
    fn replay(&mut self, entry: &'h Entry) {
        match entry {
            Entry::Subscribed(it) => {
                self.subscriptions.insert(&it.name, (it, Mirror::default()));
            }
            Entry::Write(write) => self.writes.push(write.clone()),
            Entry::Delivery(delivery) => self.check_delivery(delivery),
            Entry::Applied(number) => {
                if let Some(delivery) = self.deliveries.get(number)
                    && let Some((_, mirror)) = self.subscriptions.get_mut(&*delivery.subscription)
                {
                    mirror.apply(&delivery.batch);
                }
            }
            Entry::Acknowledging(numbers) => {
                for delivery in self.numbered(numbers) {
                    self.progress_of(delivery).request(delivery.batch.pos);
                }
            }
            Entry::Acknowledged { deliveries, at } => {
                for delivery in self.numbered(deliveries) {
                    self.progress_of(delivery).store(*at, delivery.batch.pos);
                    self.count("ack");
                }
            }
            Entry::Drained { subscription, lag } => self.check_drained(subscription, *lag),
            Entry::Final(fresh) => self.check_mirrors(fresh),
        }
    }

    fn check_delivery(&mut self, delivery: &'h Delivery) {
        self.deliveries.insert(delivery.number, delivery);
        let (name, batch) = (delivery.subscription.as_str(), &delivery.batch);
        self.count_batch(batch);
        if batch.is_deletion() {
            return;
        }
        let subscription = self.subscriptions.get(name);
        let is_from_start = subscription.is_some_and(|(it, _)| it.is_from_start);
        let start = self.progress_of(delivery).check(delivery, is_from_start);
        let found = [
            (Property::P49, start.or_else(|| order::check_events(batch))),
            (Property::P51, deleted_text(delivery, &self.deletions)),
        ];
        for (property, what) in found {
            let Some(what) = what else { continue };
            let (channel, after, pos) = (&batch.channel, batch.after, batch.pos);
            let what = format!("{name}: the batch of {channel} from {after} to {pos} {what}");
            let anomaly = Anomaly::new(property, what).at(delivery.invoked, delivery.returned);
            self.report.add(anomaly);
        }
    }

    fn check_drained(&mut self, name: &str, lag: Option<Lag>) {
        if lag != Some(Lag::NONE) {
            let what = format!("{name} ends with the lag {lag:?}");
            self.report.add(Anomaly::new(Property::P52, what));
        }
        let Some((subscription, mirror)) = self.subscriptions.get(name) else {
            return;
        };
        if !subscription.is_from_start && self.has_clock_jump {
            return;
        }
        for write in mirror.missing(subscription, &self.writes) {
            let what = format!("{name} never got {:?} of {}", write.kind, write.channel);
            let anomaly = Anomaly::new(Property::P50, what).at(write.invoked, write.returned);
            self.report.add(anomaly);
        }
    }

    fn check_mirrors(&mut self, fresh: &[Snapshot]) {
        for (name, (subscription, mirror)) in &self.subscriptions {
            for difference in mirror.differences(subscription, fresh) {
                let what = format!("the mirror of {name} has {difference}");
                self.report.add(Anomaly::new(Property::P48, what));
            }
        }
    }

    fn numbered(&self, numbers: &[u64]) -> Vec<&'h Delivery> {
        let found = numbers.iter().filter_map(|it| self.deliveries.get(it));
        found.copied().collect()
    }

    fn progress_of(&mut self, delivery: &'h Delivery) -> &mut Progress {
        let key = (&*delivery.subscription, &*delivery.batch.channel);
        self.progress.entry(key).or_default()
    }

    fn count_batch(&mut self, batch: &Batch) {
        self.count(if batch.attempt > 1 { "repeat" } else { "batch" });
        for event in &batch.events {
            self.count(match &event.content {
                Content::ChannelCreated => "channel_created",
                Content::ChannelDeleted => "channel_deleted",
                Content::Gap { .. } => "gap",
                Content::State(_) => "state",
                Content::Change(Change::Message(_)) => "message",
                Content::Change(_) => "change",
            });
        }
    }

    fn count(&mut self, name: &str) {
        let (operations, name) = (
            &mut self.report.figures.operations,
            format!("subscriptions_{name}"),
        );
        operations.entry(name).or_default().ok += 1;
    }
}

/// Collects the deletions of this workload, and the deleted messages of the `changes` workload.
fn deletions(history: &History) -> Deletions<'_> {
    let (mut found, mut ids) = (Deletions::new(), BTreeMap::new());
    for entry in &history.changes {
        match &entry.event {
            changes::Event::Created { id, .. } => drop(ids.insert(entry.channel, id.as_str())),
            changes::Event::Write(write) => {
                if let (Op::Delete { seq }, Some(ack)) = (&write.op, write.ack())
                    && let Some(id) = ids.get(&entry.channel)
                {
                    found.entry((id, Some(*seq))).or_insert(ack.received);
                }
            }
            _ => {}
        }
    }
    for entry in &history.subscriptions {
        let Entry::Write(write) = entry else { continue };
        let seq = match write.kind {
            WriteKind::Delete { seq, .. } => Some(seq),
            WriteKind::DeleteChannel => None,
            WriteKind::CreateChannel | WriteKind::At(_) => continue,
        };
        found.insert((&write.channel, seq), write.returned);
    }
    found
}

/// Describes the first text that had been deleted before the pull began.
fn deleted_text(delivery: &Delivery, deletions: &Deletions<'_>) -> Option<String> {
    let was_deleted = |seq| {
        let at = deletions.get(&(delivery.batch.channel.as_str(), seq));
        at.is_some_and(|at| *at < delivery.invoked)
    };
    delivery.batch.events.iter().find_map(|event| {
        let (seq, text) = match &event.content {
            Content::Change(Change::Message(message)) => (message.seq, &message.message),
            Content::Change(Change::Edited { seq, message, .. }) => (*seq, message),
            Content::Change(Change::Appended { seq, text, .. }) => (*seq, text),
            _ => return None,
        };
        (!text.is_empty() && (was_deleted(Some(seq)) || was_deleted(None)))
            .then(|| format!("has the deleted text {text:?} of message {seq}"))
    })
}
