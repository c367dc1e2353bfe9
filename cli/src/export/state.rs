//! Reads a channel's state for an export, and defines its lines.

use std::collections::BTreeMap;

use accord_raft::machine::Pos;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::is_unknown_path;
use crate::channel::Channel;
use crate::error::Error;
use crate::http::Request;

/// The `state` line of one key.
#[derive(Deserialize, Serialize)]
pub struct StateLine {
    pub key: String,
    pub value: Box<RawValue>,
}

#[derive(Default, Deserialize)]
struct State {
    pos: String,
    values: BTreeMap<String, Entry>,
}

#[derive(Deserialize)]
struct Entry {
    value: Box<RawValue>,
}

/// Returns the keys in order, and their position. A cluster that does not support state has neither.
pub async fn read(channel: &Channel<'_>) -> Result<(Vec<StateLine>, Option<Pos>), Error> {
    let request = Request::get(format!("{}/state", channel.path));
    let State { pos, values } = match channel.nodes.fetch::<State>(&request).await {
        Err(error) if is_unknown_path(&error) || error.status() == Some(501) => State::default(),
        state => state?.into_body(),
    };
    let line = |(key, Entry { value })| StateLine { key, value };
    Ok((values.into_iter().map(line).collect(), pos.parse().ok()))
}
