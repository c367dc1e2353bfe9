//! Users who write, export their data, and are deleted. Each request is repeated on random nodes until it succeeds, if
//! necessary until after the healing. A wrong result breaks the contract.

use serde_json::{Value, json};

use super::Client;
use super::changes::requests::{Request, Requests};
use super::changes::{RETRY_PAUSE, pace, pause};
use crate::client::api::link_next;
use crate::world::PROBE_SERVER;

/// A deletion takes longer, so a client does not rest.
const USERS_PER_SECOND: f64 = 1.0;
/// The user whose messages no deletion may touch.
const KEEPER: &str = "keeper";
const KEPT: &str = "kept";

struct Session {
    client: Client,
    requests: Requests,
}

pub(super) async fn run(client: Client) {
    let requests = Requests::new(&client.context);
    Box::pin(Session { client, requests }.delete_users()).await;
}

impl Session {
    async fn delete_users(&mut self) -> Option<()> {
        let messages = self.create_channel().await?;
        let mut phase = self.client.context.phase.clone();
        let mut pace = pace(USERS_PER_SECOND, &mut self.client.rng);
        for number in 0_u64.. {
            let user = format!("{}-{number}", self.client.name);
            Box::pin(self.write_and_delete(&messages, &user)).await?;
            if !pace.wait(&mut phase).await {
                return self.wait_for(&user, &["done"]).await;
            }
        }
        None
    }

    /// Returns the path of its messages.
    async fn create_channel(&mut self) -> Option<String> {
        let Session { client, requests } = self;
        // The `listing` workload ignores servers whose names begin like this.
        let server = json!({"name": format!("{PROBE_SERVER}-{}", client.name)});
        let server = requests.create("/api/servers", server, &mut client.rng);
        let channels = format!("/api/servers/{}/channels", server.await?);
        let channel = requests.create(&channels, json!({"name": client.name}), &mut client.rng);
        Some(format!("{channels}/{}/messages", channel.await?))
    }

    async fn write_and_delete(&mut self, messages: &str, user: &str) -> Option<()> {
        let mut paths = Vec::new();
        for (username, message) in [(user, user), (KEEPER, KEPT)] {
            let body = json!({"username": username, "message": message});
            let post = Request {
                key: Some(format!("{user}-{username}")),
                ..Request::post(messages.to_owned(), body)
            };
            paths.push(format!("{messages}/{}", self.send(&post).await?["seq"]));
        }
        let reaction = Request {
            method: "PUT",
            key: Some(format!("{user}-reaction")),
            ..Request::get(format!("{}/reactions/up?username={user}", paths[1]))
        };
        self.send(&reaction).await?;
        let exported = self.export(user).await?;
        self.expect(
            user,
            "export",
            &exported,
            &json!(["user", user, "reaction"]),
        );

        let deletion = Request {
            method: "DELETE",
            ..Request::get(format!("/api/users/{user}"))
        };
        self.send(&deletion).await?;
        self.wait_for(user, &["erasing", "done"]).await?;
        let mut read = Vec::new();
        for path in paths {
            let it = self.send(&Request::get(path)).await?;
            read.push(json!([it["message"], it["reactions"][0]]));
        }
        let expected = json!([["", null], [KEPT, null]]);
        self.expect(user, "read after the deletion", &json!(read), &expected);
        let exported = self.export(user).await?;
        self.expect(
            user,
            "export after the deletion",
            &exported,
            &json!(["user"]),
        );
        Some(())
    }

    /// Returns the text of each message, and the type of each other item.
    async fn export(&mut self, user: &str) -> Option<Value> {
        let (mut items, mut next) = (Vec::new(), Some(format!("/api/users/{user}/export")));
        while let Some(request) = next.map(Request::get) {
            let response = self
                .requests
                .persist(&request, &mut self.client.rng)
                .await?;
            let page: Vec<Value> = response.json().unwrap_or_default();
            items.extend(
                page.iter()
                    .map(|it| it.get("message").unwrap_or(&it["type"]).clone()),
            );
            next = link_next(&response);
        }
        Some(Value::Array(items))
    }

    async fn wait_for(&mut self, user: &str, states: &[&str]) -> Option<()> {
        let request = Request::get(format!("/api/users/{user}/deletion"));
        loop {
            let progress = self.send(&request).await?;
            if states.iter().any(|state| progress["state"] == *state) {
                return Some(());
            }
            pause(RETRY_PAUSE).await;
        }
    }

    async fn send(&mut self, request: &Request) -> Option<Value> {
        let response = self.requests.persist(request, &mut self.client.rng).await?;
        Some(response.json().unwrap_or_default())
    }

    fn expect(&self, user: &str, what: &str, found: &Value, expected: &Value) {
        if found != expected {
            let context = &self.client.context;
            context.odd(format!(
                "{user}: the {what} has {found} instead of {expected}"
            ));
        }
    }
}
