//! Writes the content of a message that a post cannot hold: streamed text, parts, reactions and its deletion.
//!
//! Every request here can be repeated, so a resumed import simply sends those that may be missing.

use reqwest::Method;
use serde::Serialize;
use serde::de::IgnoredAny;
use serde_json::json;
use serde_json::value::RawValue;

use super::record::Form;
use super::record::Record;
use super::record::as_history;
use crate::channel::Channel;
use crate::channel::author_query;
use crate::channel::encoded;
use crate::error::Error;
use crate::http::CONNECTIONS_MAX;
use crate::http::Request;
use crate::nodes::Nodes;
use crate::progress::Progress;

/// The size of an append. Every run must split a text at the same places.
const APPEND_BYTES: usize = 4 << 10;

#[derive(Default, Serialize)]
pub struct Append<'a> {
    pub index: usize,
    /// An append with a part has no text, so that an older node refuses it instead of dropping the part.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub text: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub part: Option<&'a RawValue>,
    pub end: bool,
}

/// Appends the text and the parts to the open stream `seq`, and ends it.
pub async fn append_text(channel: &Channel<'_>, record: &Record, seq: u64) -> Result<(), Error> {
    let send = async |request: Request| match channel.nodes.fetch::<IgnoredAny>(&request).await {
        Err(error) if !error.is_trimmed() => Err(error.context(record.location.to_string())),
        Ok(_) | Err(_) => Ok(()),
    };
    let (mut parts, mut sent) = (record.parts.iter().peekable(), 0);
    for index in 0_usize.. {
        let mut append = Append {
            index,
            ..Append::default()
        };
        let mut is_last = false;
        if let Some(part) = parts.next_if(|it| it.after_bytes == sent) {
            append.part = Some(&*part.json);
        } else {
            let until = parts
                .peek()
                .map_or(record.message.len(), |it| it.after_bytes);
            let rest = &record.message[sent..until];
            let bytes = (0..=APPEND_BYTES).rfind(|end| rest.is_char_boundary(*end));
            let text = &rest[..bytes.unwrap_or(0)];
            sent += text.len();
            is_last = sent == until && parts.peek().is_none();
            (append.text, append.end) = (Some(text), is_last && record.form == Form::Streamed);
        }
        send(stream_request(channel, record, seq, "append").json(&append)).await?;
        if is_last {
            break;
        }
    }
    match record.form {
        Form::Interrupted => {
            send(stream_request(channel, record, seq, "stop").json(&json!({}))).await
        }
        _ => Ok(()),
    }
}

pub fn stream_request(channel: &Channel<'_>, record: &Record, seq: u64, action: &str) -> Request {
    let (path, author) = (
        channel.message_path(seq),
        author_query(Some(&record.username)),
    );
    record.mark(Request::write(
        Method::POST,
        format!("{path}/{action}{author}"),
    ))
}

/// Adds the reactions of the records, and deletes those that were deleted. Each record comes with its new seq.
pub async fn react_and_delete(
    channel: &Channel<'_>,
    records: &[(&Record, u64)],
) -> Result<(), Error> {
    // A message lists its keys in order of first use, so each key waits for the one before it.
    let rounds = records
        .iter()
        .map(|(record, _)| record.reactions.len())
        .max();
    for round in 0..rounds.unwrap_or(0) {
        let keys = records.iter().filter_map(|(record, seq)| {
            Some((record.reactions.get(round)?, record.location, *seq))
        });
        let requests = keys.flat_map(|((key, users), location, seq)| {
            users.iter().map(move |user| {
                let (path, key) = (channel.message_path(seq), encoded(key));
                let path = format!("{path}/reactions/{key}{}", author_query(Some(user)));
                (
                    as_history(Request::write(Method::PUT, path)),
                    format!("{location}: the reaction of \"{user}\""),
                )
            })
        });
        send_counted(channel.nodes, requests, "reactions").await?;
    }
    let deleted = records
        .iter()
        .filter(|(record, _)| record.form == Form::Deleted);
    let requests = deleted.map(|(record, seq)| {
        (
            delete_request(channel, record, *seq),
            record.location.to_string(),
        )
    });
    send_counted(channel.nodes, requests, "deletions").await
}

pub fn delete_request(channel: &Channel<'_>, record: &Record, seq: u64) -> Request {
    let path = channel.message_path(seq) + &author_query(Some(&record.username));
    record.mark(Request::write(Method::DELETE, path))
}

/// Sends requests whose order does not matter. Each comes with the context for its error. With `expected`, every
/// request must fail with that status.
pub async fn send_all(
    nodes: &Nodes,
    requests: impl Iterator<Item = (Request, String)>,
    expected: Option<u16>,
) -> Result<(), Error> {
    let check = |result: Result<_, Error>| match (result, expected) {
        (Ok(_), None) => Ok(()),
        // Retention has removed the message since its post.
        (Err(error), None) if error.is_trimmed() => Ok(()),
        (Ok(_), Some(status)) => Err(Error::Protocol(format!("expected the status {status}"))),
        (Err(error), Some(_)) if error.status() == expected => Ok(()),
        (Err(error), _) => Err(error),
    };
    let (mut requests, mut window) = (requests.peekable(), 1);
    while requests.peek().is_some() {
        let (batch, contexts): (Vec<_>, Vec<_>) = requests.by_ref().take(window).unzip();
        window = CONNECTIONS_MAX.min(window * 2);
        let results = nodes.current().fetch_all::<IgnoredAny>(&batch).await;
        for ((request, context), result) in batch.iter().zip(contexts).zip(results) {
            if check(result).is_err() {
                window = 1;
                check(nodes.fetch(request).await).map_err(|error| error.context(context))?;
            }
        }
    }
    Ok(())
}

async fn send_counted(
    nodes: &Nodes,
    requests: impl Iterator<Item = (Request, String)> + Clone,
    noun: &'static str,
) -> Result<(), Error> {
    let mut progress = Progress::of("imported", requests.clone().count() as u64, noun);
    let counted = (0..).zip(requests).map(|(done, request)| {
        progress.update(done);
        request
    });
    send_all(nodes, counted, None).await
}
