//! P25 for the append-only channels and for the lists of servers and channels.

use super::Cut;
use crate::checker::facts::{Channel, Facts};
use crate::history::backups::{ChannelContents, Contents};
use crate::history::changes::Message;
use crate::history::{Action, History, Outcome, Seen, Value};

pub fn check(facts: &Facts<'_>, contents: &Contents, cut: Cut<'_>, add: &mut impl FnMut(&str)) {
    check_creations(facts.history, contents, cut.of_directory(), add);
    for (channel, _, log) in facts.with_log() {
        let path = facts.history.channels.get(channel.ix.0 as usize);
        let id = path.and_then(|path| path.rsplit('/').next());
        let checked = match id.and_then(|id| contents.channels.get_key_value(id)) {
            Some((id, restored)) => check_channel(channel, log, restored, cut.of_channel(id, None)),
            None => Err("is missing".to_owned()),
        };
        if let Err(what) = checked {
            add(&format!("channel {} {what}", channel.ix.0));
        }
    }
    for (id, restored) in &contents.channels {
        let mut messages = restored.messages.iter();
        if let Some(late) = messages.find(|it| it.timestamp > cut.timestamp_max) {
            let (seq, timestamp) = (late.seq, late.timestamp);
            add(&format!(
                "message {seq} of {id} has the later timestamp {timestamp}"
            ));
        }
    }
}

fn check_channel(
    channel: &Channel<'_>,
    log: &[Seen],
    restored: &ChannelContents,
    cut: Cut<'_>,
) -> Result<(), String> {
    for (place, shown) in restored.messages.iter().enumerate() {
        let original = log.get(place);
        if original.map(unchanged).as_ref() != Some(shown) {
            return Err(format!("has {shown:?} where F has {original:?}"));
        }
        if let Some(Some(sent)) = channel.sent.get(place)
            && sent.at > cut.until
        {
            return Err(format!("has message {}, which was sent later", shown.seq));
        }
    }
    let head = restored.messages.len() as u64;
    if restored.pos.seq != head {
        return Err(format!("has {head} messages at position {}", restored.pos));
    }
    match channel.seen.before(cut.from) {
        Some(seen) if seen.point > head => Err(format!(
            "ends at {head}, but a client had seen message {} before",
            seen.point
        )),
        _ => Ok(()),
    }
}

fn unchanged(seen: &Seen) -> Message {
    Message {
        seq: seen.seq,
        id: seen.id.clone(),
        timestamp: seen.timestamp,
        username: seen.user.clone(),
        message: seen.body.clone(),
        agent: seen.reply.as_ref().map(|it| it.agent.clone()),
        reply_to: seen.reply.as_ref().and_then(|it| it.to.clone()),
        ..Message::default()
    }
}

/// Checks the servers and channels that are never renamed or deleted.
fn check_creations(
    history: &History,
    contents: &Contents,
    cut: Cut<'_>,
    add: &mut impl FnMut(&str),
) {
    for operation in &history.operations {
        let (
            Action::CreateServer { name } | Action::CreateChannel { name, .. },
            Outcome::Ok {
                value: Value::Created(id),
            },
        ) = (&operation.action, &operation.outcome)
        else {
            continue;
        };
        match contents.objects.get(id) {
            None if operation.returned.is_some_and(|at| at < cut.from) => {
                add(&format!("{name:?} is missing, but was created before"));
            }
            Some(_) if operation.invoked > cut.until => {
                add(&format!("{name:?} exists, but was created later"));
            }
            Some(object) if object["name"] != *name => {
                add(&format!("{name:?} is listed as {object}"));
            }
            _ => {}
        }
    }
}
