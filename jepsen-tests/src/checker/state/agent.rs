//! P39: a serial agent answers the commands once each and in log order, and each call sees the previous one's state.
//!
//! The model applies the transaction in each reply, so P32, P35 and P37 check that it committed with that reply.

use super::Findings;
use super::records::Records;
use crate::checker::Property::P39;
use crate::history::state::{Body, REPLY_COUNT};

pub(super) fn check(records: &Records<'_>, findings: &mut Findings<'_>) {
    let log = records.log();
    let mut commands = log.iter().filter(|seen| seen.command().is_some());
    let replies = log.iter().filter_map(|it| Some((it, it.reply.as_ref()?)));
    let mut add = |what: String| findings.add(P39, (0, 0), &what);
    for (number, (seen, reply)) in (1_u64..).zip(replies) {
        let (seq, text) = (seen.seq, &seen.body);
        let command = commands.next().filter(|command| command.seq < seq);
        if command.is_none_or(|command| reply.to.as_ref() != Some(&command.id)) {
            add(format!(
                "message {seq} does not answer command number {number}"
            ));
        }
        let body: Body = serde_json::from_str(text).unwrap_or_default();
        if body
            .set
            .get(REPLY_COUNT)
            .is_none_or(|count| *count != number)
        {
            add(format!(
                "message {seq} is reply number {number}, but is {text}"
            ));
        }
    }
    for command in commands {
        add(format!(
            "the command in message {} has no reply",
            command.seq
        ));
    }
}
