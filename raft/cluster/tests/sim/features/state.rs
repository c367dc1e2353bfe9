//! A client that reads a channel's state, and sends transactions that are conditional on what it has read.

use std::sync::Arc;

use accord_raft::Channel;
use accord_raft::Consistency;
use accord_raft::Node;
use accord_raft::TransactionDraft;
use accord_raft::machine::Pos;
use accord_raft::machine::Text;
use accord_raft::machine::channel::StateSnapshot;
use accord_raft::machine::channel::StateWrite;
use accord_raft::machine::channel::TransactRejection;
use accord_raft::machine::channel::Transacted;
use accord_raft::machine::channel::Transaction;
use accord_raft::names::IdempotencyKey;
use accord_storage::sim::random;

use super::channels;
use super::history::Outcome;
use super::history::StateRead;
use super::history::TransactionRequest;
use super::note;
use crate::check::Acknowledged;
use crate::clients;
use crate::world::Common;

/// The prefix of all keys except the transactions' markers.
const PREFIX: &str = "k";
/// The number of keys that transactions compete for.
const KEYS: u64 = 3;
/// Every transaction adds 1 to this key, so a transaction that is applied twice changes the sum.
const COUNTER: &str = "kn";
/// The second size needs a value row of its own.
const VALUE_BYTES: [usize; 2] = [20, 300];

/// Reads the state, and sends two transactions at once. If they choose the same key, one usually fails its condition.
pub(super) async fn read_and_write(common: &Common, node: &Node, channel: usize) {
    let consistency = [Consistency::Linearizable, Consistency::Stale][clients::below(2)];
    let span = common.features.history.borrow_mut().begin();
    let target = channels::get(common, channel);
    let Some(snapshot) = read(node, &target, PREFIX, consistency).await else {
        return;
    };
    note(common, format_args!("state {channel} {}", snapshot.pos));
    {
        let history = &mut common.features.history.borrow_mut();
        let span = history.end(span);
        history.state_reads.push(StateRead {
            source: format!("node {}", node.id()),
            channel,
            prefix: PREFIX,
            consistency,
            span,
            snapshot: snapshot.clone(),
        });
    }
    let send = || write(common, node, channel, &snapshot);
    futures_util::future::join(send(), send()).await;
}

pub(super) async fn read(
    node: &Node,
    channel: &Arc<Channel>,
    prefix: &str,
    consistency: Consistency,
) -> Option<StateSnapshot> {
    let mut memory = node.read_memory(accord_raft::Share::default(), None);
    let found = node.state(&mut memory, channel, prefix, Pos::default(), consistency);
    found.await.ok()?.snapshot().cloned()
}

pub(super) async fn submit(
    node: &Node,
    channel: &Arc<Channel>,
    draft: &TransactionDraft,
) -> Outcome<Transacted, TransactRejection> {
    Outcome::of(node.transact(channel, draft).await)
}

async fn write(common: &Common, node: &Node, channel: usize, seen: &StateSnapshot) {
    let marker = Text::from(format!("t{}", random()));
    let (draft, target) = (draft(&marker, seen), channels::get(common, channel));
    let (index, span) = {
        let history = &mut common.features.history.borrow_mut();
        let span = history.begin();
        history.transactions.push(TransactionRequest {
            channel,
            marker: marker.clone(),
            transaction: draft.transaction.clone(),
            message: draft.message.as_ref().map(|it| it.id.into_bytes()),
            span,
            outcome: Outcome::Unknown,
        });
        (history.transactions.len() - 1, span)
    };
    let mut outcome = submit(node, &target, &draft).await;
    if draft.key.is_some() {
        outcome = repeat(common, node, &target, &draft, outcome).await;
    }
    note(common, format_args!("transaction {marker} {outcome:?}"));
    if let Outcome::Acknowledged(transacted) = &outcome
        && let Some(posted) = transacted.posted
    {
        common.checker.borrow_mut().acknowledge(Acknowledged {
            group: target.group,
            seq: posted.seq,
            id: posted.id,
            timestamp_ms: posted.timestamp_ms,
        });
    }
    let history = &mut common.features.history.borrow_mut();
    let span = history.end_write(span, &outcome);
    let request = &mut history.transactions[index];
    (request.span, request.outcome) = (span, outcome);
}

/// Sends a transaction with an idempotency key again, and returns the combined outcome.
async fn repeat(
    common: &Common,
    node: &Node,
    channel: &Arc<Channel>,
    draft: &TransactionDraft,
    first: Outcome<Transacted, TransactRejection>,
) -> Outcome<Transacted, TransactRejection> {
    match (first, submit(node, channel, draft).await) {
        (first, Outcome::Refused) => first,
        (Outcome::Unknown | Outcome::Refused, second) => second,
        (first, second) => {
            if second != Outcome::Unknown && second != first {
                let what = format!("a transaction returned {first:?}, and its repeat {second:?}");
                common.checker.borrow_mut().violation(what);
            }
            first
        }
    }
}

fn draft(marker: &Text, seen: &StateSnapshot) -> TransactionDraft {
    let key = Text::from(format!("{PREFIX}{}", random() % KEYS));
    let entry = seen.entries.iter().find(|entry| entry.key == key);
    let condition = (key.clone(), entry.map(|entry| entry.version));
    let (text, width) = (marker.to_string(), VALUE_BYTES[clients::below(2)]);
    let write = match random() % 5 {
        0 => StateWrite::Delete,
        _ => StateWrite::Set(format!("\"{text:_>width$}\"").into()),
    };
    let transaction = Transaction {
        conditions: Vec::from_iter((!random().is_multiple_of(5)).then_some(condition)),
        writes: vec![
            (key, write),
            (COUNTER.into(), StateWrite::Add(1)),
            (marker.clone(), StateWrite::Set("1".into())),
        ],
    };
    let key = IdempotencyKey::parse(text).expect("letters and digits are a key");
    let message = clients::draft(random().is_multiple_of(2).then_some(key));
    TransactionDraft {
        transaction,
        username: Some(message.username.clone()),
        key: message.key.clone(),
        message: random().is_multiple_of(3).then_some(message),
    }
}
