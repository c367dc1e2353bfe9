//! What HTTP itself asks for: methods, types, unknown paths, HEAD and OPTIONS.

use serde_json::{Value, json};

use accord_jepsen::{Api, Channel, ChannelRef, ConnectOptions, Response, raw};

use crate::support::{assert_problem, assert_problem_of, run, shared_apis, shared_channel};

#[test]
fn the_api_says_that_it_is_there_with_and_without_a_slash() {
    run(60, async {
        for api in shared_apis().await {
            for target in ["/api", "/api/"] {
                let response = api.get(target).await.unwrap();
                assert_eq!(response.status, 200);
                assert_eq!(response.json::<Value>().unwrap(), json!({ "api": true }));
                let content_type = response.header("content-type").unwrap();
                assert!(
                    content_type.starts_with("application/json"),
                    "{content_type}"
                );
            }
        }
    });
}

#[test]
fn a_method_that_a_path_does_not_have_is_answered_with_those_it_has() {
    run(60, async {
        let (api, channel) = shared_channel().await;
        let channels = format!("/api/servers/{}/channels", channel.server);
        let cases = [
            ("POST", "/api".to_owned(), "GET"),
            ("DELETE", "/api/servers".to_owned(), "GET"),
            ("PUT", "/api/servers".to_owned(), "POST"),
            ("PATCH", channels, "POST"),
            ("DELETE", channel.messages(), "POST"),
            ("POST", format!("{}?username=ann", channel.connect()), "GET"),
            ("POST", "/livez".to_owned(), "GET"),
        ];
        for (method, target, allowed) in cases {
            let response = api.send(method, &target, &[], "").await.unwrap();
            assert_problem(&response, 405);
            let allow = response.header("allow").unwrap_or("");
            assert!(
                allow.split(',').any(|one| one.trim() == allowed),
                "{method} {target}: Allow: {allow}"
            );
        }
    });
}

#[test]
fn unknown_paths_are_not_found_as_problems() {
    run(60, async {
        let (api, channel) = shared_channel().await;
        let targets = [
            "/api/nothing".to_owned(),
            "/api/servers/".to_owned() + &channel.server + "/nothing",
            channel.path() + "/nothing",
            channel.messages() + "/1/2/3",
        ];
        for target in targets {
            assert_problem(&api.get(&target).await.unwrap(), 404);
        }
    });
}

#[test]
fn head_and_options_are_answered_sanely() {
    run(60, async {
        let (api, channel) = shared_channel().await;
        for target in ["/api", "/api/servers", &channel.messages()] {
            let head = api.send("HEAD", target, &[], "").await.unwrap();
            assert_eq!(head.status, 200, "HEAD {target}");
            assert!(head.body.is_empty());
            let options = api.send("OPTIONS", target, &[], "").await.unwrap();
            assert!(
                matches!(options.status, 200 | 204) || options.header("allow").is_some(),
                "OPTIONS {target}: {}",
                options.status
            );
        }
    });
}

#[test]
fn a_get_at_the_connect_path_without_an_upgrade_is_refused() {
    run(60, async {
        let (api, channel) = shared_channel().await;
        let target = ConnectOptions::plain("ann").target(&channel);
        let response = api.get(&target).await.unwrap();
        assert_problem_of(&response, &[400, 426]);
    });
}

#[test]
fn a_connection_serves_one_request_after_another_also_after_an_error() {
    run(60, async {
        let (api, _) = shared_channel().await;
        let host = api.address();
        let request = format!(
            "GET /api/nothing HTTP/1.1\r\nHost: {host}\r\n\r\n\
             GET /api HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n"
        );
        let echo = raw::send_and_drain(host, request.as_bytes()).await.unwrap();
        let text = String::from_utf8_lossy(&echo.received).into_owned();
        assert!(echo.closed);
        assert!(text.starts_with("HTTP/1.1 404"), "{text}");
        assert!(text.contains("HTTP/1.1 200"), "{text}");
    });
}

#[test]
fn a_slash_at_the_end_of_a_path_says_nothing() {
    run(60, async {
        let (api, channel) = shared_channel().await;
        let body = json!({ "username": "ann", "message": "hello" });
        let target = channel.messages() + "/";
        let posted = api.post_json(&target, &body, &[]).await.unwrap();
        assert_eq!(posted.status, 201, "{}", posted.text());
        let channels = format!("/api/servers/{}/channels/?limit=1", channel.server);
        let listed = api.get(&channels).await.unwrap();
        assert_eq!(listed.json::<Vec<Channel>>().unwrap().len(), 1);
    });
}

