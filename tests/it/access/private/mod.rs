//! Private channels, direct conversations, members and read marks.

mod admission;
mod direct;
mod durability;
mod lagging;
mod names;
mod socket_marks;
mod unread;

use accord_jepsen::{Api, ChannelRef, Response, Socket, wait_until};
use serde_json::{Value, json};

use super::{Guarded, JSON, NO_RATES, RICH};
use crate::support::SOON;

/// Starts a cluster in which every user may write and create channels.
pub(super) async fn open_team(nodes: u64) -> Guarded {
    Guarded::start(nodes, &team_settings()).await
}

pub(super) fn team_settings() -> String {
    format!("authenticated = 'write'\nwriters_create = true\n{NO_RATES}")
}

pub(super) async fn send(api: &Api, method: &str, path: &str, body: Value) -> Response {
    let body = if body.is_null() {
        String::new()
    } else {
        body.to_string()
    };
    api.send(method, path, &[JSON], body).await.unwrap()
}

pub(super) async fn status(api: &Api, method: &str, path: &str) -> u16 {
    send(api, method, path, Value::Null).await.status
}

pub(super) async fn ok(api: &Api, method: &str, path: &str, body: Value) -> Value {
    let answer = send(api, method, path, body).await;
    assert_eq!(answer.status, 200, "{method} {path}: {}", answer.text());
    answer.json().unwrap()
}

pub(super) fn reference(channel: &Value) -> ChannelRef {
    ChannelRef {
        server: channel["server_id"].as_str().unwrap().to_owned(),
        channel: channel["id"].as_str().unwrap().to_owned(),
    }
}

pub(super) async fn create_private(api: &Api, server: &str, members: &[&str]) -> ChannelRef {
    let request = json!({ "name": "secret plans", "private": true, "members": members });
    let created = ok(
        api,
        "POST",
        &format!("/api/servers/{server}/channels"),
        request,
    )
    .await;
    assert_eq!(created["private"], true);
    reference(&created)
}

pub(super) async fn open_direct(api: &Api, server: &str, users: &[&str]) -> ChannelRef {
    let path = format!("/api/servers/{server}/direct");
    reference(&ok(api, "POST", &path, json!({ "users": users })).await)
}

fn member(channel: &ChannelRef, user: &str) -> String {
    format!("{}/members/{user}", channel.path())
}

async fn members(api: &Api, channel: &ChannelRef) -> Vec<String> {
    let path = format!("{}/members?limit=2", channel.path());
    let members: Vec<Value> = api.all_pages(&path).await.unwrap();
    members
        .iter()
        .map(|it| it["username"].as_str().unwrap().to_owned())
        .collect()
}

/// Returns the ids in the caller's list of a server's channels, which it reads in the smallest pages.
async fn listed(api: &Api, server: &str) -> Vec<String> {
    let path = format!("/api/servers/{server}/channels?limit=1");
    let channels: Vec<Value> = api.all_pages(&path).await.unwrap();
    channels.iter().map(|it| reference(it).channel).collect()
}

async fn post(api: &Api, channel: &ChannelRef) -> u16 {
    super::say(api, channel, &[]).await.status
}

async fn mark(api: &Api, channel: &ChannelRef, seq: u64) {
    let answer = send(
        api,
        "PUT",
        &format!("{}/read", channel.path()),
        json!({ "seq": seq }),
    )
    .await;
    assert_eq!(answer.status, 204, "{}", answer.text());
}

/// Returns the head, the read mark and the unread count of a channel in a list of memberships.
async fn counts_at(api: &Api, path: &str, channel: &ChannelRef) -> Option<[u64; 3]> {
    let items: Vec<Value> = api.all_pages(path).await.unwrap();
    let item = items.iter().find(|item| item["id"] == *channel.channel)?;
    Some(["head", "read_seq", "unread"].map(|field| item[field].as_u64().unwrap()))
}

async fn counts(api: &Api, channel: &ChannelRef) -> Option<[u64; 3]> {
    counts_at(api, "/api/me/channels", channel).await
}

async fn wait_for_counts(api: &Api, channel: &ChannelRef, expected: [u64; 3]) {
    let matches = wait_until("the unread count", SOON * 2, || async {
        let found = counts(api, channel).await;
        (found == Some(expected))
            .then_some(())
            .ok_or(format!("{found:?}"))
    });
    matches.await.unwrap();
}

/// Opens a socket with `me=true`, and reads its `hello`.
pub(super) async fn me_socket(api: &Api) -> Socket {
    let mut socket = api
        .connect_raw("/api/connect?me=true", &[RICH])
        .await
        .unwrap();
    assert_eq!(next_frame(&mut socket).await["type"], "hello");
    socket
}

pub(super) async fn next_frame(socket: &mut Socket) -> Value {
    socket.frame().await.unwrap().raw
}
