//! Reads of pages, single messages, threads and search results.

use super::link::violation;
use super::requests::{Failure, Request, Requests};
use super::{Slot, Target, USERS, enabled, pace};
use crate::client::http::Response;
use crate::history::changes::{Event, Message, Pos, Query, Read};
use crate::workload::Client;
use crate::workload::context::{Context, NodeAddress};
use crate::workload::rest::PAGE_MAX;

/// More than `max_messages`, so that a page shows where a trimmed channel begins.
pub(super) const PAGE: u64 = 40;

pub(super) async fn run(mut client: Client, slot: Slot) {
    let context = client.context.clone();
    if !enabled(&context).await {
        return;
    }
    let requests = Requests::new(&context);
    let rng = &mut client.rng;
    let mut phase = context.phase.clone();
    let mut pace = pace(client.per_second * 2.0, rng);
    while pace.wait(&mut phase).await {
        let Some(target) = context.changes.current(slot) else {
            continue;
        };
        let query = match (rng.below(8), target.pick_recent(rng)) {
            (0, Some(recent)) => Query::Message { seq: recent.seq },
            (1, Some(recent)) if !recent.is_reply => Query::Replies { seq: recent.seq },
            (2, Some(recent)) => Query::Search { word: recent.word },
            (draw, _) => Query::Latest {
                limit: PAGE,
                is_stale: draw % 2 == 0,
            },
        };
        let (node, user) = (context.pick_node(rng), *rng.pick(&USERS));
        if let Ok(read) = read(&context, &requests, &target, node, user, query).await {
            context.recorder.change(target.entry(Event::Read(read)));
        }
    }
}

/// Performs a read, and reports a rejection that breaks the contract. The caller records the result.
pub async fn read(
    context: &Context,
    requests: &Requests,
    target: &Target,
    node: NodeAddress,
    user: &str,
    query: Query,
) -> Result<Read, Failure> {
    let invoked = context.clock.now();
    match fetch(requests, target, node, user, &query).await {
        Ok(Page {
            era,
            pos,
            mut messages,
        }) => {
            if !matches!(query, Query::Replies { .. }) {
                messages.reverse();
            }
            let returned = context.clock.now();
            Ok(Read {
                node: node.id,
                user: user.to_owned(),
                invoked,
                returned,
                query,
                era,
                pos,
                messages,
            })
        }
        Err(failure) => {
            // A node that lags may not know a new channel yet.
            let may_lag = query.is_stale() || query == Query::Final;
            if failure
                .status()
                .is_some_and(|status| !(target.explains(status) || (may_lag && status == 404)))
            {
                context.odd(format!(
                    "node {}: {query:?} of {}: {failure:?}",
                    node.id,
                    target.channel.path()
                ));
            }
            Err(failure)
        }
    }
}

/// The messages are in the order of the response.
struct Page {
    era: Option<String>,
    pos: Option<Pos>,
    messages: Vec<Message>,
}

async fn fetch(
    requests: &Requests,
    target: &Target,
    node: NodeAddress,
    user: &str,
    query: &Query,
) -> Result<Page, Failure> {
    let path = match query {
        Query::Latest {
            limit,
            is_stale: false,
        } => format!("messages?limit={limit}&"),
        Query::Latest {
            limit,
            is_stale: true,
        } => format!("messages?limit={limit}&consistency=stale&"),
        Query::Message { seq } => format!("messages/{seq}?"),
        Query::Replies { seq } => format!("messages/{seq}/replies?"),
        Query::Search { word } => format!("search?q={word}&"),
        Query::Final => format!("messages?limit={PAGE_MAX}&consistency=stale&"),
    };
    let path = format!("{}/{path}username={user}", target.channel.path());
    let mut page = parse(
        &requests.send(node, &Request::get(path.clone())).await?,
        query,
    )?;
    let mut fetched = page.messages.len();
    while *query == Query::Final && fetched == PAGE_MAX as usize {
        let before = page.messages.last().map_or(0, |oldest| oldest.seq);
        let older = Request::get(format!("{path}&before={before}"));
        let older = parse(&requests.send(node, &older).await?, query)?;
        if older.pos != page.pos || older.messages.iter().any(|message| message.seq >= before) {
            return Err(Failure::LOST);
        }
        fetched = older.messages.len();
        page.messages.extend(older.messages);
    }
    Ok(page)
}

fn parse(response: &Response, query: &Query) -> Result<Page, Failure> {
    let messages = match query {
        Query::Message { .. } => response.json().map(|message| vec![message]),
        _ => response.json(),
    };
    let page = Page {
        era: response.header("accord-era").map(str::to_owned),
        pos: response
            .header("accord-pos")
            .and_then(|pos| pos.parse().ok()),
        messages: messages.map_err(|error| violation(error.to_string()))?,
    };
    if matches!(query, Query::Latest { .. } | Query::Final)
        && (page.pos.is_none() || page.era.is_none())
    {
        return Err(violation(
            "a page lacks Accord-Pos or Accord-Era".to_owned(),
        ));
    }
    Ok(page)
}
