//! Checks that searches and previews miss no acknowledged post and show no deleted text. At the end of a run and in a
//! restore, they and the counts of mentions equal what reads of the channels give.

use accord_raft::machine::Message;
use accord_raft::machine::channel::mentions::COUNTED_MAX;

use crate::features::history::Contents;
use crate::features::history::History;
use crate::features::history::Outcome;
use crate::features::history::Overview;
use crate::features::history::Span;
use crate::features::history::TeamAction;
use crate::features::history::is_deleted;
use crate::features::overviews::READ_SEQ;
use crate::features::overviews::WORD;
use crate::features::people::HOST;
use crate::features::people::VISITOR;

pub(super) fn check(history: &History) -> Result<(), String> {
    for (span, overview) in &history.overviews {
        check_writes(history, *span, overview).map_err(|what| format!("a client's {what}"))?;
    }
    for contents in history.contents() {
        check_writes(history, contents.span, &contents.team.overview)
            .and_then(|()| compare_with_reads(contents))
            .map_err(|what| format!("on {}, the {what}", contents.source))?;
    }
    Ok(())
}

fn check_writes(history: &History, span: Span, overview: &Overview) -> Result<(), String> {
    let writes = &history.team_writes;
    for write in writes.iter().filter(|it| it.span.precedes(span)) {
        let (Outcome::Acknowledged(seq), channel) = (&write.outcome, write.request.channel) else {
            continue;
        };
        let is_found = (overview.found.iter()).any(|it| (it.0, it.1.seq) == (channel, *seq));
        let last = overview.previews[channel]
            .last
            .as_ref()
            .map(|it| &it.message);
        let may_be_deleted = || {
            writes.iter().any(|it| {
                (it.request.channel, it.request.action) == (channel, TeamAction::Delete(*seq))
                    && it.outcome.may_have_written()
                    && !span.precedes(it.span)
            })
        };
        let fault = match write.request.action {
            TeamAction::Post if write.request.is_match && !is_found && !may_be_deleted() => {
                "search misses"
            }
            TeamAction::Post if last.is_none_or(|it| it.seq < *seq) => "preview is older than",
            TeamAction::Delete(_) if is_found => "search shows the text of",
            TeamAction::Delete(_)
                if last.is_some_and(|it| it.seq == *seq && !it.body.is_empty()) =>
            {
                "preview shows the text of"
            }
            TeamAction::Post | TeamAction::Delete(_) | TeamAction::Schedule => continue,
        };
        return Err(format!("{fault} {write:?}"));
    }
    Ok(())
}

fn compare_with_reads(contents: &Contents) -> Result<(), String> {
    let (team, mut matches) = (&contents.team, Vec::new());
    let summary = |it: &Message| (it.seq, it.id, it.body.clone(), is_deleted(it));
    let is_counted = |it: &&Message| !(contents.people.standing.blocks_host && it.username == HOST);
    for (channel, (messages, preview)) in team
        .messages
        .iter()
        .zip(&team.overview.previews)
        .enumerate()
    {
        let last = preview.last.as_ref().map(|it| summary(&it.message));
        if last != messages.values().next_back().map(summary) {
            return Err(format!(
                "preview of channel {channel} is not its last message: {last:?}"
            ));
        }
        let unread = messages.range(READ_SEQ + 1..).rev().map(|(_, it)| it);
        let mentioning = unread.filter(|it| {
            it.username != VISITOR && it.details.as_ref().is_some_and(|it| it.mentions.is_some())
        });
        let expected = mentioning.take(COUNTED_MAX).filter(is_counted).count();
        if preview.mentions != expected {
            return Err(format!(
                "preview of channel {channel} counts {} mentions of {expected}",
                preview.mentions
            ));
        }
        let own = messages.values().filter(|it| it.body.contains(WORD));
        matches.extend(own.map(|it| (channel, it.clone())));
    }
    let mut found = team.overview.found.clone();
    let is_ordered = found.is_sorted_by(|a, b| a.1.timestamp_ms >= b.1.timestamp_ms);
    found.sort_by_key(|(channel, it)| (*channel, it.seq));
    match is_ordered && found == matches {
        true => Ok(()),
        false => Err(format!(
            "search finds {:?}, but reads have {matches:?}",
            team.overview.found
        )),
    }
}
