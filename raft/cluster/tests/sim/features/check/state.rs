//! Checks that the transactions and reads of each channel are linearizable.
//!
//! The markers in the final state show which transactions were applied, and in which order, even if their outcome is
//! unknown. A model repeats them in that order. Every result, read and restore must agree with the model.

use std::collections::BTreeMap;

use accord_raft::Consistency;
use accord_raft::machine::Pos;
use accord_raft::machine::Text;
use accord_raft::machine::channel::StateEntry;
use accord_raft::machine::channel::StateRejection;
use accord_raft::machine::channel::StateWrite;
use accord_raft::machine::channel::TransactRejection;

use crate::features::CHANNELS;
use crate::features::history::ChannelContents;
use crate::features::history::History;
use crate::features::history::Outcome;
use crate::features::history::Span;
use crate::features::history::StateRead;
use crate::features::history::TransactionRequest;

/// The model's state after one transaction.
#[derive(Clone, Default)]
struct Version {
    pos: Pos,
    /// The span of that transaction, or `None` for the empty state.
    written: Option<Span>,
    entries: BTreeMap<Text, StateEntry>,
}

pub(super) fn check(history: &History) -> Result<(), String> {
    (0..CHANNELS).try_for_each(|channel| {
        check_channel(history, channel).map_err(|what| format!("in channel {channel}, {what}"))
    })
}

fn check_channel(history: &History, channel: usize) -> Result<(), String> {
    let finals = history.final_reads.iter().map(|it| &it.channels[channel]);
    let last = finals.max_by_key(|it| it.state.changed_at);
    let last = last.expect("every node has a final read");
    let requests = history.transactions.iter();
    let requests: Vec<_> = requests.filter(|it| it.channel == channel).collect();
    let (versions, reads) = (replay(&requests, last)?, reads(history, channel));

    let written = versions.iter().filter_map(|it| Some((it.written?, it.pos)));
    let linearizable = reads
        .iter()
        .filter(|it| it.consistency == Consistency::Linearizable);
    let seen = linearizable.map(|it| (it.span, it.snapshot.changed_at));
    let known: Vec<(Span, Pos)> = written.chain(seen).collect();
    // The newest version that was acknowledged or read before a request began.
    let floor = |span: Span| {
        let earlier = known.iter().filter(|(other, _)| other.precedes(span));
        earlier.map(|(_, pos)| *pos).max().unwrap_or_default()
    };

    for version in &versions {
        if version.written.is_some_and(|it| version.pos <= floor(it)) {
            let pos = version.pos;
            return Err(format!("the transaction at {pos} overtook an earlier one"));
        }
    }
    for read in &reads {
        check_read(read, &versions, floor(read.span))?;
    }
    requests
        .iter()
        .try_for_each(|request| check_rejection(request, &versions, floor(request.span)))
}

fn reads(history: &History, channel: usize) -> Vec<StateRead> {
    let whole = history.contents().map(|contents| StateRead {
        source: contents.source.clone(),
        channel,
        prefix: "",
        consistency: Consistency::Linearizable,
        span: contents.span,
        snapshot: contents.channels[channel].state.clone(),
    });
    let partial = history.state_reads.iter();
    let partial = partial.filter(|it| it.channel == channel).cloned();
    partial.chain(whole).collect()
}

/// Returns every version of the state, starting with the empty one.
fn replay(
    requests: &[&TransactionRequest],
    last: &ChannelContents,
) -> Result<Vec<Version>, String> {
    let mut applied = Vec::new();
    for request in requests {
        applied.extend(position(request, last)?.map(|pos| (pos, request)));
    }
    applied.sort_by_key(|(pos, _)| *pos);
    let mut versions = vec![Version::default()];
    for (pos, request) in applied {
        versions.push(versions[versions.len() - 1].apply(request, pos)?);
    }
    Ok(versions)
}

