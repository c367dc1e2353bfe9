//! A client that pipelines the appends of a stream through sockets, as [`SocketAppend`] commands.
//!
//! The writer reconnects after each round, and resends some acknowledged appends. Before it ends the stream, another
//! socket tries to continue it with a different text, as a writer does that has generated its answer again.

use std::ops::Range;
use std::sync::Arc;

use accord_raft::Consistency;
use accord_raft::Draft;
use accord_raft::DraftExtras;
use accord_raft::Node;
use accord_raft::machine::channel::Append;
use accord_raft::machine::channel::AppendFields;
use accord_raft::machine::channel::ChangeRejection;
use accord_raft::machine::channel::NewPart;
use accord_raft::machine::channel::SocketAppend;
use accord_raft::names::MessageBody;
use accord_storage::sim::random;
use futures_util::future::join_all;

use super::channels;
use super::history::AppendRequest;
use super::history::Outcome;
use super::history::Stream;
use super::members::username;
use super::note;
use crate::clients;
use crate::world::Common;

/// Ends the text of each append.
pub(super) const SEPARATOR: char = ',';
const AUTHOR: &str = "writer";
/// The number of appends before the last one.
const APPENDS: usize = 6;
/// The new and the repeated appends of one round.
const ROUND_APPENDS: usize = 4;
const REPEATED_APPENDS: usize = 2;
/// The number of rounds after which the writer abandons the stream.
const ROUNDS_MAX: usize = 4;

struct Writer<'a> {
    common: &'a Common,
    node: &'a Node,
    channel: usize,
    seq: u64,
    /// The index of the stream in the history.
    stream: usize,
}

pub(super) async fn write(common: &Common, node: &Node, channel: usize) {
    let Some(writer) = Writer::open(common, node, channel).await else {
        return;
    };
    let mut next = 0_usize;
    for _ in 0..ROUNDS_MAX {
        let indexes = next.saturating_sub(REPEATED_APPENDS)..APPENDS.min(next + ROUND_APPENDS);
        next = next.max(writer.send_round("first", indexes).await);
        if next == APPENDS {
            let overlapping = APPENDS - REPEATED_APPENDS..APPENDS + 1;
            writer.send_round("other", overlapping).await;
            writer.send_round("first", APPENDS..APPENDS + 1).await;
            break;
        }
    }
    writer.read().await;
}

/// Returns the id and the JSON of an append's part, if it has one. The part "a" is replaced twice.
pub(super) fn part_of(index: usize, text: &str) -> Option<(&'static str, String)> {
    let id = match index {
        1 | 3 | 5 => "a",
        2 => "b",
        _ => return None,
    };
    Some((id, format!(r#"{{"id":"{id}","type":"{text}"}}"#)))
}

impl<'a> Writer<'a> {
    async fn open(common: &'a Common, node: &'a Node, channel: usize) -> Option<Self> {
        let draft = Draft {
            username: username(AUTHOR),
            body: MessageBody::parse_optional("", 0).expect("it is empty"),
            extras: Some(Arc::new(DraftExtras {
                is_streaming: true,
                ..DraftExtras::default()
            })),
            ..clients::draft(None)
        };
        let target = channels::get(common, channel);
        let seq = clients::send(common, node, &target, draft).await.ok()?;
        let streams = &mut common.features.history.borrow_mut().streams;
        streams.push(Stream {
            channel,
            seq,
            appends: Vec::new(),
            reads: Vec::new(),
        });
        Some(Writer {
            common,
            node,
            channel,
            seq,
            stream: streams.len() - 1,
        })
    }

    /// Pipelines appends through a new socket. Returns the index after the last acknowledged one, or 0.
    async fn send_round(&self, word: &str, indexes: Range<usize>) -> usize {
        let (socket, first) = (random(), indexes.start);
        let send = |index| self.append(socket, index > first, index, word);
        let results = join_all(indexes.clone().map(send)).await;
        let acknowledged = indexes.zip(results).filter(|(_, is_ok)| *is_ok);
        acknowledged.map(|(index, _)| index + 1).max().unwrap_or(0)
    }

    /// Sends and records an append. Returns whether it was acknowledged.
    async fn append(&self, socket: u64, is_pipelined: bool, index: usize, word: &str) -> bool {
        let text = format!("{word}{index}{SEPARATOR}");
        let (place, span) = {
            let history = &mut self.common.features.history.borrow_mut();
            let span = history.begin();
            let appends = &mut history.streams[self.stream].appends;
            appends.push(AppendRequest {
                socket,
                index,
                text: text.clone(),
                span,
                outcome: Outcome::Unknown,
            });
            (appends.len() - 1, span)
        };
        let part = part_of(index, &text);
        let part = part.as_ref().map(|(id, json)| NewPart { id, json });
        let append = SocketAppend {
            append: Append {
                seq: self.seq,
                author: AUTHOR,
                index: index as u64,
                text: &text,
                fields: AppendFields { part },
                is_end: index == APPENDS,
            },
            socket,
            is_pipelined,
        };
        let target = channels::get(self.common, self.channel);
        let result = self.node.change(&target, &append).await;
        let outcome = match Outcome::of(result.map(drop)) {
            // This may be the result of a repeat, whose first attempt was applied before the message was removed.
            Outcome::Rejected(ChangeRejection::Deleted | ChangeRejection::Trimmed { .. }) => {
                Outcome::Unknown
            }
            outcome => outcome,
        };
        note(
            self.common,
            format_args!("append {} {} {text} {outcome:?}", self.channel, self.seq),
        );
        let history = &mut self.common.features.history.borrow_mut();
        let span = history.end_write(span, &outcome);
        let request = &mut history.streams[self.stream].appends[place];
        (request.span, request.outcome) = (span, outcome);
        request.outcome.is_acknowledged()
    }

    /// Reads the text now, because retention may remove the message before the end of the run.
    async fn read(&self) -> Option<()> {
        let span = self.common.features.history.borrow_mut().begin();
        let range = accord_raft::Range::Before {
            seq: self.seq + 1,
            limit: 1,
        };
        let target = channels::get(self.common, self.channel);
        let found = self
            .node
            .messages(&target, range, Consistency::Linearizable);
        let message = found.await.ok()?.messages.pop();
        let message = message.filter(|message| !message.is_deleted())?;
        let history = &mut self.common.features.history.borrow_mut();
        let read = (history.end(span), message);
        history.streams[self.stream].reads.push(read);
        Some(())
    }
}
