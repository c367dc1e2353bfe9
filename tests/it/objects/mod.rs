//! Settings, renames, deletion and retention of servers and channels.

mod deletion;
mod preview;
mod quotas;
mod retention;
mod settings;

use accord_jepsen::{Api, ChannelRef, Response};
use serde_json::{Value, json};

const JSON: (&str, &str) = ("content-type", "application/json");

fn server_path(channel: &ChannelRef) -> String {
    format!("/api/servers/{}", channel.server)
}

async fn try_patch(api: &Api, path: &str, body: &Value, key: Option<&str>) -> Response {
    let headers = Vec::from_iter(
        [JSON]
            .into_iter()
            .chain(key.map(|key| ("idempotency-key", key))),
    );
    api.send("PATCH", path, &headers, body.to_string())
        .await
        .unwrap()
}

async fn patch(api: &Api, path: &str, body: Value) -> Value {
    body_of(&try_patch(api, path, &body, None).await)
}

async fn try_delete(api: &Api, path: &str, key: &str) -> Response {
    api.send("DELETE", path, &[("idempotency-key", key)], "")
        .await
        .unwrap()
}

async fn delete(api: &Api, path: &str) {
    let response = try_delete(api, path, "delete").await;
    assert_eq!(response.status, 204, "{}", response.text());
}

async fn get(api: &Api, path: &str) -> Value {
    body_of(&api.get(path).await.unwrap())
}

/// Creates an object as the released clients do, with a key that depends only on the name. Returns its path.
async fn ensure(api: &Api, list: &str, name: &str) -> String {
    let (body, headers) = (json!({ "name": name }), [("idempotency-key", name)]);
    let created = body_of(&api.post_json(list, &body, &headers).await.unwrap());
    assert_eq!(created["name"], name);
    format!("{list}/{}", created["id"].as_str().unwrap())
}

#[track_caller]
fn body_of(response: &Response) -> Value {
    assert_eq!(response.status, 200, "{}", response.text());
    response.json().unwrap()
}
