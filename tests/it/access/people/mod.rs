//! Server members, invitations, blocks, moderation of reactions, and external ids.

mod blocks;
mod durability;
mod external_ids;
mod inbox;
mod invites;
mod members;
mod model;
mod reactions;
mod search;
mod sign_in;
mod users;

use accord_jepsen::{Api, ChannelRef, Response};
use serde_json::{Value, json};

use super::private::{create_private, ok, open_direct, open_team, reference, send, status};
use super::{Guarded, NO_RATES};
use crate::support::{assert_problem, run};

impl Guarded {
    fn server(&self) -> String {
        format!("/api/servers/{}", self.channel.server)
    }

    fn admins(&self) -> [Api; 3] {
        [1, 2, 3].map(|node| self.cluster.api(node).with_token(Some(&self.key)))
    }

    /// Makes the server one for members only, and adds these members.
    async fn admit_only(&self, users: &[&str]) {
        let closed = json!({ "members_only": true });
        let server = ok(&self.admin, "PATCH", &self.server(), closed).await;
        assert_eq!(server["members_only"], true);
        for user in users {
            done(
                &self.admin,
                "PUT",
                &format!("{}/members/{user}", self.server()),
            )
            .await;
        }
    }
}

async fn done(api: &Api, method: &str, path: &str) {
    let answer = send(api, method, path, Value::Null).await;
    assert_eq!(answer.status, 204, "{method} {path}: {}", answer.text());
}

async fn post(api: &Api, channel: &ChannelRef) -> u16 {
    super::say(api, channel, &[]).await.status
}

/// Posts a message, and returns it.
async fn write(api: &Api, channel: &ChannelRef, body: Value) -> Value {
    let answer = send(api, "POST", &channel.messages(), body).await;
    assert_eq!(answer.status, 201, "{}", answer.text());
    answer.json().unwrap()
}

/// Returns one field of each item of a list, which it reads in the smallest pages.
async fn field(api: &Api, path: &str, name: &str) -> Vec<String> {
    let separator = if path.contains('?') { '&' } else { '?' };
    let first = format!("{path}{separator}limit=1");
    let items: Vec<Value> = api.all_pages(&first).await.unwrap();
    let texts = items.iter().map(|item| item[name].as_str().unwrap());
    texts.map(str::to_owned).collect()
}

#[track_caller]
fn assert_kind(answer: &Response, status: u16, kind: &str) {
    assert_problem(answer, status);
    let problem: Value = answer.json().unwrap();
    assert_eq!(problem["type"], format!("/problems/{kind}"));
}
