//! The author of a write is the user that the request names, and no user shares a name with a key or an agent.

use std::process::Command;

use serde_json::{Value, json};

use super::private::{create_private, ok, open_direct, send, status, team_settings};
use super::{Guarded, RICH, accord, close_code, now, say};
use crate::support::{assert_problem, options, run};

const AGENT: &str = "[[agent]]\nname = 'helper'\nkind = 'builtin'\n";

/// Starts a node with the key `billing`, which acts for users and manages nothing. Also returns the key.
async fn with_backend() -> (Guarded, String) {
    let made = accord("key new --name billing --allow read,write,impersonate".split(' '));
    let (key, section) = made.split_once('\n').unwrap();
    let settings = format!("anonymous = 'read'\n{}{AGENT}{section}\n", team_settings());
    (Guarded::start(1, &settings).await, key.to_owned())
}

#[test]
fn a_user_named_like_a_key_or_an_agent_is_reported_or_refused() {
    run(120, async {
        let it = Guarded::start(
            1,
            &format!("reserve_names = false\n{}{AGENT}", team_settings()),
        )
        .await;
        let tokens = ["admin", "helper"].map(|name| (name, it.token(name)));
        for (name, token) in &tokens {
            let is_reported = async || {
                let cluster = ok(&it.admin, "GET", "/api/cluster", Value::Null).await;
                cluster["problems"].to_string().contains(name)
            };
            assert!(!is_reported().await);
            assert_eq!(
                say(&it.admin.with_token(Some(token)), &it.channel, &[])
                    .await
                    .status,
                201
            );
            assert!(is_reported().await);
        }
        it.cluster.kill_all().unwrap();
        let config = it.cluster.config_path(1);
        let text = std::fs::read_to_string(config).unwrap();
        std::fs::write(
            config,
            text.replace("reserve_names = false", "reserve_names = true"),
        )
        .unwrap();
        super::start(&it.cluster).await;
        for (name, token) in &tokens {
            let api = it.cluster.api(1).with_token(Some(token));
            assert!(
                assert_problem(&say(&api, &it.channel, &[]).await, 401)
                    .detail
                    .contains("reserved")
            );
            assert_eq!(
                close_code(api.connect_raw("/api/connect", &[RICH]).await.unwrap()).await,
                4401
            );
            let mut issue = Command::new(options(1).binary.unwrap());
            issue
                .args(["token", "--user", name, "--config"])
                .arg(config);
            assert!(!issue.output().unwrap().status.success());
        }
        assert_eq!(say(&it.user(1, "ada"), &it.channel, &[]).await.status, 201);
    });
}

#[test]
fn a_backend_writes_for_the_member_that_it_names() {
    run(120, async {
        let (it, key) = with_backend().await;
        let (backend, eve) = (it.admin.with_token(Some(&key)), it.user(1, "eve"));
        let private = create_private(&it.admin, &it.channel.server, &["ada"]).await;
        it.rule(
            "PUT",
            &format!("{}/grants/guest", private.path()),
            &["read"],
        )
        .await;
        for (api, name, refusal) in [
            (&backend, "ada", None),
            (&backend, "guest", Some(403)),
            (&backend, "eve", Some(404)),
            (&eve, "ada", Some(404)),
        ] {
            for (rest, body) in [
                ("messages", json!({"message": "hi", "username": name})),
                (
                    &format!("messages?username={name}"),
                    json!({"message": "hi"}),
                ),
                (
                    "state",
                    json!({"message": {"message": "hi", "username": name}}),
                ),
                (
                    "state",
                    json!({"message": {"message": "hi"}, "username": name}),
                ),
                ("signal", json!({"data": 1, "username": name})),
            ] {
                let answer = send(api, "POST", &format!("{}/{rest}", private.path()), body).await;
                assert_eq!(
                    Some(answer.status).filter(|it| *it >= 300),
                    refusal,
                    "{rest} for {name}"
                );
            }
        }
        assert_problem(&say(&backend, &private, &[]).await, 404);
        let public = format!("{}?username=ada", it.channel.messages());
        assert_problem(
            &send(&eve, "POST", &public, json!({"message": "hi"})).await,
            403,
        );
        for words in [
            "send hi --data {}",
            "edit 5 new",
            "react 5 up",
            "state --set a=1",
            "state",
        ] {
            let mut words = words.split(' ');
            let output = Command::new(options(1).binary.unwrap())
                .args([
                    words.next().unwrap(),
                    &private.server,
                    "secret plans",
                    "--user",
                    "ada",
                ])
                .args(words)
                .env("ACCORD_URLS", format!("http://{}", it.cluster.api_addr(1)))
                .env("ACCORD_TOKEN", &key)
                .output();
            assert!(output.as_ref().unwrap().status.success(), "{output:?}");
        }
        let stored: Vec<Value> = it.admin.all_pages(&private.messages()).await.unwrap();
        assert_eq!(
            Vec::from_iter(stored.iter().map(|it| &it["username"])),
            ["ada"; 5]
        );
    });
}

#[test]
fn a_backend_reaches_only_the_named_user_s_scheduled_messages_and_jobs() {
    run(120, async {
        let (it, key) = with_backend().await;
        let (backend, ada, bea) = (
            it.admin.with_token(Some(&key)),
            it.user(1, "ada"),
            it.user(1, "bea"),
        );
        let private = create_private(&it.admin, &it.channel.server, &["ada", "bea"]).await;
        let direct = open_direct(&ada, &it.channel.server, &["bea"]).await;
        for channel in [&it.channel, &private, &direct] {
            let (list, mut last) = (format!("{}/scheduled", channel.path()), String::new());
            for api in [&bea, &ada, &bea, &ada] {
                let later = json!({"message": "later", "deliver_at": (now() + 3_600) * 1_000});
                last = send(api, "POST", &channel.messages(), later)
                    .await
                    .header("location")
                    .unwrap()
                    .to_owned();
            }
            let job = send(
                &ada,
                "POST",
                &channel.messages(),
                json!({"message": "/helper help"}),
            )
            .await;
            let job = format!(
                "{}/jobs/{}",
                channel.path(),
                job.json::<Value>().unwrap()["id"].as_str().unwrap()
            );
            for api in [&backend, &it.admin] {
                let own: Vec<Value> = api
                    .all_pages(&format!("{list}?username=bea&limit=1"))
                    .await
                    .unwrap();
                assert_eq!(
                    Vec::from_iter(own.iter().map(|it| &it["username"])),
                    ["bea"; 2]
                );
                for (method, path, refusal) in [
                    ("GET", &last, 404),
                    ("DELETE", &last, 403),
                    ("DELETE", &job, 403),
                ] {
                    assert_eq!(
                        status(api, method, &format!("{path}?username=bea")).await,
                        refusal,
                        "{path}"
                    );
                }
            }
            assert_eq!(
                status(&it.admin, "GET", &format!("{list}?username=")).await,
                400
            );
            let last = format!("{last}?username=ada");
            assert_eq!(status(&bea, "GET", &last).await, 403);
            assert_eq!(status(&it.cluster.api(1), "GET", &last).await, 404);
            assert_eq!(status(&backend, "DELETE", &last).await, 204);
        }
    });
}
