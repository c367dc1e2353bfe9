//! Reads and sets the bans of an import's destination. In a direct conversation, these are its blocks.
//!
//! Invariant: an import never lifts the ban of a user.

use std::collections::BTreeSet;

use reqwest::Method;
use serde::de::IgnoredAny;

use super::changes;
use super::destination::Entry;
use super::export_file::Section;
use super::record::as_history;
use crate::channel::encoded;
use crate::error::Error;
use crate::export::rules;
use crate::http::Request;
use crate::nodes::Nodes;

pub struct Bans<'a> {
    nodes: &'a Nodes,
    path: &'a str,
    /// The users of a direct conversation.
    parties: BTreeSet<String>,
    pub users: BTreeSet<String>,
    /// Whether the caller may read and set bans and grants.
    pub is_permitted: bool,
}

impl<'a> Bans<'a> {
    pub async fn read(nodes: &'a Nodes, path: &'a str) -> Result<Bans<'a>, Error> {
        let listed = rules::read(nodes, path, "bans").await?;
        Ok(Bans {
            nodes,
            path,
            parties: Entry::read(nodes, path).await?.users,
            is_permitted: listed.is_some(),
            users: listed.into_iter().flatten().map(|it| it.username).collect(),
        })
    }

    /// Bans the users, if the caller may.
    pub async fn add(&mut self, users: &BTreeSet<String>) -> Result<(), Error> {
        if self.is_permitted {
            self.put(users, false).await?;
            self.users.extend(users.iter().cloned());
        }
        Ok(())
    }

    /// Sets bans, and selects whether imported history passes them.
    pub async fn put(&self, users: &BTreeSet<String>, allows_import: bool) -> Result<(), Error> {
        let request = |user: &String| {
            let mut path = format!("{}?allow_import={allows_import}", self.path_of(user));
            if let Some(blocker) = self.parties.iter().find(|party| *party != user) {
                path += &format!("&username={}", encoded(blocker));
            }
            let context = format!("the ban of \"{user}\"");
            (as_history(Request::write(Method::PUT, path)), context)
        };
        changes::send_all(self.nodes, users.iter().map(request), None).await
    }

    /// Records that the members and grants of `section` are still to be added. The mark is a ban, because that
    /// gives nobody a right and only managers see it.
    pub async fn mark_unfinished(&mut self, section: &Section) -> Result<(), Error> {
        self.add(&BTreeSet::from([mark(section)])).await
    }

    pub fn is_unfinished(&self, section: &Section) -> bool {
        self.users.contains(&mark(section))
    }

    pub async fn mark_finished(&self, section: &Section) -> Result<(), Error> {
        if self.is_unfinished(section) {
            let request = Request::write(Method::DELETE, self.path_of(&mark(section)));
            self.nodes.fetch::<IgnoredAny>(&request).await?;
        }
        Ok(())
    }

    fn path_of(&self, user: &str) -> String {
        format!("{}/bans/{}", self.path, encoded(user))
    }
}

fn mark(section: &Section) -> String {
    format!("(unfinished import of {})", section.id)
}
