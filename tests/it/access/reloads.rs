//! SIGHUP reloads token secrets, API keys and rate limits.

use std::fs;

use accord_jepsen::{Api, ClusterOptions, Events, wait_until};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use super::{Guarded, NO_RATES, accord, close_code, say, wait_logged};
use crate::support::{SOON, options, run};

const FIRST: &str = "hmac_secret_file = '$ACCORD_CONFIG_DIR/secret'\n";

impl Guarded {
    /// Starts a node that reads the file which the tests edit.
    async fn reloadable() -> Guarded {
        Guarded::reloadable_nodes(1).await
    }

    async fn reloadable_nodes(nodes: u64) -> Guarded {
        let options = ClusterOptions {
            anonymous_manage: false,
            ..options(nodes)
        };
        Guarded::start_as(options, &format!("authenticated = 'write'\n{NO_RATES}")).await
    }

    /// Edits the file, and waits until the node has read it.
    async fn reload(&self, from: &str, to: &str) {
        let path = self.cluster.config_path(1);
        let text = fs::read_to_string(path).unwrap();
        assert!(text.contains(from), "{text}");
        fs::write(path, text.replacen(from, to, 1)).unwrap();
        let before = self.metric("reloads_total").await;
        let pid = Pid::from_raw(self.cluster.pid(1).unwrap().cast_signed());
        kill_process(pid.unwrap(), Signal::HUP).unwrap();
        let reloaded = wait_until("the reload", SOON, || async {
            let count = self.metric("reloads_total").await;
            (count > before).then_some(()).ok_or(count.to_string())
        });
        reloaded.await.unwrap();
    }

    async fn metric(&self, name: &str) -> f64 {
        let name = format!("accord_config_{name}");
        self.cluster.api(1).metric(&name).await.unwrap()
    }

    async fn problems(&self) -> String {
        let overview = self.admin.get("/api/cluster").await.unwrap();
        overview.json::<Value>().unwrap()["problems"].to_string()
    }

    async fn posts(&self, api: &Api) -> u16 {
        say(api, &self.channel, &[]).await.status
    }

    async fn events(&self, credential: &str) -> Events {
        let target = format!("{}/events?token={credential}", self.channel.path());
        let address = self.cluster.api_addr(1);
        Events::open_at(address, &target, None).await.unwrap()
    }
}

async fn assert_ends_with_401(mut events: Events) {
    while events.next().await.unwrap().frame.raw["status"] != 401 {}
    assert_eq!(events.next().await.unwrap_err(), "the stream has ended");
}

#[test]
fn a_rotation_signs_out_only_those_who_keep_the_removed_secret() {
    run(120, async {
        let it = Guarded::reloadable().await;
        let old_token = it.token("ada");
        let old = it.cluster.api(1).with_token(Some(&old_token));
        let (mut stale, mut renewing) = (it.socket(&old).await, it.socket(&old).await);
        let mut events = it.events(&old_token).await;

        fs::write(it.cluster.directory().join("new"), "n".repeat(32)).unwrap();
        let second = FIRST.replace("hmac_", "hmac_second_");
        let both = FIRST.replace("/secret", "/new") + &second;
        it.reload(FIRST, &both).await;
        let new_token = it.token("ada");
        let new = it.cluster.api(1).with_token(Some(&new_token));
        assert_eq!([it.posts(&old).await, it.posts(&new).await], [201, 201]);
        stale.messages(2).await.unwrap();
        events.message().await.unwrap();
        renewing.messages(2).await.unwrap();
        let renewal = json!({ "type": "auth", "token": new_token });
        renewing.send_json(&renewal).await.unwrap();
        while renewing.frame().await.unwrap().raw["type"] != "authenticated" {}

        it.reload(&second, "").await;
        assert_eq!(close_code(stale).await, 4401);
        assert_ends_with_401(events).await;
        assert_eq!([it.posts(&old).await, it.posts(&new).await], [401, 201]);
        renewing.message().await.unwrap();
        it.audited("the key that signed the token was removed")
            .await;
        assert_eq!(it.problems().await, "[]");

        // The same path with other contents.
        fs::write(it.cluster.directory().join("new"), "m".repeat(32)).unwrap();
        it.reload("", "").await;
        assert_eq!(close_code(renewing).await, 4401);
    });
}

