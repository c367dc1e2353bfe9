//! Reads and changes the members and grants of an import's destination.

use std::collections::BTreeSet;

use reqwest::Method;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::json;
use uuid::Uuid;

use super::bans::Bans;
use super::changes;
use super::export_file::Section;
use super::plan::Plan;
use super::record::{Record, as_history};
use super::report::{Remark, Remarks};
use crate::channel::Channel;
use crate::channel::encoded;
use crate::error::Error;
use crate::export::read_list;
use crate::export::rules::{self, Rule};
use crate::http::Request;
use crate::nodes::Nodes;
use crate::output::note;
use crate::secrets::token_from_environment;
use accord_common::config::rights::Right;

/// The exported members, grants and bans of a server or a channel.
pub struct Roles {
    members: Vec<Rule>,
    /// The grants of users who are not members.
    grants: Vec<Rule>,
    pub bans: BTreeSet<String>,
}

/// Whether a channel still needs its members and grants.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Progress {
    Due,
    Done,
    /// Some are missing, but may have been removed since an earlier import.
    Outdated,
}

#[derive(Deserialize)]
struct Membership {
    id: Uuid,
}

impl Roles {
    pub fn of(section: &Section) -> Roles {
        Roles {
            members: Vec::new(),
            grants: section.grants.clone(),
            bans: section.bans.iter().map(|it| it.username.clone()).collect(),
        }
    }

    pub fn add_member(&mut self, member: Rule) {
        if member.banned {
            self.bans.insert(member.username.clone());
        }
        self.members.push(member);
    }

    /// Decides whether to add the members. A repeated import must not undo a removal or a changed grant.
    pub async fn progress(
        &self,
        channel: &Channel<'_>,
        section: &Section,
        plan: &Plan<'_>,
        bans: &Bans<'_>,
        is_new: bool,
    ) -> Result<Progress, Error> {
        if section.direct || self.members.is_empty() && self.grants.is_empty() {
            return Ok(Progress::Done);
        }
        let continues = plan.is_prefix && !plan.pending.is_empty();
        if bans.is_unfinished(section) || continues && (is_new || !bans.is_permitted) {
            return Ok(Progress::Due);
        }
        let present = read(channel).await?;
        let mut expected = self.members.iter().filter(|it| self.can_add(it, bans));
        if expected.all(|it| present.contains(&it.username))
            && !(bans.is_permitted && self.lack_grants(channel.nodes, &channel.path).await?)
        {
            return Ok(Progress::Done);
        }
        // A run that may set bans marks the channel before its first message.
        let may_be_unmarked = plan.is_prefix && (is_new || !bans.is_permitted);
        Ok(match present.len() {
            0 if may_be_unmarked => Progress::Due,
            1 if may_be_unmarked && has_caller(channel).await? => Progress::Due,
            _ => Progress::Outdated,
        })
    }

    /// Returns whether the channel has a member who is not among the exported ones.
    pub async fn omit_a_member(&self, channel: &Channel<'_>) -> Result<bool, Error> {
        let listed = self.members.iter().map(|it| it.username.clone()).collect();
        Ok(!read(channel).await?.is_subset(&listed))
    }

    /// Returns whether the destination lacks the grant of a user who is not a member.
    pub async fn lack_grants(&self, nodes: &Nodes, path: &str) -> Result<bool, Error> {
        let present = rules::read(nodes, path, "grants").await?;
        let present: BTreeSet<_> = present.iter().flatten().map(|it| &it.username).collect();
        Ok(self.grants.iter().any(|it| !present.contains(&it.username)))
    }

    /// Adds the members and the grants. No user has more than the exported rights at any time.
    pub async fn add(
        &self,
        nodes: &Nodes,
        path: &str,
        section: &Section,
        bans: &Bans<'_>,
    ) -> Result<(), Error> {
        let put = |list: &str, rule: &Rule| {
            let user = &rule.username;
            let request = Request::write(Method::PUT, format!("{path}/{list}/{}", encoded(user)));
            (as_history(request), format!("the user \"{user}\""))
        };
        let needs_grant =
            |rule: &&Rule| bans.is_permitted && rule.allow.is_some() && self.can_add(rule, bans);
        let grants = self
            .members
            .iter()
            .chain(&self.grants)
            .filter(needs_grant)
            .map(|rule| {
                let (request, context) = put("grants", rule);
                (request.json(&json!({ "allow": rule.allow })), context)
            });
        // A grant with `read` adds the member. Joining a private channel would also add the right to write.
        let is_added =
            |rule: &&Rule| needs_grant(rule) && (section.private || has(rule, Right::Read));
        let joining = self
            .members
            .iter()
            .filter(|it| self.can_add(it, bans) && !is_added(it));
        changes::send_all(
            nodes,
            grants.chain(joining.map(|it| put("members", it))),
            None,
        )
        .await
    }

