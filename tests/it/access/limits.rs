//! One who asks too much is refused, and nobody else.

use accord_jepsen::Api;
use serde_json::json;

use super::{Guarded, close_code, say};
use crate::support::{assert_problem, run};

#[test]
fn a_user_who_is_too_fast_is_refused_alone() {
    run(120, async {
        let more = "authenticated = 'write'\n[rates]\nuser_messages_per_second = 1\nuser_connections_max = 1\n";
        let it = Guarded::start(1, more).await;
        let (eve, channel) = (it.user(1, "eve"), &it.channel);
        let mut socket = eve.connect(channel, "eve").await.unwrap();
        assert_eq!(
            close_code(eve.connect(channel, "eve").await.unwrap()).await,
            4429
        );
        let refused = loop {
            let answer = say(&eve, channel, &[]).await;
            if answer.status != 201 {
                break answer;
            }
        };
        assert_problem(&refused, 429);
        assert!(refused.header("retry-after").is_some());
        for _ in 0..1_000 {
            drop(socket.send_text("spam").await);
        }
        assert_eq!(close_code(socket).await, 4429);
        assert_eq!(say(&it.user(1, "ada"), channel, &[]).await.status, 201);
        for _ in 0..20 {
            it.admin
                .post(channel, "eve", "a backend has no limit")
                .await
                .unwrap();
        }
    });
}

#[test]
fn behind_a_proxy_the_address_is_the_client_s() {
    run(120, async {
        let more = "anonymous = 'read'\nanonymous_from = 'loopback'\n[rates]\naddress_requests_per_second = 1\n\
                    address_header = 'X-Forwarded-For'\ntrusted_proxies = ['127.0.0.1']\n";
        let it = Guarded::start(1, more).await;
        let api = it.cluster.api(1);
        let from = async |client| {
            api.send("GET", "/api/servers", &[("x-forwarded-for", client)], "")
                .await
                .unwrap()
                .status
        };
        while from("127.0.0.1, 203.0.113.1").await == 401 {}
        assert_eq!(it.audited("\"status\":429").await["address"], "203.0.113.1");
        assert_eq!((from("203.0.113.2").await, from("::1").await), (401, 200));
    });
}

#[test]
fn appends_count_only_against_their_own_limit() {
    run(120, async {
        let more = "authenticated = 'write'\n[rates]\nuser_appends_per_second = 4\nuser_messages_per_second = 1\n\
                    user_requests_per_second = 1\naddress_requests_per_second = 2\n";
        let it = Guarded::start(1, more).await;
        let (ada, messages) = (it.user(1, "ada"), it.channel.messages());
        let opened = ada
            .post_json(&messages, &json!({ "streaming": true }), &[])
            .await;
        assert_eq!(opened.unwrap().status, 201);
        let append = async |api: &Api, index: u64| {
            let body = json!({ "index": index, "text": "a" });
            api.post_json(&format!("{messages}/1/append"), &body, &[])
                .await
                .unwrap()
        };
        // These are the whole burst, so an append that was charged twice would be refused.
        for index in 0..12 {
            assert_eq!(append(&ada, index).await.status, 200);
        }
        let first_other = async |api: &Api, status| loop {
            let answer = append(api, 0).await;
            if answer.status != status {
                break assert_problem(&answer, 429).detail;
            }
        };
        assert!(first_other(&ada, 200).await.contains("appends"));
        assert_eq!(say(&ada, &it.channel, &[]).await.status, 201);
        let stranger = ada.with_token(Some("invalid"));
        assert!(first_other(&stranger, 401).await.contains("requests"));
    });
}

#[test]
fn signals_count_only_against_their_own_limit_and_never_close_a_socket() {
    run(120, async {
        let more = "authenticated = 'write'\n[rates]\nuser_signals_per_second = 4\nuser_messages_per_second = 1\n\
                    user_requests_per_second = 1\n";
        let it = Guarded::start(1, more).await;
        let (ada, target) = (it.user(1, "ada"), format!("{}/signal", it.channel.path()));
        let signal = async || {
            ada.post_json(&target, &json!({"data": 1}), &[])
                .await
                .unwrap()
        };
        for _ in 0..12 {
            assert_eq!(signal().await.status, 204);
        }
        while signal().await.status != 429 {}
        let mut socket = it.socket(&ada).await;
        for data in ["small".to_owned(), "x".repeat(3_000)] {
            let frame = json!({"type": "signal", "data": data}).to_string();
            socket.send_copies(&frame, 500).await.unwrap();
        }
        socket.send_rich("last", "hello").await.unwrap();
        let answer = socket.find(|frame| (frame.raw["nonce"] == "last").then(|| frame.raw.clone()));
        assert_eq!(answer.await.unwrap()["type"], "ack");
        let (target, body) = (
            format!("{}/state", it.channel.path()),
            json!({"add": {"n": 1}}),
        );
        let mut socket = it.socket(&ada).await;
        let frame = json!({"type": "transact", "add": {"n": 1}}).to_string();
        socket.send_copies(&frame, 20).await.unwrap();
        assert!(
            socket
                .refusal()
                .await
                .unwrap()
                .1
                .detail
                .contains("messages")
        );
        while ada.post_json(&target, &body, &[]).await.unwrap().status != 429 {}
    });
}
