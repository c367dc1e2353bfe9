//! Who may call a server's agents and claim their jobs, and what a claim reveals.

use accord_jepsen::{Api, ChannelRef};
use serde_json::{Value, json};

use super::private::{ok, open_direct, open_team, send};
use super::{Guarded, JSON};
use crate::agents::workers::Held;
use crate::support::{assert_problem, run};

const HOUR_MS: u64 = 3_600_000;

async fn define(it: &Guarded, name: &str, mut definition: Value) -> String {
    let agent = format!("/api/servers/{}/agents/{name}", it.channel.server);
    definition["kind"] = json!("worker");
    ok(&it.admin, "PUT", &agent, definition).await;
    agent
}

async fn say(api: &Api, channel: &ChannelRef, text: &str) -> u16 {
    send(api, "POST", &channel.messages(), json!({ "message": text }))
        .await
        .status
}

async fn states(it: &Guarded, channel: &ChannelRef) -> Vec<String> {
    let jobs = ok(
        &it.admin,
        "GET",
        &format!("{}/jobs", channel.path()),
        Value::Null,
    )
    .await;
    let jobs = jobs.as_array().unwrap().iter();
    jobs.map(|job| job["state"].as_str().unwrap().to_owned())
        .collect()
}

#[test]
fn a_claim_reveals_a_direct_conversation_only_to_its_party() {
    run(180, async {
        let it = open_team(1).await;
        let (server, ada, worker) = (&it.channel.server, it.user(1, "ada"), it.user(1, "runner"));
        let earlier = open_direct(&ada, server, &["bea"]).await;
        let triggers = json!({ "triggers": ["command", "direct"], "state": true });
        let (bot, bea) = (
            define(&it, "bot", triggers.clone()).await,
            define(&it, "bea", triggers.clone()).await,
        );
        assert_problem(
            &send(&worker, "POST", &format!("{bot}/claim"), json!({})).await,
            403,
        );
        let in_channel = format!("{}/grants/runner", it.channel.path());
        assert_problem(
            &send(&it.admin, "PUT", &in_channel, json!({ "allow": ["work"] })).await,
            400,
        );
        it.rule(
            "PUT",
            &format!("/api/servers/{server}/grants/runner"),
            &["work"],
        )
        .await;

        // The name of a known user means that user.
        assert_eq!(open_direct(&ada, server, &["bea"]).await, earlier);
        say(&ada, &earlier, "private").await;
        for (claimer, history) in [(&worker, 0), (&it.admin, 3)] {
            say(&ada, &earlier, "/bea hello").await;
            let held = Held::claim(claimer, &bea, HOUR_MS).await;
            assert_eq!(held.job["history"].as_array().unwrap().len(), history);
            assert_eq!(held.job["state"].is_null(), history == 0);
            let writes = json!({ "message": "hi", "state": { "set": { "k": 1 } } });
            let status = held
                .try_act(&it.cluster.api(1), "complete", writes)
                .await
                .status;
            assert_eq!(status, if history == 0 { 403 } else { 200 });
            held.try_act(&it.cluster.api(1), "complete", json!({ "message": "hi" }))
                .await;
        }

        let own = open_direct(&ada, server, &["bot"]).await;
        assert_eq!(
            ok(&ada, "GET", &own.path(), Value::Null).await["agent"],
            "bot"
        );
        assert_eq!(
            say(&it.user(1, "bot"), &own, "I am a user of that name").await,
            404
        );
        say(&ada, &own, "first").await;
        let held = Held::claim(&worker, &bot, HOUR_MS).await;
        let question = held
            .act(&worker, "wait", json!({ "message": "Sure?" }))
            .await;
        let answer = json!({ "message": "yes", "thread": question["question"]["seq"] });
        assert_eq!(
            send(&ada, "POST", &own.messages(), answer).await.status,
            201
        );
        Held::claim(&worker, &bot, HOUR_MS)
            .await
            .act(&worker, "complete", json!({ "message": "ok" }))
            .await;
        say(&ada, &own, "again").await;
        let held = Held::claim(&worker, &bot, HOUR_MS).await;
        held.act(&worker, "wait", json!({ "message": "Sure?" }))
            .await;
        say(&ada, &own, "no").await;
        let held = Held::claim(&worker, &bot, HOUR_MS).await;
        assert_eq!(held.job["input"]["message"], "no");
        held.act(&worker, "complete", json!({ "message": "ok" }))
            .await;
        assert_eq!(states(&it, &own).await, ["done", "done"]);
        say(&ada, &own, "second").await;
        assert_eq!(
            Held::claim(&worker, &bot, HOUR_MS).await.job["history"][0]["message"],
            "first"
        );

        assert_eq!(
            send(&it.admin, "DELETE", &bot, Value::Null).await.status,
            204
        );
        define(&it, "bot", triggers).await;
        say(&ada, &own, "to nobody").await;
        say(&ada, &own, "/bot third").await;
        let held = Held::claim(&worker, &bot, HOUR_MS).await;
        assert_eq!(
            (&held.job["text"], &held.job["history"]),
            (&json!("third"), &json!([]))
        );
    });
}

