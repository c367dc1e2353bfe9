//! Users who enter a server by an invitation, read its public channel for a while, and leave the server again.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use reqwest::Method;
use serde_json::{Value, json};
use tokio::task::spawn_local;

use super::backend::Backend;
use super::browser::{Browser, Shared, Wish};
use super::crowd::Crowd;
use super::layout::GENERAL;
use super::model::Action;
use super::populate::{REQUESTS_IN_FLIGHT, insist};
use super::site::Person;
use super::tally::Operation;
use super::{Error, pause, text};
use crate::http::Request;

/// The pause after a visitor has connected, and after they have joined the channel's members.
const STEP: Duration = Duration::from_secs(2);
/// The time between two visits of one user. It exceeds the length of a visit.
const RETURN_AFTER: Duration = Duration::from_secs(20);

/// Restricts the servers to their `residents`, and returns enough visitors for this rate. A server gets visitors in
/// proportion to its size.
pub async fn invite(
    backend: &mut Backend,
    residents: &[Person],
    per_second: f64,
) -> Result<Vec<Person>, Error> {
    let count = (per_second * RETURN_AFTER.as_secs_f64()).ceil() as usize;
    let mut visitors: Vec<Person> = (0..count).map(|_| backend.new_person()).collect();
    let lines = &backend.lines;
    let path = |person: &Person| format!("/api/servers/{}", person.channels[GENERAL].server);
    let additions = residents
        .iter()
        .zip(lines.iter().cycle())
        .map(|(person, line)| {
            let target = format!("{}/members/{}", path(person), person.name);
            Box::pin(insist(line, Request::new(Method::PUT, target, None)))
        });
    let added = stream::iter(additions).buffer_unordered(REQUESTS_IN_FLIGHT);
    added.try_for_each(|_| async { Ok(()) }).await?;
    let mut codes: BTreeMap<String, Option<String>> =
        residents.iter().map(|it| (path(it), None)).collect();
    for (path, code) in &mut codes {
        let restrict = Request::new(
            Method::PATCH,
            path.clone(),
            Some(json!({"members_only": true})),
        );
        insist(&lines[0], restrict).await?;
        let invite = Request::new(Method::POST, format!("{path}/invites"), Some(json!({})));
        let invitation: Value = serde_json::from_slice(&insist(&lines[0], invite).await?)?;
        *code = Some(
            invitation["code"]
                .as_str()
                .ok_or("the invitation has no code")?
                .to_owned(),
        );
    }
    for (number, visitor) in visitors.iter_mut().enumerate() {
        let host = &residents[number * residents.len() / count];
        visitor.channels = vec![host.channels[GENERAL].clone()];
        visitor.invitation.clone_from(&codes[&path(host)]);
    }
    Ok(visitors)
}

/// Starts visits at a fixed rate forever. A user whose previous visit has not ended misses a turn.
pub async fn run(crowd: &Crowd) {
    let busy: Vec<_> = crowd
        .browsers
        .iter()
        .map(|_| Rc::new(Cell::new(false)))
        .collect();
    let mut turns = crowd.browsers.iter().zip(&busy).cycle();
    let start = || {
        if let Some((browser, is_busy)) = turns.next()
            && !is_busy.replace(true)
        {
            let (shared, browser, is_busy) = (
                Rc::clone(&crowd.shared),
                Rc::clone(browser),
                Rc::clone(is_busy),
            );
            spawn_local(async move {
                Box::pin(visit(&shared, &browser)).await;
                is_busy.set(false);
            });
        }
    };
    crowd
        .at_rate(busy.len() as f64 / RETURN_AFTER.as_secs_f64(), start)
        .await;
}

async fn visit(shared: &Shared, browser: &Rc<Browser>) {
    let person = &browser.person;
    let code = Some(json!({"code": person.invitation}));
    let accept = Request::new(Method::POST, "/api/invites/accept".to_owned(), code);
    if !send(shared, person, Operation::Accept, &accept).await {
        return;
    }
    browser.set(Wish::Online);
    pause(STEP).await;
    browser.act(0, Action::SetMember(true));
    pause(STEP).await;
    browser.set(Wish::Offline);
    // The socket must close first, or the node would end its subscription.
    pause(STEP).await;
    // A request that is still in flight would be refused after the next one. Its timeout bounds this wait.
    while browser
        .user()
        .unfinished()
        .any(|(it, _)| matches!(it, Operation::Membership | Operation::History))
    {
        pause(STEP).await;
    }
    let target = format!(
        "/api/servers/{}/members/{}",
        person.channels[0].server, person.name
    );
    send(
        shared,
        person,
        Operation::Leave,
        &Request::new(Method::DELETE, target, None),
    )
    .await;
}

/// Tries each node in turn, because one may be down. Returns whether the request succeeded.
async fn send(shared: &Shared, person: &Person, operation: Operation, request: &Request) -> bool {
    let began = text::now();
    for shift in 0..shared.nodes.len() {
        let result = shared.line(person, shift).request(request).await;
        let mut tally = shared.tally.borrow_mut();
        tally.count_request();
        match result {
            Ok(_) => {
                tally.record(operation, text::now() - began);
                return true;
            }
            Err(failure) => tally.count_error(operation, &failure.label()),
        }
    }
    false
}
