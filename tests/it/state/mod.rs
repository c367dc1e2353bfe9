//! A channel's state, its signals, and the agents that use the state.

mod agents;
mod disk;
mod listening;
mod signals;
mod transactions;

use accord_jepsen::{Api, ChannelRef, Response, Socket};
use serde_json::{Value, json};

use crate::changes::{get, ok};

/// Commits a transaction, and returns the response's body.
pub async fn transact(api: &Api, channel: &ChannelRef, body: Value) -> Value {
    ok(api, channel, "POST", "state", body).await
}

async fn transact_keyed(api: &Api, channel: &ChannelRef, key: &str, body: &Value) -> Response {
    let target = format!("{}/state", channel.path());
    let response = api
        .post_json(&target, body, &[("idempotency-key", key)])
        .await;
    response.unwrap()
}

/// Returns the state without its versions.
pub async fn values(api: &Api, channel: &ChannelRef) -> Value {
    let state = get(api, channel, "state").await;
    let entries = state["values"].as_object().unwrap().iter();
    entries
        .map(|(key, entry)| (key, entry["value"].clone()))
        .collect()
}

/// Returns the next frame of this type.
async fn next_of(socket: &mut Socket, kind: &str) -> Value {
    let found = socket.find(|frame| (frame.raw["type"] == kind).then(|| frame.raw.clone()));
    found.await.unwrap()
}

/// Sets `count` keys that start with `prefix`, and deletes them again.
pub async fn set_and_delete(api: &Api, channel: &ChannelRef, prefix: &str, count: usize) {
    let keys: Vec<String> = (0..count)
        .map(|number| format!("{prefix}{number}"))
        .collect();
    for keys in keys.chunks(128) {
        let set: Value = keys.iter().map(|key| (key, 1)).collect();
        transact(api, channel, json!({ "set": set })).await;
        transact(api, channel, json!({ "delete": keys })).await;
    }
}