#[test]
fn callers_and_daily_limits_apply_on_every_node() {
    run(180, async {
        let it = open_team(3).await;
        let limits = json!({ "callers": ["ada", "bea"], "calls_per_user_per_day": 2 });
        let agent = define(&it, "bot", limits).await;
        let (ada, channel) = (it.user(2, "ada"), &it.channel);
        let listed = ok(&ada, "GET", agent.trim_end_matches("/bot"), Value::Null).await;
        assert_eq!(
            (&listed[0]["name"], &listed[0]["callers"]),
            (&json!("bot"), &Value::Null)
        );
        assert_eq!(say(&it.user(3, "eve"), channel, "/bot hi").await, 403);
        let keyed = async |key| {
            let (headers, body) = ([JSON, ("idempotency-key", key)], r#"{"message":"/bot hi"}"#);
            ada.send("POST", &channel.messages(), &headers, body)
                .await
                .unwrap()
                .status
        };
        let mut statuses = Vec::new();
        for key in ["a", "a", "b", "c", "b"] {
            statuses.push(keyed(key).await);
        }
        assert_eq!(statuses, [201, 201, 201, 429, 201]);
        // This write follows the counts in the directory's log, and reaches every node.
        let limits = json!({ "kind": "worker", "calls_per_user_per_day": 2 });
        ok(&it.user(2, "boss --allow manage"), "PUT", &agent, limits).await;
        it.admin.servers().await.unwrap();
        assert_eq!(say(&it.user(1, "ada"), channel, "/bot hi").await, 429);
        assert_eq!(say(&it.user(1, "bea"), channel, "/bot hi").await, 201);
    });
}

#[test]
fn a_ban_ends_the_jobs_of_a_user_or_an_agent() {
    run(180, async {
        let it = open_team(3).await;
        let agent = define(&it, "bot", json!({})).await;
        let server = format!("/api/servers/{}", it.channel.server);
        let (ada, channel) = (it.user(2, "ada"), &it.channel);
        say(&ada, channel, "/bot stay").await;
        let kept = Held::claim(&it.admin, &agent, HOUR_MS).await;
        for (user, scope) in [("u1", "/api"), ("u2", &server), ("u3", &channel.path())] {
            say(&it.user(3, user), channel, "/bot go").await;
            let held = Held::claim(&it.admin, &agent, HOUR_MS).await;
            held.act(&it.admin, "wait", json!({ "message": "Sure?" }))
                .await;
            it.rule("PUT", &format!("{scope}/bans/{user}"), &[]).await;
        }
        assert_eq!(
            states(&it, channel).await,
            ["running", "cancelled", "cancelled", "cancelled"]
        );
        it.rule("PUT", &format!("{server}/bans/bot"), &[]).await;
        kept.assert_lost(&it.admin).await;
        assert_eq!(say(&it.admin, channel, "/bot anyone?").await, 201);
        assert_eq!(states(&it, channel).await, ["cancelled"; 4]);
    });
}

#[test]
fn only_workers_and_managers_see_the_detail_of_a_failure() {
    run(60, async {
        let it = open_team(1).await;
        let (server, ada, worker) = (&it.channel.server, it.user(1, "ada"), it.user(1, "runner"));
        let bot = define(&it, "bot", json!({})).await;
        let grant = format!("/api/servers/{server}/grants/runner");
        it.rule("PUT", &grant, &["read", "work"]).await;
        let direct = open_direct(&ada, server, &["bot"]).await;
        let readers = [
            (&ada, None),
            (&worker, Some("why")),
            (&it.admin, Some("why")),
        ];
        for (channel, readers) in [(&it.channel, &readers[..]), (&direct, &readers[..1])] {
            assert_eq!(say(&ada, channel, "/bot go").await, 201);
            let held = Held::claim(&worker, &bot, HOUR_MS).await;
            let failure = json!({ "error": "broken", "detail": "why", "retry": false });
            held.act(&worker, "fail", failure).await;
            for (api, expected) in readers {
                let job = ok(api, "GET", &held.path, Value::Null).await;
                assert_eq!(job["last_error_detail"].as_str(), *expected);
                let list = format!("{}/jobs", channel.path());
                assert_eq!(ok(api, "GET", &list, Value::Null).await[0], job);
            }
        }
    });
}
