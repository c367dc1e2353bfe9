//! Checks that a quota refuses only new writes and loses none, and that usage and limits follow the content.

use std::collections::BTreeMap;
use std::collections::BTreeSet;

use crate::features::history::Contents;
use crate::features::history::History;
use crate::features::history::Outcome;
use crate::features::history::QuotaAction;
use crate::features::history::QuotaWrite;
use crate::features::history::is_deleted;
use crate::features::quota::QUOTA;

pub(super) fn check(history: &History) -> Result<(), String> {
    for contents in history.contents() {
        check_contents(&history.quota_writes, contents)
            .map_err(|what| format!("in the server with a quota, {} {what}", contents.source))?;
    }
    check_refusals(history)?;
    match history.quota_probes.iter().find(|probe| !probe.agrees()) {
        Some(probe) => Err(format!("a node does not follow the quota: {probe:?}")),
        None => Ok(()),
    }
}

fn check_contents(writes: &[QuotaWrite], contents: &Contents) -> Result<(), String> {
    let (found, mut posts, mut deletions) = (&contents.quota, BTreeSet::new(), BTreeSet::new());
    for write in writes.iter().filter(|it| it.outcome.may_have_written()) {
        match &write.action {
            QuotaAction::Post(draft) => posts.insert(draft.id.into_bytes()),
            QuotaAction::Delete(seq) => deletions.insert((write.channel, *seq)),
        };
        let Outcome::Acknowledged(seq) = write.outcome else {
            continue;
        };
        let message = found.messages.get(&(write.channel, seq));
        let is_kept = message.is_some_and(|it| match &write.action {
            QuotaAction::Post(draft) => it.id == draft.id.into_bytes(),
            QuotaAction::Delete(_) => is_deleted(it),
        });
        if !is_kept && write.span.precedes(contents.span) {
            return Err(format!("has lost {write:?}"));
        }
    }
    for (place, message) in &found.messages {
        if !posts.remove(&message.id) || (is_deleted(message) && !deletions.contains(place)) {
            return Err(format!("has a refused or repeated write in {message:?}"));
        }
    }
    if found.quota != QUOTA {
        return Err(format!("has another quota, {:?}", found.quota));
    }
    let (usage, content) = (found.usage, found.content());
    match usage == Some(content) {
        true => Ok(()),
        false => Err(format!("reports the usage {usage:?} for {content:?}")),
    }
}

/// Checks that no quota refuses a deletion, and no size quota a post that has committed. The acknowledgement of its
/// `seq` or a later one proves the commit.
fn check_refusals(history: &History) -> Result<(), String> {
    let (writes, messages) = (
        &history.quota_writes,
        &history.final_reads[0].quota.messages,
    );
    let seqs: BTreeMap<_, _> = messages.values().map(|it| (it.id, it.seq)).collect();
    for write in writes {
        let has_committed = |seq: &u64| {
            writes.iter().any(|it| {
                matches!(it.outcome, Outcome::Acknowledged(later) if later >= *seq)
                    && it.channel == write.channel
                    && it.span.precedes(write.span)
            })
        };
        let is_wrong = match &write.action {
            QuotaAction::Post(draft) => {
                write.outcome.is_full() && seqs.get(draft.id.as_bytes()).is_some_and(has_committed)
            }
            QuotaAction::Delete(_) => matches!(write.outcome, Outcome::Rejected(_)),
        };
        if is_wrong {
            return Err(format!(
                "the quota refused a write that adds nothing: {write:?}"
            ));
        }
    }
    Ok(())
}
