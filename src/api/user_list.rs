//! Paginates lists of users by name: grants, bans, members, blocks and reactions.

use accord_raft::Consistency;
use axum::http::Uri;
use axum::response::Response;
use percent_encoding::NON_ALPHANUMERIC;
use percent_encoding::utf8_percent_encode;
use serde::Serialize;

use super::json_of;
use super::link_next;
use super::paging::ITEMS_MAX;
use crate::config::rights::Right;
use crate::ops::app::App;
use crate::parse::query::Query;
use crate::protocol::problem::Problem;

/// The parameters of a request for one page.
pub(super) struct UserPage<'a> {
    /// The page has the names that sort after this one.
    pub after: &'a str,
    pub consistency: Consistency,
    limit: usize,
    path: &'a str,
    acting_as: Option<&'a str>,
}

/// The fields of a user besides the names.
#[derive(Debug, Default, Serialize)]
pub(super) struct UserView {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub allow: Option<Vec<Right>>,
    /// Set only for a member.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub banned: bool,
}

#[derive(Debug, Serialize)]
struct Item<'a> {
    username: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    display_name: Option<String>,
    #[serde(flatten)]
    view: UserView,
}

impl<'a> UserPage<'a> {
    pub fn parse(query: &'a Query, uri: &'a Uri) -> Result<UserPage<'a>, Problem> {
        Ok(UserPage {
            limit: query.number("limit", 1..=ITEMS_MAX)?.unwrap_or(ITEMS_MAX),
            after: query.text("cursor")?.unwrap_or_default(),
            consistency: query.consistency()?,
            path: uri.path(),
            acting_as: query.text("username")?,
        })
    }

    /// Returns the number of names to read. One more than the limit shows that another page follows.
    pub fn wanted(&self) -> usize {
        self.limit + 1
    }

    /// Responds with the users for whom `view` returns fields.
    pub fn respond(
        &self,
        app: &App,
        names: &[&str],
        view: impl Fn(&str) -> Result<Option<UserView>, Problem>,
    ) -> Result<Response, Problem> {
        let mut items = Vec::new();
        for &username in names.iter().take(self.limit) {
            items.extend(view(username)?.map(|view| Item {
                username,
                display_name: app.hub.names.of(username),
                view,
            }));
        }
        let mut response = json_of(&items);
        if names.len() > self.limit {
            let cursor = utf8_percent_encode(names[self.limit - 1], NON_ALPHANUMERIC);
            let mut query = format!("cursor={cursor}&limit={}", self.limit);
            if self.consistency == Consistency::Stale {
                query += "&consistency=stale";
            }
            if let Some(name) = self.acting_as {
                query += &format!("&username={}", utf8_percent_encode(name, NON_ALPHANUMERIC));
            }
            link_next(&mut response, self.path, &query);
        }
        Ok(response)
    }
}