    /// Reports what a caller that may not set grants and bans leaves out.
    pub fn report_unpermitted(&self, section: &Section, remarks: &mut Remarks) {
        for member in self.members.iter().filter(|_| !section.direct) {
            if member.banned || is_read_only(member) {
                remarks.add(Remark::RestrictedMember, section.location);
            } else if has(member, Right::Manage) {
                remarks.add(Remark::Manager, section.location);
            }
        }
        for _ in &self.grants {
            remarks.add(Remark::Grants, section.location);
        }
    }

    /// Returns whether the user keeps the exported restrictions when added.
    fn can_add(&self, rule: &Rule, bans: &Bans<'_>) -> bool {
        (bans.is_permitted || !is_read_only(rule))
            && (!self.bans.contains(&rule.username) || bans.users.contains(&rule.username))
    }
}

pub fn has_token() -> bool {
    token_from_environment().is_some()
}

fn is_read_only(rule: &Rule) -> bool {
    rule.allow.is_some() && !has(rule, Right::Write) && !has(rule, Right::Manage)
}

fn has(rule: &Rule, right: Right) -> bool {
    rule.allow.as_ref().is_some_and(|all| all.contains(&right))
}

async fn add<'a>(
    channel: &Channel<'_>,
    users: impl IntoIterator<Item = &'a String>,
) -> Result<(), Error> {
    let request = |user: &String| {
        let context = format!("the member \"{user}\"");
        (
            as_history(Request::write(Method::PUT, path(channel, user))),
            context,
        )
    };
    changes::send_all(channel.nodes, users.into_iter().map(request), None).await
}

/// Returns the users who must be members of a private channel only while the import writes. Without a token, as
/// under `accord dev`, only its members can be authors.
pub async fn guests(channel: &Channel<'_>, plan: &Plan<'_>) -> Result<BTreeSet<String>, Error> {
    if has_token() {
        return Ok(BTreeSet::new());
    }
    let members = read(channel).await?;
    let users = plan.incomplete().flat_map(Record::users);
    Ok(users
        .filter(|user| !members.contains(*user))
        .cloned()
        .collect())
}

/// Adds the guests, runs `work`, and removes the guests again, also after an error.
pub async fn with_guests(
    channel: &Channel<'_>,
    guests: &BTreeSet<String>,
    work: impl Future<Output = Result<(), Error>>,
) -> Result<(), Error> {
    let worked = match add(channel, guests).await {
        Ok(()) => work.await,
        failed => failed,
    };
    let removed = remove_each(channel, guests).await;
    if removed.is_err() {
        note(&format!(
            "some authors may still be members of the private channel; check /{}/members",
            channel.path
        ));
    }
    worked.and(removed)
}

/// Continues after a name that the cluster rejects, because later names may have been added together with it.
async fn remove_each(channel: &Channel<'_>, users: &BTreeSet<String>) -> Result<(), Error> {
    for user in users {
        let request = Request::write(Method::DELETE, path(channel, user));
        match channel.nodes.fetch::<IgnoredAny>(&request).await {
            Err(error) if error.status() != Some(400) => return Err(error),
            Ok(_) | Err(_) => {}
        }
    }
    Ok(())
}

async fn has_caller(channel: &Channel<'_>) -> Result<bool, Error> {
    match read_list::<Membership>(channel.nodes, "api/me/channels").await {
        Ok(own) => Ok(own
            .iter()
            .any(|it| channel.path.ends_with(&it.id.to_string()))),
        // The caller is not a user.
        Err(error) if matches!(error.status(), Some(400 | 401 | 403)) => Ok(false),
        Err(error) => Err(error),
    }
}

async fn read(channel: &Channel<'_>) -> Result<BTreeSet<String>, Error> {
    let members: Vec<Rule> = read_list(channel.nodes, &format!("{}/members", channel.path)).await?;
    Ok(members.into_iter().map(|member| member.username).collect())
}

fn path(channel: &Channel<'_>, user: &str) -> String {
    format!("{}/members/{}", channel.path, encoded(user))
}
