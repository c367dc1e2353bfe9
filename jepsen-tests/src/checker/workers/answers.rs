//! P44: an answer has the text of one attempt, with every append that was acknowledged.

use std::collections::BTreeMap;

use super::{Checker, Work};
use crate::checker::Property;
use crate::history::Nanos;
use crate::history::changes::Message;
use crate::history::workers::{Action, Entry, PIECE_MARKS, REPLACEMENT_PREFIX};

/// The text of one attempt.
#[derive(Default)]
pub(super) struct Text {
    /// All appends that may have applied. Only the last can be in doubt, because its worker stops there.
    pub possible: String,
    /// The length of the appends that were acknowledged before some time.
    pub acknowledged_bytes: usize,
}

pub(super) fn check(checker: &mut Checker<'_, '_>) {
    let mut found = Vec::new();
    let mut check_all = |source: &str, messages: &[Message], began: Nanos| {
        for message in messages {
            if let Err(what) = check_message(checker, message, began) {
                let at = if began == Nanos::MAX { 0 } else { began };
                found.push((Property::P44, at, format!("in {source}, {what}")));
            }
        }
    };
    for entry in &checker.history.workers {
        match entry {
            Entry::Read { invoked, messages } => check_all("a read", messages, *invoked),
            Entry::Final(it) => {
                let source = format!("the final read of node {}", it.node);
                check_all(&source, &it.messages, Nanos::MAX);
            }
            _ => {}
        }
    }
    for restore in &checker.history.restores {
        let source = format!("the restore of {}", restore.source);
        for channel in restore.result.iter().flat_map(|it| it.channels.values()) {
            check_all(&source, &channel.messages, 0);
        }
    }
    checker.add_all(found);
}

/// Checks a message that a client saw in a read that began at `began`. Only answers have anything to check.
pub(super) fn check_message(
    checker: &Checker<'_, '_>,
    message: &Message,
    began: Nanos,
) -> Result<(), String> {
    let Some((job, work)) = answered(message).and_then(|it| checker.jobs.get_key_value(it)) else {
        return Ok(());
    };
    let text = &message.message;
    check_text(work, text, began)
        .map_err(|what| format!("the answer of job {job} {what}: {text:?}"))
}

/// Returns the job that a message answers.
pub(super) fn answered(message: &Message) -> Option<&str> {
    message.agent.as_ref().and(message.reply_to.as_deref())
}

/// Returns whether no worker wrote any part of a text.
pub(super) fn is_notice(text: &str) -> bool {
    !text.is_empty() && !text.contains(PIECE_MARKS.0) && !text.contains(REPLACEMENT_PREFIX)
}

/// Returns the text of each attempt that has any, with the appends that were acknowledged before `before`.
pub(super) fn texts(work: &Work<'_>, before: Nanos) -> BTreeMap<u32, Text> {
    let mut texts = BTreeMap::<u32, Text>::new();
    for lease in &work.leases {
        // An append after the lease's end must not apply, whatever its response was.
        for step in lease.steps.iter().take_while(|it| !it.action.ends_lease()) {
            if let Action::Append { text: piece, .. } = &step.action
                && step.outcome.may_have_applied()
            {
                let text = texts.entry(lease.attempt).or_default();
                text.possible.push_str(piece);
                if step.outcome.is_ok() && step.returned < before {
                    text.acknowledged_bytes = text.possible.len();
                }
            }
        }
    }
    texts
}

fn check_text(work: &Work<'_>, text: &str, began: Nanos) -> Result<(), String> {
    let is_replacement = work.steps().any(|(_, step)| {
        matches!(&step.action, Action::Complete { message: Some(it) } if it == text)
            && step.outcome.may_have_applied()
    });
    // An attempt whose claim was lost may have emptied the answer. P43 checks the final text against the job's state.
    if text.is_empty() || is_notice(text) || is_replacement {
        return Ok(());
    }
    let texts = texts(work, began);
    let mut attempts = texts.iter();
    let Some((attempt, written)) = attempts.find(|(_, it)| it.possible.starts_with(text)) else {
        return Err("is not a prefix of one attempt's appends".to_owned());
    };
    if text.len() < written.acknowledged_bytes || !text.ends_with(PIECE_MARKS.1) {
        return Err(format!("lacks an append of attempt {attempt}"));
    }
    match attempts.find(|(_, it)| it.acknowledged_bytes > 0) {
        Some((later, _)) => Err(format!("lacks the appends of attempt {later}")),
        None => Ok(()),
    }
}