#[test]
fn the_peers_report_a_node_with_another_secret() {
    run(120, async {
        let it = Guarded::reloadable_nodes(3).await;
        let token = it.token("ada --allow manage");
        let urls = [1, 2, 3].map(|node| it.cluster.api_url(node)).join(",");
        let status_becomes = async |code, text: &str| {
            let seen = wait_until(text, SOON, || async {
                let mut status = tokio::process::Command::new(it.cluster.binary());
                status
                    .args(["status", "--urls", &urls])
                    .env("ACCORD_TOKEN", &token);
                let output = status.output().await.unwrap();
                let printed = String::from_utf8_lossy(&output.stdout);
                let is_expected = output.status.code() == Some(code)
                    && printed.matches(text).count() == 1
                    && printed.matches(env!("CARGO_PKG_VERSION")).count() == 3;
                is_expected.then_some(()).ok_or(format!("{output:?}"))
            });
            seen.await.unwrap();
        };
        fs::write(it.cluster.directory().join("other"), "o".repeat(32)).unwrap();
        it.reload("/secret'", "/other'").await;
        status_becomes(
            6,
            "token secrets: one value on node 1; another on nodes 2 and 3",
        )
        .await;
        let counted = wait_until("the metric", SOON, || async {
            let metrics = it.cluster.api(2).get("/metrics").await.unwrap().text();
            let is_counted = metrics.contains("accord_problems{code=\"settings-differ\"} 1");
            is_counted.then_some(()).ok_or(metrics)
        });
        counted.await.unwrap();
        it.reload("/other'", "/secret'").await;
        status_becomes(0, "healthy").await;
    });
}

#[test]
fn an_api_key_is_added_changed_and_removed() {
    run(120, async {
        let it = Guarded::reloadable().await;
        let made = accord("key new --name billing --allow read".split(' '));
        let (key, section) = made.split_once('\n').unwrap();
        let billing = it.cluster.api(1).with_token(Some(key));
        assert_eq!(it.posts(&billing).await, 401);
        it.reload("[audit]", &format!("{section}\n[audit]")).await;
        assert_eq!(it.posts(&billing).await, 403);

        let mut socket = it.socket(&billing).await;
        it.reload(r#"["read"]"#, r#"["read", "write"]"#).await;
        assert_eq!(it.posts(&billing).await, 201);
        socket.message().await.unwrap();
        it.reload(r#"["read", "write"]"#, "[]").await;
        assert_eq!(close_code(socket).await, 4403);

        it.reload("allow = []", r#"allow = ["read"]"#).await;
        let (socket, events) = (it.socket(&billing).await, it.events(key).await);
        let multiplexed = billing.connect_many("billing").await.unwrap();
        let mut other = it.socket(&it.admin).await;
        it.reload(section, "").await;
        assert_eq!(close_code(socket).await, 4401);
        assert_eq!(close_code(multiplexed).await, 4401);
        assert_ends_with_401(events).await;
        assert_eq!(it.posts(&billing).await, 401);
        assert_eq!(it.posts(&it.admin).await, 201);
        other.message().await.unwrap();
    });
}

#[test]
fn rate_limits_are_enabled_changed_and_disabled() {
    run(120, async {
        let it = Guarded::reloadable().await;
        let ada = it.user(1, "ada");
        let (slow, fast) = ("messages_per_second = 1\n", "messages_per_second = 999\n");
        it.reload("enabled = false\n", &format!("user_{slow}"))
            .await;
        while it.posts(&ada).await != 429 {}
        for (from, to) in [(slow, fast), (fast, &format!("{slow}enabled = false\n"))] {
            it.reload(from, to).await;
            for _ in 0..10 {
                assert_eq!(it.posts(&ada).await, 201);
            }
        }
    });
}

#[test]
fn an_invalid_file_changes_nothing_and_is_reported() {
    run(120, async {
        let it = Guarded::reloadable().await;
        let ada = it.user(1, "ada");
        let mut socket = it.socket(&ada).await;
        fs::write(it.cluster.directory().join("new"), "n".repeat(32)).unwrap();
        let replaced = FIRST.replace("/secret", "/new");
        for (mistake, named) in [
            ("hmac_second_secret_file = '/no/secret'", "/no/secret"),
            ("leway_ms = 1", "leway_ms"),
        ] {
            let invalid = format!("{replaced}{mistake}\n");
            it.reload(FIRST, &invalid).await;
            assert_eq!(it.metric("reload_failing").await, 1.0);
            assert!(it.problems().await.contains(named));
            wait_logged(&it.cluster, named).await;
            assert_eq!(it.posts(&ada).await, 201);
            socket.message().await.unwrap();
            it.reload(&invalid, FIRST).await;
            assert_eq!(it.metric("reload_failing").await, 0.0);
        }

        it.reload(FIRST, &format!("{FIRST}issuer = 'other'\n"))
            .await;
        assert!(it.problems().await.contains("settings: auth.issuer"));
        assert_eq!(it.metric("restart_keys").await, 1.0);
        assert_eq!(it.posts(&ada).await, 201);
        it.reload("issuer = 'other'\n", "").await;
        assert_eq!(it.problems().await, "[]");
    });
}