/// Returns the position at which a transaction was applied, and checks that against its outcome and its message.
fn position(request: &TransactionRequest, last: &ChannelContents) -> Result<Option<Pos>, String> {
    let mut entries = last.state.entries.iter();
    let marker = entries.find(|entry| entry.key == request.marker);
    let pos = marker.map(|entry| entry.version);
    if matches!(&request.outcome, Outcome::Acknowledged(result) if Some(result.pos) != pos) {
        return Err(format!(
            "an acknowledged transaction is not at its position but at {pos:?}: {request:?}"
        ));
    }
    if pos.is_some() && !request.outcome.may_have_written() {
        return Err(format!("a failed transaction was applied: {request:?}"));
    }
    let expected = pos.map(|pos| pos.seq);
    if let Some(id) = request.message
        && expected.is_none_or(|seq| seq >= last.oldest)
        && expected
            != last
                .messages
                .values()
                .find(|it| it.id == id)
                .map(|it| it.seq)
    {
        return Err(format!(
            "a transaction and its message were not applied together: {request:?}"
        ));
    }
    Ok(pos)
}

fn check_read(read: &StateRead, versions: &[Version], floor: Pos) -> Result<(), String> {
    let (source, snapshot) = (&read.source, &read.snapshot);
    let version = versions.iter().rfind(|it| it.pos <= snapshot.pos);
    let version = version.expect("the empty state is at position 0");
    let expected = version.entries.values();
    let expected = expected.filter(|entry| entry.key.starts_with(read.prefix));
    if snapshot.changed_at != version.pos || !expected.eq(&snapshot.entries) {
        return Err(format!(
            "{source} has a state that the transactions up to {} do not produce: {snapshot:?}",
            version.pos
        ));
    }
    if read.consistency == Consistency::Linearizable && version.pos < floor {
        return Err(format!("{source} lacks the earlier transaction at {floor}"));
    }
    match version.may_exist_during(read.span) {
        true => Ok(()),
        false => Err(format!(
            "{source} has the transaction at {} before it was sent",
            version.pos
        )),
    }
}

/// Checks that the state contradicted a rejected transaction's conditions at some time during the request.
fn check_rejection(
    request: &TransactionRequest,
    versions: &[Version],
    floor: Pos,
) -> Result<(), String> {
    let Outcome::Rejected(rejection) = &request.outcome else {
        return Ok(());
    };
    let explains = |version: &Version| {
        let mismatch = StateRejection::Mismatch(version.versions_for(request));
        version.pos >= floor
            && version.may_exist_during(request.span)
            && !version.meets_conditions(request)
            && *rejection == TransactRejection::State(mismatch)
    };
    match versions.iter().any(explains) {
        true => Ok(()),
        false => Err(format!("no state explains the rejection of {request:?}")),
    }
}

impl Version {
    fn apply(&self, request: &TransactionRequest, pos: Pos) -> Result<Version, String> {
        if !self.meets_conditions(request) {
            return Err(format!(
                "an update is lost: the versions were {:?} for {request:?}",
                self.versions_for(request)
            ));
        }
        let (mut entries, mut sums) = (self.entries.clone(), Vec::new());
        for (key, write) in &request.transaction.writes {
            let old = entries.remove(key);
            let value = match write {
                StateWrite::Delete => continue,
                StateWrite::Set(value) => value.clone(),
                StateWrite::Add(amount) => {
                    let old = old.map_or(Ok(0), |entry| entry.value.parse::<i64>());
                    let sum = old.expect("only additions write the counter") + amount;
                    sums.push(sum);
                    sum.to_string().into()
                }
            };
            let entry = StateEntry {
                key: key.clone(),
                value,
                version: pos,
            };
            entries.insert(key.clone(), entry);
        }
        if matches!(&request.outcome, Outcome::Acknowledged(result) if result.sums != sums) {
            return Err(format!("the sums should be {sums:?} for {request:?}"));
        }
        Ok(Version {
            pos,
            written: Some(request.span),
            entries,
        })
    }

    /// Returns the version of the key of each condition.
    fn versions_for(&self, request: &TransactionRequest) -> Vec<Option<Pos>> {
        let conditions = request.transaction.conditions.iter();
        conditions
            .map(|(key, _)| self.entries.get(key).map(|entry| entry.version))
            .collect()
    }

    fn meets_conditions(&self, request: &TransactionRequest) -> bool {
        let expected = request.transaction.conditions.iter().map(|it| it.1);
        expected.eq(self.versions_for(request))
    }

    fn may_exist_during(&self, span: Span) -> bool {
        self.written.is_none_or(|written| !span.precedes(written))
    }
}