/// At a prompt, the next one begins in a line of its own.
#[test]
fn answers_end_their_line() {
    run(60, async {
        let (api, channel) = shared_channel().await;
        for target in [
            "/api",
            "/api/servers",
            "/api/cluster",
            "/api/nothing",
            &channel.messages(),
        ] {
            let answer = api.get(target).await.unwrap();
            assert!(answer.text().ends_with("}\n") || answer.text().ends_with("]\n"));
        }
    });
}

async fn post(api: &Api, channel: &ChannelRef, headers: &[(&str, &str)], body: &str) -> Response {
    let json = [("content-type", "application/json")];
    let headers = [&json, headers].concat();
    api.send("POST", &channel.messages(), &headers, body.to_owned())
        .await
        .unwrap()
}

#[test]
fn a_body_may_begin_with_a_byte_order_mark_and_must_not_be_compressed() {
    run(60, async {
        let (api, channel) = shared_channel().await;
        let body = "\u{feff}{\"username\":\"ann\",\"message\":\"hello\"}";
        let plain = post(&api, &channel, &[("content-encoding", "identity")], body).await;
        assert_eq!(plain.status, 201, "{}", plain.text());
        let packed = post(&api, &channel, &[("content-encoding", "gzip")], body).await;
        let problem = assert_problem(&packed, 415);
        assert!(
            problem.detail.contains("Content-Encoding"),
            "{}",
            problem.detail
        );
        assert_eq!(packed.header("accept-encoding"), Some("identity"));
    });
}

/// RFC 9110, 13.1: a list holds if one of its tags does, and a weak tag is good for reading only.
#[test]
fn what_has_been_read_is_the_condition_of_what_is_written() {
    run(60, async {
        let (api, channel) = shared_channel().await;
        let body = "{\"username\":\"ann\",\"message\":\"hello\"}";
        let tag_of = |answer: &Response| answer.header("etag").unwrap().to_owned();
        let read = api.get(&channel.messages()).await.unwrap();
        let empty = tag_of(&read);
        let first = post(&api, &channel, &[("if-match", &empty)], body).await;
        assert_eq!((first.status, &*tag_of(&first)), (201, "\"1\""));
        let refused = post(&api, &channel, &[("if-match", &empty)], body).await;
        assert_problem(&refused, 412);
        for (listed, status) in [
            ("\"7\", \"1\", \"0\"", 201),
            ("\"7\", \"1\"", 412),
            ("", 400),
            ("W/\"2\"", 412),
            ("W/\"2\", \"2\"", 201),
            ("*", 201),
        ] {
            let answer = post(&api, &channel, &[("if-match", listed)], body).await;
            assert_eq!(answer.status, status, "{listed}: {}", answer.text());
        }
        let target = channel.messages();
        let read = api.get(&target).await.unwrap();
        assert_eq!(tag_of(&read), "\"4\"");
        for (known, status) in [("\"4\"", 304), ("W/\"4\"", 304), ("\"3\"", 200)] {
            let headers = [("if-none-match", known)];
            let answer = api.send("GET", &target, &headers, "").await.unwrap();
            assert_eq!(answer.status, status, "{known}");
            assert_eq!(answer.body.is_empty(), status == 304);
            assert_eq!(tag_of(&answer), "\"4\"");
        }
    });
}

/// RFC 9110, 7.8 and RFC 6455, 4.2.2.
#[test]
fn a_required_upgrade_is_named() {
    run(60, async {
        let (api, channel) = shared_channel().await;
        let target = ConnectOptions::plain("ann").target(&channel);
        let request = raw::upgrade_request(api.address(), target.as_bytes(), "");
        let other = String::from_utf8(request).unwrap();
        let other = other.replace("Sec-WebSocket-Version: 13", "Sec-WebSocket-Version: 8");
        let none = format!("GET {target} HTTP/1.1\r\nHost: accord\r\n\r\n");
        for request in [other, none] {
            let answer = raw::exchange(api.address(), request.as_bytes()).await;
            let answer = answer.unwrap();
            assert_problem(&answer, 426);
            assert_eq!(answer.header("sec-websocket-version"), Some("13"));
            assert_eq!(answer.header("upgrade"), Some("websocket"));
            assert_eq!(answer.header("connection"), Some("upgrade"));
        }
    });
}
