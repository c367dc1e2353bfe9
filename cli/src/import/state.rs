//! Writes the state of an exported channel.

use std::collections::BTreeMap;

use accord_raft::machine::channel::TRANSACTION_KEYS_MAX;
use reqwest::Method;
use serde::Serialize;
use serde::de::IgnoredAny;
use serde_json::value::RawValue;

use crate::channel::Channel;
use crate::error::Error;
use crate::export::state::{self, StateLine};
use crate::http::Request;

/// The size of a transaction with several keys. It stays below the default limit on requests.
const BATCH_BYTES_MAX: usize = 48 << 10;

#[derive(Default, Serialize)]
struct Batch<'a> {
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    r#if: BTreeMap<&'a str, ()>,
    set: BTreeMap<&'a str, &'a RawValue>,
}

/// Returns the keys that are still to be written, or `None` if an application has changed the channel's state.
/// An import writes in order of key, so an interrupted one leaves the first keys.
pub async fn missing<'a>(
    channel: &Channel<'_>,
    exported: &'a [StateLine],
) -> Result<Option<&'a [StateLine]>, Error> {
    if exported.is_empty() {
        return Ok(Some(exported));
    }
    let (present, _) = state::read(channel).await?;
    let is_same =
        |(a, b): (&StateLine, &StateLine)| a.key == b.key && a.value.get() == b.value.get();
    let rest = exported.get(present.len()..);
    Ok(rest.filter(|_| present.iter().zip(exported).all(is_same)))
}

/// Creates the keys, with the condition that they do not exist.
pub async fn write(channel: &Channel<'_>, lines: &[StateLine]) -> Result<(), Error> {
    let mut lines = lines.iter().peekable();
    while lines.peek().is_some() {
        let (mut batch, mut bytes) = (Batch::default(), 0);
        while batch.set.len() < TRANSACTION_KEYS_MAX
            && let Some(line) =
                lines.next_if(|line| bytes == 0 || bytes + size(line) <= BATCH_BYTES_MAX)
        {
            bytes += size(line);
            batch.set.insert(&line.key, &line.value);
        }
        // The conditions could make a request with one large value exceed the limit.
        if bytes <= BATCH_BYTES_MAX {
            batch.r#if = batch.set.keys().map(|key| (*key, ())).collect();
        }
        let request = Request::write(Method::POST, format!("{}/state", channel.path)).json(&batch);
        let written = channel.nodes.fetch::<IgnoredAny>(&request).await;
        written.map_err(|error| error.context("the state".to_owned()))?;
    }
    Ok(())
}

/// Returns an upper bound on a line's share of a request. Its key appears twice, and may need escapes.
fn size(line: &StateLine) -> usize {
    2 * serde_json::Value::from(&*line.key).to_string().len() + line.value.get().len() + 8
}
