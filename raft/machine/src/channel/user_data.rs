//! Finds one user's data in a channel, for an export or a deletion (docs/adr/0057).

use std::ops::ControlFlow;

use accord_types::Order;
use bincode::{Decode, Encode};

use super::agenda::{self, JOBS_MAX};
use super::history::{History, PageLimit};
use super::message::Message;
use super::message_row::reactions_of;
use super::ops::{Cancel, Delete, RemoveReaction, Unschedule};
use crate::{EncodedCommand, MachineError, ScanPlace, ToCommand as _};

/// The number of scheduled messages that are in memory at a time.
const PAGE_SCHEDULED: usize = 16;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum UserItem {
    /// The id of an unfinished job that the user has started.
    Job([u8; 16]),
    Scheduled(UserScheduled),
    /// A message that is not deleted, in its current form.
    Message(Message),
    Reaction {
        seq: u64,
        key: String,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct UserScheduled {
    pub id: [u8; 16],
    pub due_ms: u64,
    pub body: String,
    pub reply_to: Option<[u8; 16]>,
    pub data: Option<String>,
    pub thread: Option<u64>,
}

impl UserItem {
    /// Returns the ordinary command that removes the item. Repeating it changes nothing.
    #[must_use]
    pub fn removal(&self, user: &str) -> EncodedCommand {
        match self {
            UserItem::Job(job) => Cancel { job: *job }.to_command(),
            UserItem::Scheduled(scheduled) => Unschedule { id: scheduled.id }.to_command(),
            UserItem::Message(message) => Delete {
                seq: message.seq,
                author: None,
            }
            .to_command(),
            UserItem::Reaction { seq, key } => RemoveReaction {
                seq: *seq,
                username: user,
                reaction: key,
            }
            .to_command(),
        }
    }

    #[must_use]
    pub fn text_bytes(&self) -> usize {
        match self {
            UserItem::Job(_) => 0,
            UserItem::Scheduled(it) => it.body.len() + it.data.as_ref().map_or(0, String::len),
            UserItem::Message(message) => message.text_bytes(),
            UserItem::Reaction { key, .. } => key.len(),
        }
    }
}

/// A bounded scan of one or more channels.
#[derive(Debug)]
pub struct UserScan<'a> {
    user: &'a str,
    /// The room for further items. The jobs of a channel, and the items of one message, can exceed it.
    room: PageLimit,
    /// The messages that the scan may still read.
    work: PageLimit,
    found: Vec<UserItem>,
}

impl<'a> UserScan<'a> {
    #[must_use]
    pub fn new(user: &'a str, room: PageLimit, work: PageLimit) -> UserScan<'a> {
        UserScan {
            user,
            room,
            work,
            found: Vec::new(),
        }
    }

    #[must_use]
    pub fn is_spent(&self) -> bool {
        self.room.is_spent() || self.work.is_spent()
    }

    /// Returns the items from `from` on, and the place at which to continue unless the channel ends. It always advances.
    ///
    /// # Errors
    /// If the rows or the log cannot be read.
    pub fn channel(
        &mut self,
        history: &History<'_>,
        from: ScanPlace,
    ) -> Result<(Vec<UserItem>, Option<ScanPlace>), MachineError> {
        let mut next = Some(from);
        if from == ScanPlace::Start {
            self.jobs(history)?;
        }
        while let Some(place) = next {
            next = match place {
                ScanPlace::Start => Some(self.scheduled(history, None)?),
                ScanPlace::AfterScheduled(due_ms, id) => {
                    Some(self.scheduled(history, Some((due_ms, id)))?)
                }
                ScanPlace::Message(seq) => self.messages(history, seq)?,
            };
            if self.is_spent() {
                break;
            }
        }
        Ok((std::mem::take(&mut self.found), next))
    }

    fn jobs(&mut self, history: &History<'_>) -> Result<(), MachineError> {
        if history.head.jobs > 0 {
            // The newest go first, because cancelling an older job would start the next one.
            for (_, row) in agenda::jobs(history.view, 0, JOBS_MAX)?.iter().rev() {
                if row.is_live() && row.username == self.user {
                    self.add(UserItem::Job(row.id));
                }
            }
        }
        Ok(())
    }

    /// Reads one page of scheduled messages.
    fn scheduled(
        &mut self,
        history: &History<'_>,
        after: Option<(u64, [u8; 16])>,
    ) -> Result<ScanPlace, MachineError> {
        let mut next = ScanPlace::Message(1);
        if history.head.scheduled == 0 {
            return Ok(next);
        }
        for (id, row) in agenda::scheduled_after(history.view, after, PAGE_SCHEDULED)? {
            next = ScanPlace::AfterScheduled(row.due_ms, id);
            let _ = self.work.take(row.body.len());
            if row.username == self.user {
                self.add(UserItem::Scheduled(UserScheduled {
                    id,
                    due_ms: row.due_ms,
                    body: row.body,
                    reply_to: row.reply_to,
                    data: row.data,
                    thread: row.thread,
                }));
            }
            if self.is_spent() {
                break;
            }
        }
        Ok(next)
    }

    fn messages(
        &mut self,
        history: &History<'_>,
        from: u64,
    ) -> Result<Option<ScanPlace>, MachineError> {
        let (mut last, mut result) = (history.head.seq, Ok(()));
        history.visit(from, Order::Ascending, self.work.items, |message| {
            (last, result) = (message.seq, self.examine(history, &message));
            match result.is_err() || self.is_spent() {
                true => ControlFlow::Break(()),
                false => ControlFlow::Continue(()),
            }
        })?;
        result.map(|()| (last < history.head.seq).then(|| ScanPlace::Message(last + 1)))
    }

    fn examine(&mut self, history: &History<'_>, message: &Message) -> Result<(), MachineError> {
        let _ = self.work.take(message.text_bytes());
        if !message.reactions().is_empty() {
            let seq = message.seq;
            for key in reactions_of(history.view, seq, self.user)? {
                self.add(UserItem::Reaction { seq, key });
            }
        }
        // A user can have the name of an agent, but is not the author of its replies.
        if message.username == self.user && message.agent.is_none() && !message.is_deleted() {
            self.add(UserItem::Message(message.detached()));
        }
        Ok(())
    }

    fn add(&mut self, item: UserItem) {
        let _ = self.room.take(item.text_bytes());
        self.found.push(item);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::channel::{AgentCall, Claim, Command, Post, PostCall, React, Reply, Schedule, Trim};
    use crate::directory::tasks::Fence;
    use crate::testing::Replicas;
    use crate::{Batch, Kind, PartBuilder, SessionId};

    const ALL: PageLimit = PageLimit {
        items: usize::MAX,
        bytes: usize::MAX,
    };

    fn apply(replicas: &mut Replicas, sequence: u128, commands: &[EncodedCommand]) {
        let mut part = PartBuilder::new(SessionId { node: 1, sequence }, 1);
        for command in commands {
            part.push(command).unwrap();
        }
        replicas.apply(&Batch::concat(10, &[part.finish().unwrap()]).unwrap());
    }

    /// Builds a channel in which ada and bea do the same, and an agent named ada answers bea.
    fn channel() -> Replicas {
        let post = |id: u8, username| Post {
            id: [id; 16],
            username,
            body: "text",
            key: None,
            expected_head: None,
            reply_to: None,
        };
        let call = AgentCall {
            agent: "ada",
            attempts_max: 1,
            is_external: false,
            fence: Fence::NONE,
        };
        let mut commands = vec![Command::Post(post(0, "ada"))];
        for (first, username) in [(100, "ada"), (200, "bea")] {
            let [plain, asked] = [first, first + 1].map(|id| post(id, username));
            commands.push(Command::Post(plain));
            commands.push(Command::AgentCall(PostCall { post: asked, call }));
            commands.extend((2..20).map(|number| {
                Command::Schedule(Schedule {
                    post: post(first + number, username),
                    due_ms: 1_000 + u64::from(number),
                    call: None,
                    fence: Fence::NONE,
                })
            }));
        }
        for (seq, username) in [(2, "ada"), (4, "ada"), (4, "bea")] {
            commands.push(Command::React(React {
                seq,
                username,
                reaction: "up",
                is_on: true,
                key: None,
            }));
        }
        let (job, attempt) = ([201; 16], 1);
        commands.extend([
            Command::Claim(Claim {
                job,
                attempt,
                term: 1,
                node: 1,
            }),
            Command::Reply(Reply {
                job,
                attempt,
                id: [1; 16],
                agent: "ada",
                body: "answer",
            }),
            Command::Trim(Trim { through: 1 }),
        ]);
        let mut replicas = Replicas::new(Kind::Channel);
        let commands: Vec<_> = commands.iter().map(EncodedCommand::new).collect();
        apply(&mut replicas, 1, &commands);
        replicas
    }

    fn scan(replicas: &Replicas, user: &str, room: PageLimit, work: PageLimit) -> Vec<UserItem> {
        let history = History::new(replicas.rows()).unwrap();
        let (mut all, mut next) = (Vec::new(), Some(ScanPlace::Start));
        while let Some(from) = next {
            let page = UserScan::new(user, room, work).channel(&history, from);
            let (items, rest) = page.unwrap();
            all.extend(items);
            next = rest;
        }
        all
    }

    #[test]
    fn pages_of_any_size_have_each_item_once() {
        let replicas = channel();
        let whole = scan(&replicas, "ada", ALL, ALL);
        let describe = |item: &UserItem| match item {
            UserItem::Job(_) => "job ".to_owned(),
            UserItem::Scheduled(_) => "s".to_owned(),
            UserItem::Message(message) => format!(" m{}", message.seq),
            UserItem::Reaction { seq, .. } => format!(" r{seq}"),
        };
        let described: String = whole.iter().map(describe).collect();
        assert_eq!(described, format!("job {} r2 m2 m3 r4", "s".repeat(18)));
        for items in 1..45 {
            let limit = PageLimit { items, ..ALL };
            assert_eq!(scan(&replicas, "ada", limit, ALL), whole);
            assert_eq!(scan(&replicas, "ada", ALL, limit), whole);
        }
    }

    #[test]
    fn the_removals_leave_only_the_data_of_others() {
        let mut replicas = channel();
        let count = |replicas: &Replicas, user| scan(replicas, user, ALL, ALL).len();
        let others = count(&replicas, "bea");
        let items = scan(&replicas, "ada", ALL, ALL);
        let removals: Vec<_> = items.iter().map(|it| it.removal("ada")).collect();
        apply(&mut replicas, 2, &removals);
        assert_eq!(["ada", "bea"].map(|it| count(&replicas, it)), [0, others]);
        let answer = History::new(replicas.rows()).unwrap().message(6).unwrap();
        assert_eq!(answer.unwrap().body, "answer");
    }
}
