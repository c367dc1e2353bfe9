//! P25 for the channels whose messages change.
//!
//! A restored channel must pass as a linearizable read that ran while its backup did. It then has every change that a
//! client saw before, every change up to its own position, and none that was requested later.

use std::collections::BTreeMap;

use super::model::Channel;
use super::{by_channel, names, reads};
use crate::checker::backups::Cut;
use crate::history::backups::{ChannelContents, Contents};
use crate::history::changes::{Change, Event, NameRead, Pos, Query, Read};
use crate::history::{FaultRecord, History};

/// The original history of one channel.
pub struct Restorable<'h> {
    number: u32,
    channel: Channel<'h>,
    faults: &'h [FaultRecord],
    trims: Vec<(Pos, u64)>,
    /// The id and timestamp of each message that a client has seen, by `seq`.
    identities: BTreeMap<u64, (&'h str, u64)>,
}

impl<'h> Restorable<'h> {
    pub fn all(history: &'h History) -> Vec<Self> {
        let of_channel = |(number, channel): (u32, Channel<'h>)| {
            let framed = channel.frames().filter_map(|frame| match &frame.change {
                Change::Message(message) => Some(&**message),
                _ => None,
            });
            let seen = channel.reads().flat_map(|it| &it.messages).chain(framed);
            let identities = seen.map(|it| (it.seq, (it.id.as_str(), it.timestamp)));
            Self {
                number,
                faults: &history.faults,
                // P23 reports the wrong ones.
                trims: reads::trims(&channel, &history.faults, &mut |_, _| {}),
                identities: identities.collect(),
                channel,
            }
        };
        by_channel(history).map(of_channel).collect()
    }

    pub fn check(&self, contents: &Contents, cut: Cut<'_>, add: &mut impl FnMut(&str)) {
        let add = &mut |what: &str| add(&format!("changes channel {} {what}", self.number));
        let channel = &self.channel;
        let is_doomed = channel.doomed_at.is_some_and(|at| at <= cut.until);
        let directory = cut.of_directory();
        match contents.channels.get(channel.id) {
            Some(_) if channel.deleted_at.is_some_and(|at| at < directory.from) => {
                add("exists, but was deleted before");
            }
            Some(restored) => {
                self.check_messages(restored, cut.of_channel(channel.id, channel.doomed_at), add);
            }
            None if is_doomed || channel.seen_before(directory.from) == Pos::default() => {}
            None => add("is missing"),
        }
        self.check_names(contents, directory, add);
    }

    fn check_messages(&self, restored: &ChannelContents, cut: Cut<'_>, add: &mut impl FnMut(&str)) {
        let pos = restored.pos;
        let read = Read {
            node: 0,
            user: restored.reader.clone(),
            invoked: cut.from,
            returned: cut.until,
            query: Query::Final,
            era: None,
            pos: Some(pos),
            messages: restored.messages.clone(),
        };
        reads::check_read(&self.channel, &self.trims, &read, &mut |_, what| {
            add(&format!("shows {what}"));
        });
        if let Some(oldest) = reads::oldest(&read)
            && let Err(what) = reads::check_trim(&self.channel, self.faults, pos, oldest, cut.until)
        {
            add(&format!("lacks messages: {what}"));
        }
        for shown in &restored.messages {
            let identity = (shown.id.as_str(), shown.timestamp);
            if let Some(seen) = self
                .identities
                .get(&shown.seq)
                .filter(|it| **it != identity)
            {
                add(&format!(
                    "shows {shown:?}, whose id and timestamp were {seen:?}"
                ));
            } else if shown.updated > pos || shown.replies.last_seq > pos.seq {
                add(&format!("ends at {pos}, and shows the later {shown:?}"));
            }
        }
    }

    fn check_names(&self, contents: &Contents, cut: Cut<'_>, add: &mut impl FnMut(&str)) {
        let renames = self.channel.events.iter().filter_map(|event| match event {
            Event::Rename(rename) => Some(rename),
            _ => None,
        });
        let renames: Vec<_> = renames.collect();
        for (id, object) in &contents.objects {
            let read = NameRead {
                node: 0,
                id: id.clone(),
                name: object["name"].as_str().unwrap_or_default().to_owned(),
                invoked: cut.from,
                returned: cut.until,
            };
            if let Err(what) = names::check_read(&renames, &read) {
                add(&format!("shows {what}"));
            }
        }
    }
}
