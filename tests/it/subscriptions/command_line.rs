//! `accord subscriptions` and `accord tail --subscription`.

use serde_json::Value;

use super::room;
use crate::client_commands::{accord, assert_ends, finish, stdout};
use crate::support::{own_cluster, run};

#[test]
fn tail_prints_each_event_once_and_acknowledges_it() {
    run(120, async {
        let cluster = own_cluster(1).await;
        let room = room(&cluster.api(1)).await;
        let server = &room.channel.server;
        let command = async |line: &str| {
            let words: Vec<_> = line.split(' ').collect();
            finish(&mut accord(&cluster, &words), "").await
        };
        room.post(&["one\u{1b}[2J"]).await;
        stdout(
            command(&format!(
                "subscriptions create w --server {server} --from start"
            ))
            .await,
        );
        let listed = stdout(command(&format!("subscriptions list --server {server}")).await);
        let row: Vec<_> = listed.lines().nth(1).unwrap().split_whitespace().collect();
        assert_eq!(row[..4], ["w", "start", "all", "no"]);
        assert!(row[4].starts_with('1'), "{listed}");

        let tail = format!("tail {server} --subscription w --no-follow");
        let text = stdout(command(&tail).await);
        assert!(
            text.contains("channel created") && text.contains("one\\u001b[2J"),
            "{text}"
        );
        room.edit(1, "two").await;
        let line: Value =
            serde_json::from_str(&stdout(command(&format!("{tail} --json")).await)).unwrap();
        assert_eq!(
            [&line["type"], &line["message"], &line["channel"]],
            ["edited", "two", &room.channel.channel]
        );
        room.edit(1, "three\nlines\nlong").await;
        let text = stdout(command(&tail).await);
        assert!(text.contains("~1  edited: three"), "{text}");
        let lines = text.lines().map(|it| it.starts_with(&room.channel.channel));
        assert!(lines.eq([true; 3]), "{text}");
        assert_eq!(stdout(command(&tail).await), "");

        assert_ends(
            &command("tail --subscription w").await,
            5,
            "no such subscription",
        );
        assert_ends(
            &command("subscriptions create w --types typo").await,
            2,
            "typo",
        );
        assert_ends(
            &command("subscriptions delete w").await,
            5,
            "no such subscription",
        );
        stdout(command(&format!("subscriptions delete w --server {server}")).await);
    });
}
