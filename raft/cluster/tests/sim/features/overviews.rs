//! Clients that post, delete and schedule messages in the server of [`people`](super::people), and that search and preview
//! its channels as the visitor.

use std::sync::Arc;

use accord_raft::Consistency;
use accord_raft::Draft;
use accord_raft::DraftExtras;
use accord_raft::Node;
use accord_raft::Share;
use accord_raft::machine::channel::Delete;
use accord_raft::machine::channel::SearchKey;
use accord_raft::machine::channel::SearchQuery;
use accord_raft::machine::channel::mentions;
use accord_raft::names::MessageBody;
use accord_storage::sim::random;

use super::contents::read_channel;
use super::history::Outcome;
use super::history::Overview;
use super::history::TeamAction;
use super::history::TeamContents;
use super::history::TeamWrite;
use super::members::username;
use super::note;
use super::people::CHANNELS;
use super::people::HOST;
use super::people::VISITOR;
use super::people::find_channel;
use super::record;
use crate::clients;
use crate::clients::below;
use crate::world::Common;

/// The word that searches look for, as two thirds of the messages spell it.
pub(super) const WORD: &str = "Café";
/// The visitor's read mark in each channel.
pub(super) const READ_SEQ: u64 = 1;
/// A third author, whom the visitor never blocks.
const OTHER: &str = "other";
/// Small, so that most searches have several pages.
const PAGE: usize = 8;
/// Later than any clock of a run, so that only a cancellation ends a scheduled message.
pub(super) const AHEAD_MS: u64 = 30 * 24 * 3_600_000;
/// More than a run schedules.
pub(super) const SCHEDULED_MAX: usize = 1_000;

/// Posts, often deletes a recent message, and schedules one. Then it searches and previews.
pub(super) async fn write_and_look(common: &Common, node: &Node) -> Option<()> {
    let channel = below(CHANNELS.len());
    let author = [HOST, OTHER, VISITOR][below(3)];
    let posted = write(common, node, channel, author, TeamAction::Post).await;
    if let Outcome::Acknowledged(seq) = posted?
        && random().is_multiple_of(2)
    {
        let deletion = TeamAction::Delete((seq - random() % 2).max(1));
        write(common, node, channel, author, deletion).await?;
    }
    write(
        common,
        node,
        channel,
        [HOST, VISITOR][below(2)],
        TeamAction::Schedule,
    )
    .await?;
    let span = common.features.history.borrow_mut().begin();
    let overview = look(node).await?;
    note(common, format_args!("{overview:?}"));
    let history = &mut common.features.history.borrow_mut();
    let span = history.end(span);
    history.overviews.push((span, overview));
    Some(())
}

/// The overview comes first, because the other reads wake the channels.
pub(super) async fn read(node: &Node) -> Option<TeamContents> {
    let overview = look(node).await?;
    let (mut messages, mut scheduled) = (Vec::new(), Vec::new());
    for channel in 0..CHANNELS.len() {
        let channel = find_channel(node, channel).await?;
        messages.push(read_channel(node, &channel).await?.messages);
        let page = node.scheduled(&channel, Consistency::Linearizable, None, SCHEDULED_MAX);
        scheduled.extend(page.await.ok()?.0.into_iter().map(|it| it.id));
    }
    Some(TeamContents {
        overview,
        messages,
        scheduled,
    })
}

async fn look(node: &Node) -> Option<Overview> {
    let all = [find_channel(node, 0).await?, find_channel(node, 1).await?];
    let channels = all.each_ref().map(|it| &**it);
    let (mut found, mut next) = (Vec::new(), Some(SearchKey::END));
    while let Some(before) = next {
        let query = SearchQuery {
            words: Some("cafe".to_owned()),
            author: None,
            before,
            limit: PAGE,
            reader: None,
        };
        let mut memory = node.read_memory(Share::default(), None);
        let page = node.search(&mut memory, &channels, &query, Consistency::Linearizable);
        let page = page.await.ok()?;
        next = page.next;
        let index = |key: SearchKey| usize::from(key.channel != channels[0].id);
        found.extend(
            page.messages
                .into_iter()
                .rev()
                .map(|(key, it)| (index(key), it)),
        );
    }
    let marked = channels.map(|it| (it, READ_SEQ));
    let previews = node.previews(VISITOR, &marked, Consistency::Linearizable);
    let mut previews = previews.await.ok()?;
    let previews = channels.iter().map(|it| previews.remove(&it.group));
    Some(Overview {
        found,
        previews: previews.collect::<Option<_>>()?,
    })
}

async fn write(
    common: &Common,
    node: &Node,
    channel: usize,
    author: &'static str,
    action: TeamAction,
) -> Option<Outcome<u64, ()>> {
    let (target, draft) = (find_channel(node, channel).await?, draft(author, action));
    let request = TeamWrite {
        channel,
        author,
        action,
        id: draft.id,
        is_match: draft.body.as_str().contains(WORD),
    };
    let sending = async {
        match action {
            TeamAction::Post => Outcome::of(node.post(&target, draft).await).map(|it| it.seq),
            TeamAction::Delete(seq) => {
                Outcome::of(node.change(&target, &Delete { seq, author: None }).await).map(|_| seq)
            }
            TeamAction::Schedule => {
                // A node admits a returning user only once it has applied the removal.
                if author == VISITOR
                    && node
                        .catch_up_directory(Consistency::Linearizable)
                        .await
                        .is_err()
                {
                    return Outcome::Refused;
                }
                let scheduled = node.schedule(&target, draft, node.now_ms() + AHEAD_MS, false);
                Outcome::of(scheduled.await).map(|_| 0)
            }
        }
    };
    Some(record(common, |it| &mut it.team_writes, request, sending).await)
}

fn draft(author: &str, action: TeamAction) -> Draft {
    let text = format!("{} {}", [WORD, WORD, "Tea"][below(3)], random());
    let extras = DraftExtras {
        mentions: Some(mentions::join([VISITOR, HOST])),
        ..DraftExtras::default()
    };
    let has_mentions = action == TeamAction::Post && !random().is_multiple_of(4);
    Draft {
        username: username(author),
        body: MessageBody::parse(text.as_str(), text.len()).expect("it is short"),
        extras: has_mentions.then(|| Arc::new(extras)),
        ..clients::draft(None)
    }
}
