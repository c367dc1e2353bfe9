//! Creates the servers, channels, members and history of a layout, as an application's backend would.

use std::time::Duration;

use accord_jepsen::Rng;
use accord_jepsen::run::Say;
use futures_util::{SinkExt, StreamExt, TryStreamExt, stream};
use reqwest::Method;
use serde_json::{Value, json};
use tokio_tungstenite::tungstenite::Message;

use super::backend::Backend;
use super::layout::{ChannelPlan, Kind, Layout};
use super::model::{Place, kind_of};
use super::site::{Line, Person};
use super::{Error, pause, text};
use crate::http::Request;

pub const REQUESTS_IN_FLIGHT: usize = 16;
/// The most members that the request for a new channel can name.
const FIRST_MEMBERS_MAX: usize = 200;
/// Below a socket's limit of unacknowledged writes.
const WRITES_IN_FLIGHT: usize = 100;
const ATTEMPTS_MAX: usize = 20;
const RETRY_PAUSE: Duration = Duration::from_millis(500);
const FILL_MAX: Duration = Duration::from_secs(300);
const VALUE_BYTES: usize = 1_000;
/// Keeps a transaction below the size limit of a frame.
const VALUES_PER_TRANSACTION: usize = 50;

/// Returns the layout's users, each with their channels.
pub async fn populate(
    backend: &mut Backend,
    layout: &Layout,
    say: Say<'_>,
) -> Result<Vec<Person>, Error> {
    say(&format!(
        "  Creating {} users in {} channels",
        layout.users,
        layout.channels.len()
    ));
    let mut people: Vec<Person> = (0..layout.users).map(|_| backend.new_person()).collect();
    let backend = &backend.lines;
    let mut servers = Vec::new();
    for server in 0..layout.servers {
        let body = json!({ "name": format!("server-{}-{server}", people[0].number) });
        servers.push(create(&backend[0], "/api/servers".to_owned(), body).await?);
    }
    let channels = layout.channels.iter().enumerate().map(|(index, plan)| {
        let (line, members) = (&backend[index % backend.len()], &people[plan.users.clone()]);
        Box::pin(create_channel(
            line,
            &servers[plan.server],
            index,
            plan,
            members,
        ))
    });
    let places: Vec<Place> = stream::iter(channels)
        .buffered(REQUESTS_IN_FLIGHT)
        .try_collect()
        .await?;
    for (plan, place) in layout.channels.iter().zip(places) {
        for person in &mut people[plan.users.clone()] {
            person.channels.push(place.clone());
        }
    }
    Ok(people)
}

async fn create_channel(
    line: &Line,
    server: &str,
    index: usize,
    plan: &ChannelPlan,
    people: &[Person],
) -> Result<Place, Error> {
    let members = people.iter().filter(|_| plan.kind != Kind::Lobby);
    let names: Vec<&str> = members.map(|person| person.name.as_str()).collect();
    let (first, further) = names.split_at(names.len().min(FIRST_MEMBERS_MAX));
    let (route, body) = match plan.kind {
        Kind::Direct => (
            format!("direct?username={}", first[0]),
            json!({ "users": first[1..] }),
        ),
        kind => {
            let name = format!("channel-{index}");
            let body = json!({ "name": name, "private": kind == Kind::Private, "members": first });
            ("channels".to_owned(), body)
        }
    };
    let place = Place {
        server: server.to_owned(),
        channel: create(line, format!("/api/servers/{server}/{route}"), body).await?,
    };
    let add = |name| {
        let target = format!("{}/members/{name}", place.path());
        Box::pin(insist(line, Request::new(Method::PUT, target, None)))
    };
    let added = stream::iter(further)
        .map(add)
        .buffer_unordered(REQUESTS_IN_FLIGHT);
    added.try_for_each(|_| async { Ok(()) }).await?;
    if plan.messages + plan.state_bytes > 0 {
        tokio::time::timeout(FILL_MAX, fill(line, &place, plan)).await??;
    }
    Ok(place)
}

/// Returns the id of the new server or channel.
async fn create(line: &Line, target: String, body: Value) -> Result<String, Error> {
    let mut request = Request::new(Method::POST, target, Some(body));
    request.key = Some(Rng::fresh().next_u64().to_string());
    let created: Value = serde_json::from_slice(&insist(line, request).await?)?;
    Ok(created["id"]
        .as_str()
        .ok_or("the response has no id")?
        .to_owned())
}

pub async fn insist(line: &Line, request: Request) -> Result<Vec<u8>, Error> {
    let mut attempts = 1;
    loop {
        match line.request(&request).await {
            Ok(response) => return Ok(response.body),
            Err(failure) if failure.is_retryable() && attempts < ATTEMPTS_MAX => attempts += 1,
            Err(failure) => {
                return Err(format!("{} {}: {failure}", request.method, request.target).into());
            }
        }
        pause(RETRY_PAUSE).await;
    }
}

/// Writes a channel's messages and state. Repeats the writes that an overloaded node refuses, until the deadline.
async fn fill(line: &Line, place: &Place, plan: &ChannelPlan) -> Result<(), Error> {
    let mut rng = Rng::new(plan.users.start as u64);
    let messages =
        (0..plan.messages).map(|_| json!({ "type": "send", "message": text::sentence(&mut rng) }));
    let transactions = (0..plan
        .state_bytes
        .div_ceil(VALUE_BYTES * VALUES_PER_TRANSACTION))
        .map(|number| {
            let values = (0..VALUES_PER_TRANSACTION)
                .map(|key| (format!("{number}/{key}"), "x".repeat(VALUE_BYTES)));
            json!({ "type": "transact", "set": values.collect::<Value>() })
        });
    let mut frames: Vec<Value> = messages.chain(transactions).collect();
    let mut socket = line
        .open(&format!("{}/connect?receive=false", place.path()))
        .await?;
    while !frames.is_empty() {
        let batch = frames.split_off(frames.len().saturating_sub(WRITES_IN_FLIGHT));
        for frame in &batch {
            socket.feed(Message::text(frame.to_string())).await?;
        }
        socket.flush().await?;
        for frame in batch {
            loop {
                let response = socket
                    .try_next()
                    .await?
                    .ok_or("the node has closed the socket")?;
                let text = response.to_text()?;
                match kind_of(text) {
                    "ack" => {}
                    "error" if text.contains(r#""status":503"#) => frames.push(frame),
                    "error" => return Err(text.into()),
                    _ => continue,
                }
                break;
            }
        }
    }
    Ok(())
}
