//! The model user's HTTP requests, and their results.

use std::time::Duration;

use reqwest::Method;
use serde::Deserialize;

use super::{List, Output, READINESS_EVERY, User};
use crate::community::tally::Operation;
use crate::http::{Failure, Request, Response};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    List,
    Readiness,
    FirstPage(usize),
    OlderPage(usize),
    Mark,
    Other(Operation),
}

#[derive(Debug)]
pub(super) struct Pending {
    id: u64,
    purpose: Purpose,
    pub since: Duration,
}

#[derive(Debug, Deserialize)]
struct Membership<'a> {
    id: &'a str,
    read_seq: u64,
}

impl Pending {
    pub fn operation(&self) -> Operation {
        match self.purpose {
            Purpose::List => Operation::List,
            Purpose::Readiness => Operation::Readiness,
            Purpose::FirstPage(_) | Purpose::OlderPage(_) => Operation::History,
            Purpose::Mark => Operation::Mark,
            Purpose::Other(operation) => operation,
        }
    }

    /// Returns false for the requests that the next socket makes anew.
    pub fn outlives_socket(&self) -> bool {
        !matches!(
            self.purpose,
            Purpose::List | Purpose::Readiness | Purpose::FirstPage(_)
        )
    }
}

impl User {
    pub fn on_response(&mut self, now: Duration, id: u64, result: Result<Response, Failure>) {
        let Some(position) = self.requests.iter().position(|pending| pending.id == id) else {
            return;
        };
        let pending = self.requests.swap_remove(position);
        self.outputs.push(match &result {
            Ok(_) => Output::Done(pending.operation(), pending.since),
            Err(failure) => Output::Failed(pending.operation(), failure.label()),
        });
        match (pending.purpose, result) {
            (Purpose::List, Ok(response)) => self.on_list(now, &response),
            (Purpose::List, Err(_)) => self.retry_list(now),
            (Purpose::Readiness, _) => self.readiness_at = Some(now + READINESS_EVERY),
            (Purpose::FirstPage(index), Ok(page)) => self.on_first_page(now, index, &page),
            (Purpose::FirstPage(index), Err(_)) => self.retry_join(now, index),
            (Purpose::OlderPage(index), Ok(_)) => self.channels[index].note_older_page(),
            (Purpose::Mark, _) => self.marks.on_response(now),
            (Purpose::OlderPage(_), Err(_)) | (Purpose::Other(_), _) => {}
        }
    }

    pub(super) fn request(&mut self, now: Duration, purpose: Purpose, mut request: Request) {
        request.key = (request.method != Method::GET).then(|| self.nonce());
        let id = self.next_request;
        self.next_request += 1;
        self.requests.push(Pending {
            id,
            purpose,
            since: now,
        });
        self.outputs.push(Output::Request(id, request));
    }

    pub(super) fn load_list(&mut self, now: Duration) {
        self.list = List::Missing;
        let request = Request::get("/api/me/channels?limit=1000".to_owned());
        self.request(now, Purpose::List, request);
    }

    fn retry_list(&mut self, now: Duration) {
        self.list = List::RetryAt(now + self.backoff(self.list_failures));
        self.list_failures += 1;
    }

    fn on_list(&mut self, now: Duration, response: &Response) {
        let Ok(list) = serde_json::from_slice::<Vec<Membership<'_>>>(&response.body) else {
            self.fail(Operation::List, "malformed".to_owned());
            return self.retry_list(now);
        };
        for channel in &mut self.channels {
            let item = list.iter().find(|item| item.id == channel.place.channel);
            channel.read_seq = item.map(|item| item.read_seq.max(channel.read_seq.unwrap_or(0)));
        }
        (self.list, self.list_failures) = (List::Loaded, 0);
        if let Some(index) = self.shown {
            self.mark_shown(now, index);
        }
        self.check_started();
    }

    fn on_first_page(&mut self, now: Duration, index: usize, page: &Response) {
        let Some(position) = page.header("accord-pos") else {
            self.fail(Operation::History, "malformed".to_owned());
            return self.retry_join(now, index);
        };
        let channel = &mut self.channels[index];
        channel.era = page.header("accord-era").map(str::to_owned);
        channel.begin_at(position);
        channel.note_older_page();
        self.join(now, index);
    }
}
