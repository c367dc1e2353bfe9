//! The requests that concern a whole server: its members, invitations, blocks and external ids.

use std::collections::BTreeSet;

use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::json;

use super::session::Member;
use super::{BLOCKED, Places, Session};
use crate::history::members::{Action, Outcome};
use crate::workload::context::NodeAddress;

#[derive(Debug, Deserialize)]
pub(super) struct Invitation {
    pub id: String,
    /// Only the creation returns it.
    #[serde(default)]
    pub code: String,
    uses: u64,
}

#[derive(Deserialize)]
struct Object {
    id: String,
}

impl Session {
    pub(super) async fn add_to_server(&self, node: NodeAddress, server: &str, user: &str) -> bool {
        let path = format!("/api/servers/{server}/members/{user}");
        let (attempt, answer) = self.send::<()>(node, "PUT", &path, None).await;
        attempt.record(&self.context, user, Action::Join { invitation: None });
        answer.is_some()
    }

    pub(super) async fn remove_from_server(&self, node: NodeAddress, server: &str, user: &str) {
        let path = format!("/api/servers/{server}/members/{user}");
        let (attempt, _) = self.send::<()>(node, "DELETE", &path, None).await;
        attempt.record(&self.context, user, Action::Leave);
    }

    pub(super) async fn list_server_members(
        &self,
        node: NodeAddress,
        server: &str,
    ) -> Option<BTreeSet<String>> {
        let path = format!("/api/servers/{server}/members");
        let (attempt, members) = self.send::<Vec<Member>>(node, "GET", &path, None).await;
        let listed: Option<BTreeSet<_>> =
            members.map(|all| all.into_iter().map(|it| it.username).collect());
        let users = listed.clone().unwrap_or_default();
        self.record(attempt, Action::ListServerMembers { users });
        listed
    }

    /// Reads the public channel. The list before it makes the node apply every acknowledged removal.
    pub(super) async fn visit(&self, node: NodeAddress, places: &Places) {
        let invoked = self.context.clock.now();
        if self.list_own(node, false).await.is_some() {
            let target = places.lobby.messages();
            let (attempt, _) = self.send::<IgnoredAny>(node, "GET", &target, None).await;
            self.record(attempt.since(invoked), Action::Visit);
        }
    }

    pub(super) async fn invite(
        &self,
        node: NodeAddress,
        server: &str,
        uses_max: u64,
    ) -> Option<Invitation> {
        let (path, body) = (
            format!("/api/servers/{server}/invites"),
            json!({"uses_max": uses_max}),
        );
        let (attempt, created) = self
            .send::<Invitation>(node, "POST", &path, Some(body))
            .await;
        let invitation = created.as_ref().map(|it| it.id.clone()).unwrap_or_default();
        self.record(
            attempt,
            Action::Invite {
                invitation,
                uses_max,
            },
        );
        created
    }

    /// `invitation` is the id of one that has a limit.
    pub(super) async fn accept(
        &self,
        node: NodeAddress,
        code: &str,
        invitation: Option<String>,
    ) -> Outcome {
        let (path, body) = ("/api/invites/accept", Some(json!({"code": code})));
        let (attempt, _) = self.send::<IgnoredAny>(node, "POST", path, body).await;
        let outcome = attempt.outcome;
        self.record(attempt, Action::Join { invitation });
        outcome
    }

    pub(super) async fn list_uses(&self, node: NodeAddress, server: &str, id: &str) {
        let path = format!("/api/servers/{server}/invites");
        let (attempt, listed) = self.send::<Vec<Invitation>>(node, "GET", &path, None).await;
        let found = listed.iter().flatten().find(|it| it.id == id);
        let (invitation, uses) = (id.to_owned(), found.map(|it| it.uses));
        self.record(attempt, Action::ListUses { invitation, uses });
    }

    pub(super) async fn set_block(&self, node: NodeAddress, places: &Places, is_on: bool) {
        let channel = places.conversation.channel.clone();
        let (method, action) = match is_on {
            true => ("PUT", Action::Block { channel }),
            false => ("DELETE", Action::Unblock { channel }),
        };
        let path = format!("/api/me/blocks/{BLOCKED}");
        let (attempt, _) = self.send::<()>(node, method, &path, None).await;
        attempt.record(&self.context, BLOCKED, action);
    }

    pub(super) async fn has_block(&self, node: NodeAddress, places: &Places) -> Option<bool> {
        let (attempt, listed) = self
            .send::<Vec<Member>>(node, "GET", "/api/me/blocks", None)
            .await;
        let is_blocked = listed.iter().flatten().any(|it| it.username == BLOCKED);
        let channel = places.conversation.channel.clone();
        attempt.record(
            &self.context,
            BLOCKED,
            Action::ListBlocks {
                channel,
                is_blocked,
            },
        );
        listed.map(|_| is_blocked)
    }

    /// Creates a server or channel, or gets the one that has this external id.
    pub(super) async fn create(
        &self,
        node: NodeAddress,
        collection: &str,
        external_id: &str,
        name: String,
    ) {
        let body = Some(json!({"name": name, "external_id": external_id}));
        let (attempt, object) = self.send::<Object>(node, "POST", collection, body).await;
        let (external_id, id) = (
            external_id.to_owned(),
            object.map(|it| it.id).unwrap_or_default(),
        );
        self.record(attempt, Action::Create { external_id, id });
    }

    pub(super) async fn find(&self, node: NodeAddress, collection: &str, external_id: &str) {
        let target = format!("{collection}?external_id={external_id}");
        let (attempt, listed) = self.send::<Vec<Object>>(node, "GET", &target, None).await;
        let ids = listed.into_iter().flatten().map(|it| it.id).collect();
        let external_id = external_id.to_owned();
        self.record(attempt, Action::Find { external_id, ids });
    }
}
