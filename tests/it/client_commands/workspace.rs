//! `accord import` of a Slack workspace.

use std::fs;

use serde_json::{Value, json};
use tempfile::TempDir;

use super::export::lines;
use super::recovery::with_keys_and;
use super::{accord, assert_ends, finish, stdout};
use crate::support::{run, shared};

#[test]
fn a_slack_workspace_arrives_once_with_its_threads_and_members() {
    let root = TempDir::new().unwrap();
    let write = |path: &str, items: Value| {
        let path = root.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, items.to_string()).unwrap();
    };
    let day = |second: u8, text: &str| {
        let ts = format!("170000000{second}.000100");
        json!([{ "type": "message", "ts": ts, "thread_ts": "1700000000.000100", "user": "U1", "text": text }])
    };
    write(
        "users.json",
        json!([{ "id": "U1", "name": "ada" }, { "id": "U2", "name": "bo", "deleted": true }]),
    );
    write(
        "channels.json",
        json!([{ "id": "C1", "name": "qa", "topic": { "value": "Q&amp;A" } }]),
    );
    write(
        "groups.json",
        json!([{ "id": "G1", "name": "board", "members": ["U1", "U2"] }]),
    );
    write("dms.json", json!([{ "id": "D1", "members": ["U1", "U2"] }]));
    for folder in ["qa", "board", "D1"] {
        write(&format!("{folder}/2023-11-14.json"), day(0, "root"));
    }
    let path = root.path().to_str().unwrap();
    run(120, async {
        let strict = shared().await;
        let refused = finish(&mut accord(strict, &["import", "From Slack", path]), "").await;
        assert_ends(&refused, 2, "limits.name_chars_min");
        assert!(
            !stdout(finish(&mut accord(strict, &["servers"]), "").await).contains("From Slack")
        );

        let secret = tempfile::NamedTempFile::new().unwrap();
        fs::write(&secret, "s".repeat(32)).unwrap();
        let more = format!(
            "hmac_secret_file = {:?}\n[limits]\nname_chars_min = 1",
            secret.path()
        );
        let (cluster, _) = with_keys_and(&more).await;
        let mut sign = accord(
            &cluster,
            &["token", "--user", "root", "--allow", "manage,impersonate"],
        );
        let token = stdout(finish(sign.arg("--config").arg(cluster.config_path(1)), "").await);
        let typed = async |line: &str| {
            let mut command = accord(&cluster, &Vec::from_iter(line.split(' ')));
            stdout(finish(command.env("ACCORD_TOKEN", &token), "").await)
        };
        let import = format!("import S {path} --keep-times");
        assert_eq!(
            typed(&import).await,
            "Imported 3 messages into 3 channels.\n"
        );
        typed("settings S board --name b").await;
        write("board/2023-11-15.json", day(1, "<@U2>"));
        write(
            "groups.json",
            json!([{ "id": "G1", "name": "board", "members": ["U1", "U3"] }]),
        );
        assert_eq!(
            typed(&format!("import S board {path} --keep-times")).await,
            "Imported 1 message; 1 already in the channel.\n"
        );
        fs::rename(root.path().join("qa"), root.path().join("old")).unwrap();
        write(
            "channels.json",
            json!([{ "id": "C1", "name": "old" }, { "id": "C2", "name": "qa" }]),
        );
        write("old/2023-11-14.json", day(0, "edited"));
        let bot =
            json!([{ "ts": "1700000002.000100", "username": "ada", "bot_id": "B1", "text": "hi" }]);
        write("qa/2023-11-16.json", bot);
        // An export of a later period, in which a text repeats.
        write("D1/2023-11-14.json", day(3, "root"));
        assert_eq!(
            typed(&import).await,
            "Imported 2 messages into 4 channels; 3 already in the channel.\n"
        );

        let all = lines(&typed("export S").await);
        let select = |kind: &str, fields: &[&str]| {
            let found = all.iter().filter(|line| line["type"] == kind);
            let row = |line: &Value| fields.iter().map(|field| line[field].clone()).collect();
            found.map(row).collect::<Vec<Value>>()
        };
        let channels = select("channel", &["name", "private", "topic"]);
        assert!(channels.contains(&json!(["qa", null, "Q&A"])), "{all:?}");
        assert!(channels.contains(&json!(["b", true, null])), "{all:?}");
        assert!(select("channel", &["users"]).contains(&json!([["ada", "bo"]])));
        let messages = select("message", &["message", "thread", "mentions"]);
        assert!(messages.contains(&json!(["@bo", 1, ["bo"]])), "{all:?}");
        assert!(select("message", &["username"]).contains(&json!(["ada-bot"])));
        let mut members = lines(&typed("export S b").await);
        members.retain(|line| line["type"] == "member");
        assert_eq!((members.len(), &members[0]["username"]), (1, &json!("ada")));
    });
}
