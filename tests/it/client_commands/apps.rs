//! `accord import` of the files that Slack, slackdump and Telegram Desktop write.

use serde_json::{Value, json};

use super::{Room, assert_ends, stdout};
use crate::support::{run, shared};

async fn check(flags: &str, file: &str, expected: &[&str]) {
    let room = Room::new(shared().await).await;
    for _ in 0..2 {
        stdout(
            room.run(&format!("import - --keep-times{flags}"), file)
                .await,
        );
        assert_eq!(room.transcript().await, expected);
    }
}

fn ts(second: u8) -> String {
    format!("16000000{second:02}.000200")
}

fn slack(second: u8, mut fields: Value) -> Value {
    (fields["type"], fields["ts"]) = ("message".into(), ts(second).into());
    fields
}

#[test]
fn every_text_of_a_slack_export_arrives_once() {
    let long = "log ".repeat(9_000);
    let users = json!([{ "id": "U1", "name": "ada", "profile": { "title": "" } }]);
    let line = json!({ "type": "rich_text_section", "elements": [{ "type": "text", "text": "hi " }, { "type": "user", "user_id": "U1" }] });
    let day = json!([
        slack(1, json!({ "user": "U1", "text": "typo" })),
        slack(2, json!({ "user": "U1", "files": [{ "id": "F1" }] })),
        slack(
            3,
            json!({ "subtype": "file_comment", "text": "good", "comment": { "user": "U1" } })
        ),
        slack(
            4,
            json!({ "bot_id": "B1", "text": "", "attachments": [{ "title": "Build", "text": "passed" }] })
        ),
        slack(
            5,
            json!({ "bot_profile": { "name": "bot" }, "blocks": [{ "type": "rich_text", "elements": [line] }] })
        ),
        slack(
            6,
            json!({ "subtype": "message_changed", "user": "U1", "text": "fixed", "original_ts": ts(1) })
        ),
        slack(7, json!({ "user": "U1", "text": "secret" })),
        slack(
            8,
            json!({ "subtype": "message_deleted", "deleted_ts": ts(7) })
        ),
        slack(9, json!({ "text": "notice" })),
        slack(10, json!({ "user": "U1", "text": long })),
        slack(
            11,
            json!({ "subtype": "message_changed", "message": slack(0, json!({ "user": "U1", "text": "early" })) })
        ),
    ]);
    run(120, async move {
        let expected = [
            "ada: early",
            "ada: fixed",
            "ada: good",
            "B1: Build\npassed",
            "bot: hi @ada",
            "unknown: notice",
            &format!("ada: {long}"),
        ];
        check("", &format!("{users}{day}"), &expected).await;
    });
}

#[test]
fn the_threads_of_slackdump_arrive_in_order_of_time() {
    let in_thread = |second, text: &str| {
        slack(
            second,
            json!({ "user": "U1", "text": text, "thread_ts": ts(1) }),
        )
    };
    let mut root = in_thread(1, "root");
    root["slackdump_thread_replies"] =
        json!([root, in_thread(3, "reply"), in_thread(4, "broadcast")]);
    let between = slack(
        2,
        json!({ "user": "U2", "text": "between", "blocks": null }),
    );
    let dump =
        json!({ "channel_id": "C1", "messages": [root, between, in_thread(4, "broadcast")] });
    run(120, async move {
        let file = format!("{dump}{}", json!({ "channel_id": "C1", "messages": null }));
        check(
            "",
            &file,
            &["U1: root", "U2: between", "U1: reply", "U1: broadcast"],
        )
        .await;
    });
}

#[test]
fn every_text_of_a_telegram_chat_arrives() {
    let link = json!({ "type": "text_link", "text": "this", "href": "https://a.example" });
    let mut messages = vec![
        json!({ "from": "Al", "from_id": "user1", "text": ["read ", link, { "type": "bold", "text": "!" }, ""] }),
        json!({ "from": "Al", "from_id": "user2", "text": "quote", "reply_to_message_id": 3, "reply_to_peer_id": "channel9" }),
        json!({ "from": null, "from_id": "user3", "text": "gone" }),
        json!({ "from": "Bo", "text": "", "poll": { "question": "Tea?", "answers": [{ "text": "yes", "voters": 1 }] } }),
        json!({ "from": "é".repeat(70), "text": "long" }),
    ];
    // Summer time ends after the second message.
    for ((id, message), minute) in (1..).zip(&mut messages).zip([40, 50, 10, 20, 55]) {
        (message["id"], message["type"]) = (json!(id), "message".into());
        message["date"] = format!("2020-10-25T02:{minute}:00").into();
    }
    messages.push(json!({ "id": 6, "type": "unsupported" }));
    messages.push(json!({ "id": 7, "type": "service", "date": "2020-10-26T00:00:00", "actor": "Bo", "text": "" }));
    let chat = json!({ "name": "Team", "id": 1, "messages": messages });
    let account = json!({ "chats": { "list": [{ "id": 2, "messages": [] }, chat] } }).to_string();
    run(120, async move {
        let expected = [
            "Al-user1: read this (https://a.example)!",
            "Al-user2: quote",
            "user3: gone",
            "Bo: Tea?\nyes",
            &format!("{}: long", "é".repeat(64)),
        ];
        check("", &chat.to_string(), &expected).await;
        check(" --chat Team", &account, &expected).await;
        let room = Room::new(shared().await).await;
        assert_ends(&room.run("import -", &account).await, 2, "\"Team\" (1)");
    });
}
