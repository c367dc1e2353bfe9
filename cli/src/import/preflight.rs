//! Runs the checks that only the cluster can make, with requests that it rejects without writing anything.

use std::collections::BTreeSet;
use std::collections::HashSet;

use uuid::Uuid;

use super::changes;
use super::plan::Plan;
use super::record::Form;
use super::record::Record;
use super::time;
use crate::channel::Channel;
use crate::error::Error;
use crate::message::Post;

/// No channel reaches this seq.
const UNUSED_SEQ: u64 = u64::MAX;

/// Checks the size limit, the range of timestamps, the rights, and that no ban refuses an author. It sends no request
/// for the users in `absent`, whom the channel does not admit yet.
pub async fn check(
    channel: &Channel<'_>,
    plan: &Plan<'_>,
    absent: &BTreeSet<String>,
) -> Result<(), Error> {
    let pending = plan.pending.iter().map(|index| &plan.records[*index]);
    let Some(first) = pending.clone().next() else {
        return Ok(());
    };
    if pending.clone().any(Record::needs_changes) {
        channel.require_changes().await?;
    }
    if first.timestamp.is_some() {
        time::check_start(first, channel.head().await?.newest_ms)?;
    }
    let probe = |record: &Record, post: Post<'_>| {
        let request = channel.post_request(&Uuid::now_v7().to_string(), &post);
        let request = request.header("if-match", format!("\"{UNUSED_SEQ}\""));
        (record.mark(request), record.location.to_string())
    };
    let admitted = pending
        .clone()
        .filter(|record| !absent.contains(&record.username));
    let longest = admitted.clone().max_by_key(|record| record.size());
    let whole = longest
        .into_iter()
        .chain(admitted.clone().find(|record| record.needs_changes()))
        .map(|record| probe(record, record.post()));
    let mut seen = HashSet::new();
    let users = pending.flat_map(|record| record.users().map(move |user| (record, user)));
    let authors = users
        .filter(|(_, user)| !absent.contains(*user) && seen.insert(*user))
        .map(|(record, user)| {
            let post = Post {
                username: Some(user),
                message: "-",
                data: None,
                ..record.post()
            };
            probe(record, post)
        });
    changes::send_all(channel.nodes, whole.chain(authors), Some(412)).await?;
    let part = admitted.clone().find_map(|record| {
        let append = changes::Append {
            part: Some(&*record.parts.first()?.json),
            ..changes::Append::default()
        };
        let request = changes::stream_request(channel, record, UNUSED_SEQ, "append");
        let context = format!("{}: parts need feature level 12", record.location);
        Some((request.json(&append), context))
    });
    let deleted = admitted
        .filter(|record| record.form == Form::Deleted)
        .take(1);
    let deletion = deleted.map(|record| {
        let context = format!("{}: the message must be deleted again", record.location);
        (
            changes::delete_request(channel, record, UNUSED_SEQ),
            context,
        )
    });
    changes::send_all(channel.nodes, deletion.chain(part), Some(404)).await
}
