//! P20, P21 and P22: a message is shown in a version that its writes allow.

use super::model::{Channel, Content, Versions, possible};
use crate::checker::Property;
use crate::history::Nanos;
use crate::history::changes::{Change, Message, Pos, Replies};

/// The circumstances under which a message was shown.
#[derive(Clone, Copy)]
pub struct Sight<'a> {
    pub reader: &'a str,
    /// The message must include every change up to here.
    pub floor: Pos,
    /// The node had confirmed this position, so it knew of the deletions up to here.
    pub head: Pos,
    pub at: Nanos,
}

pub type Checked = Result<(), (Property, String)>;

pub fn check(channel: &Channel<'_>, shown: &Message, sight: Sight<'_>) -> Checked {
    let seq = shown.seq;
    let content = Content::of(shown);
    let uncertain = || {
        channel
            .uncertain
            .iter()
            .find(|post| post.contents[0].value == content)
    };
    let Some(versions) = channel.messages.get(&seq).or_else(uncertain) else {
        return Err((
            Property::P20,
            format!("message {seq}, which nobody posted: {content:?}"),
        ));
    };
    if (versions.author, versions.thread) != (shown.username.as_str(), shown.thread) {
        return Err((
            Property::P20,
            format!("another message than was acknowledged as {seq}: {shown:?}"),
        ));
    }
    let sight = Sight {
        floor: sight.floor.max(shown.updated),
        ..sight
    };
    let is_blank = content
        == Content {
            deleted: true,
            ..Content::default()
        }
        && shown.reactions.is_empty();
    if (shown.deleted || versions.is_deleted_at(sight.floor.max(sight.head))) && !is_blank {
        return Err((
            Property::P21,
            format!("the deleted message {seq} as {shown:?}"),
        ));
    }
    check_content(versions, seq, &content, sight)?;
    if !shown.deleted {
        check_reactions(versions, shown, sight)?;
    }
    check_replies(channel, versions, shown, sight)
}

/// Checks the text that a frame carries.
pub fn check_change(channel: &Channel<'_>, change: &Change, sight: Sight<'_>) -> Checked {
    let seq = match change {
        Change::Message(message) => return check(channel, message, sight),
        Change::Edited { seq, .. }
        | Change::Appended {
            seq,
            interrupted: false,
            ..
        } => seq,
        _ => return Ok(()),
    };
    let Some(versions) = channel.messages.get(seq) else {
        return Err((
            Property::P20,
            format!("a change that nobody sent: {change:?}"),
        ));
    };
    if versions.is_deleted_at(sight.floor.max(sight.head)) {
        return Err((
            Property::P21,
            format!("text of the deleted message {seq}: {change:?}"),
        ));
    }
    let mut steps = possible(&versions.contents, sight.floor, sight.at).iter();
    match change {
        Change::Edited { message, data, .. } => {
            match steps.any(|step| (&step.value.text, &step.value.data) == (message, data)) {
                true => Ok(()),
                false => Err((
                    Property::P20,
                    format!("an edit that is outdated or was never sent: {change:?}"),
                )),
            }
        }
        // A replay omits the text that an edit has replaced, but still ends the stream.
        Change::Appended {
            text, end: true, ..
        } if text.is_empty() && steps.any(|step| step.value.edited) => Ok(()),
        Change::Appended { index, text, .. }
            if versions.appends.get(index) != Some(&text.as_str()) =>
        {
            Err((
                Property::P22,
                format!("an append that was never sent: {change:?}"),
            ))
        }
        _ => Ok(()),
    }
}

fn check_content(
    versions: &Versions<'_>,
    seq: u64,
    content: &Content,
    sight: Sight<'_>,
) -> Checked {
    let steps = possible(&versions.contents, sight.floor, sight.at);
    if steps.iter().any(|step| step.value == *content) {
        return Ok(());
    }
    let mut all = versions.contents.iter();
    let is_garbled = versions.is_stream() && all.all(|step| step.value.text != content.text);
    let property = if is_garbled {
        Property::P22
    } else {
        Property::P20
    };
    let expected = steps.first().map(|step| &step.value);
    Err((
        property,
        format!("message {seq} as {content:?}, instead of {expected:?} or a later version"),
    ))
}

fn check_reactions(versions: &Versions<'_>, shown: &Message, sight: Sight<'_>) -> Checked {
    let shown_keys = shown.reactions.iter().map(|reaction| reaction.key.as_str());
    for key in versions.reactions.keys().copied().chain(shown_keys) {
        let found = shown.reactions.iter().find(|reaction| reaction.key == key);
        let (count, me) = found.map_or((0, false), |found| (found.count, found.me));
        let (mut least, mut most, mut is_me_possible) = (0, 0, !me);
        for (user, steps) in versions.reactions.get(key).into_iter().flatten() {
            let steps = possible(steps, sight.floor, sight.at);
            let can_be = |on: bool| steps.iter().any(|step| step.value == on);
            least += u64::from(!can_be(false));
            most += u64::from(can_be(true));
            if *user == sight.reader {
                is_me_possible = can_be(me);
            }
        }
        if !(least..=most).contains(&count) || !is_me_possible {
            let what = format!(
                "reaction {key:?} of message {} with count {count} and me={me} to {}, when {least} to {most} users had it",
                shown.seq, sight.reader
            );
            return Err((Property::P20, what));
        }
    }
    Ok(())
}

fn check_replies(
    channel: &Channel<'_>,
    versions: &Versions<'_>,
    shown: &Message,
    sight: Sight<'_>,
) -> Checked {
    let Replies { count, last_seq } = shown.replies;
    let up_to = |seq: u64| {
        versions
            .replies
            .iter()
            .filter(|reply| **reply <= seq)
            .count() as u64
    };
    let uncertain = channel
        .uncertain
        .iter()
        .filter(|post| post.thread == Some(shown.seq));
    let least = up_to(last_seq.max(sight.floor.seq));
    let most = up_to(last_seq) + uncertain.count() as u64;
    if (least..=most).contains(&count) {
        return Ok(());
    }
    let what = format!(
        "message {} with {:?}, but its replies are {:?}",
        shown.seq, shown.replies, versions.replies
    );
    Err((Property::P20, what))
}
