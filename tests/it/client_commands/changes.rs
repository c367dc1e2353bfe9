//! The commands for edits, reactions, threads, streams, search and settings, and `import --keep-times`.

use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdout};

use super::{Room, accord, assert_ends, finish, spawn, stdout};
use crate::support::{SOON, own_cluster, run, shared};

/// A running `accord tail`.
pub struct Tail {
    lines: Lines<BufReader<ChildStdout>>,
    child: Child,
}

impl Tail {
    pub async fn start(room: &Room<'_>, line: &str) -> Tail {
        let mut child = spawn(&mut room.command(line), "").await;
        Tail {
            lines: BufReader::new(child.stdout.take().unwrap()).lines(),
            child,
        }
    }

    async fn line(&mut self) -> String {
        self.lines.next_line().await.unwrap().unwrap()
    }

    pub async fn json(&mut self) -> Value {
        serde_json::from_str(&self.line().await).unwrap()
    }

    pub async fn expect(&mut self, endings: &[&str]) {
        for ending in endings {
            let line = self.line().await;
            assert!(line.ends_with(ending), "{ending}: {line}");
        }
    }
}

impl Room<'_> {
    async fn succeed(&self, lines: &[&str]) {
        for line in lines {
            stdout(self.run(line, "").await);
        }
    }

    /// Runs a command with `--json`, and returns its lines.
    async fn json(&self, line: &str) -> Vec<Value> {
        let printed = stdout(self.run(&format!("{line} --json"), "").await);
        let lines = printed.lines();
        lines
            .map(|line| serde_json::from_str(line).unwrap())
            .collect()
    }

    /// Returns one field of each line of a command's JSON.
    async fn column(&self, line: &str, name: &str) -> Vec<Value> {
        let all = self.json(line).await;
        all.iter().map(|each| each[name].clone()).collect()
    }
}

#[test]
fn messages_are_changed_found_and_read_by_thread() {
    run(120, async {
        let room = Room::new(shared().await).await;
        let data = r#"{"z":12345678901234567890123,"a":1}"#;
        room.succeed(&[
            &format!("send Typo --data {data}"),
            "send needle --thread 1",
            "send secret",
            "edit 1 Needle",
            "react 1 👍/? --user bea",
            "react 1 no",
            "react 1 no --remove",
        ])
        .await;
        assert_ends(&room.run("edit 1 x --user bea", "").await, 4, "");
        assert_ends(&room.run("delete 3 --user bea", "").await, 4, "");
        assert_ends(
            &room.run("react 1 .. --remove", "").await,
            2,
            "a reaction cannot",
        );
        assert_ends(&room.run("send x --data [1]", "").await, 2, "JSON object");
        assert_ends(&room.run("delete 9", "").await, 5, "");
        room.succeed(&["delete 3"]).await;
        assert_ends(&room.run("edit 3", "again").await, 1, "deleted");

        let thread = stdout(room.run("thread 2", "").await);
        let details = format!("~1  edited; replies: 1; 👍/? (1); data: {data}\n");
        assert!(
            thread.contains("ada: Needle\n") && thread.contains(&details),
            "{thread}"
        );
        assert_eq!(room.column("thread 1", "seq").await, [1, 2]);
        assert_eq!(room.column("search NEED", "seq").await, [2, 1]);
        assert_eq!(room.column("search need --before 2", "seq").await, [1]);
        assert_ends(&room.run("search need -n 1", "").await, 0, "--before 2");
        assert!(room.json("search secret").await.is_empty());
        let edited = &room.json("edit 1 --data null").await[0];
        assert_eq!(
            (&edited["message"], edited.get("data")),
            (&json!("Needle"), None)
        );
    });
}

#[test]
fn tail_prints_each_change_once_across_a_failover_and_resumes_by_position() {
    run(180, async {
        let cluster = own_cluster(3).await;
        let room = Room::new(&cluster).await;
        room.succeed(&["send typo", "edit 1 fixed"]).await;
        let mut text = Tail::start(&room, "tail").await;
        let mut frames = Tail::start(&room, "tail --json --changes").await;
        let mut script = Tail::start(&room, "tail --json").await;
        text.expect(&["ada: fixed", "~1  edited"]).await;
        assert_eq!(frames.json().await["type"], "message");
        assert_eq!(script.json().await.get("type"), None);
        room.succeed(&["react 1 ok"]).await;
        text.expect(&["~1  ada added ok (1)"]).await;
        assert_eq!(frames.json().await["pos"], "1.2");

        let mut send = room.command("send --stream").spawn().unwrap();
        let mut input = send.stdin.take().unwrap();
        input.write_all(b"one\ncaf\xc3").await.unwrap();
        text.expect(&["ada: one"]).await;
        cluster.kill(1).unwrap();
        input.write_all(b"\xa9 \x1b\n").await.unwrap();
        drop(input);
        stdout(send.wait_with_output().await.unwrap());
        text.expect(&["| café \\u001b"]).await;
        assert_eq!(script.json().await["message"], "one\ncafé \x1b");
        let mut streamed = frames.json().await["message"].as_str().unwrap().to_owned();
        let cursor = loop {
            let frame = frames.json().await;
            streamed += frame["text"].as_str().unwrap();
            if frame["end"] == true {
                break frame["pos"].as_str().unwrap().to_owned();
            }
        };
        assert_eq!(streamed, "one\ncafé \x1b");

        room.succeed(&["delete 1", "send last"]).await;
        text.expect(&["~1  deleted", "ada: last"]).await;
        assert_eq!(script.json().await["message"], "last");
        let mut resumed =
            Tail::start(&room, &format!("tail --json --changes --after {cursor}")).await;
        for kind in ["deleted", "message"] {
            let frame = resumed.json().await;
            assert_eq!(
                (&frame["type"], &frame),
                (&json!(kind), &frames.json().await)
            );
        }
    });
}

#[test]
fn a_stream_with_bad_input_is_marked_as_interrupted() {
    run(120, async {
        let room = Room::new(shared().await).await;
        let output = room.run("send --stream", b"caf\xc3").await;
        assert_ends(&output, 2, "message 1 is incomplete");
        let message = &room.json("tail --no-follow").await[0];
        assert_eq!(
            (&message["message"], &message["interrupted"]),
            (&json!("caf"), &json!(true))
        );
    });
}

#[test]
fn channels_and_servers_are_renamed_trimmed_and_deleted() {
    run(180, async {
        let cluster = shared().await;
        let room = Room::new(cluster).await;
        stdout(room.run("send --lines", "1\n2\n3\n4").await);
        let changed = &room
            .json("settings --name renamed --topic news --max-messages 2 --max-age 1d")
            .await[0];
        assert_eq!(changed["name"], "renamed");
        assert_eq!(
            changed["retention"],
            json!({ "max_age_ms": 86_400_000, "max_messages": 2 })
        );
        let shown = stdout(room.run("settings", "").await);
        assert!(
            shown.contains("news") && shown.contains("at most 2 messages"),
            "{shown}"
        );
        let trimmed = accord_jepsen::wait_until("the trim", SOON * 3, || async {
            let seqs = room.column("tail --after 0 --no-follow", "seq").await;
            (seqs == [3, 4]).then_some(()).ok_or(format!("{seqs:?}"))
        });
        trimmed.await.unwrap();
        assert_eq!(room.column("tail -n 3 --no-follow", "seq").await, [3, 4]);
        Tail::start(&room, "tail --after 0")
            .await
            .expect(&["ada: 3", "ada: 4"])
            .await;
        assert_ends(&room.run("tail --after 1", "").await, 5, "");
        assert_eq!(
            room.column("settings --keep-forever", "retention").await,
            [json!({})]
        );
        assert_eq!(
            room.column("settings --inherit-retention", "retention")
                .await,
            [Value::Null]
        );

        let typed = async |words: &[&str]| finish(&mut accord(cluster, words), "").await;
        let server = room.channel.server.as_str();
        let delete = ["channels", server, "--delete", "renamed", "--yes"];
        assert_ends(&typed(&delete[..4]).await, 2, "--yes");
        let mut tail = Tail::start(&room, "tail").await;
        tail.expect(&["ada: 3", "ada: 4"]).await;
        // This message arrives on the event stream, so the deletion is an error frame and not an HTTP status.
        stdout(room.run("send --lines", "5").await);
        tail.expect(&["ada: 5"]).await;
        stdout(typed(&delete).await);
        assert_ends(&tail.child.wait_with_output().await.unwrap(), 5, "");
        stdout(typed(&["settings", server, "--name", "To delete"]).await);
        stdout(typed(&["servers", "--delete", "To delete", "--yes"]).await);
        assert_ends(&typed(&["settings", server]).await, 5, "");
    });
}

#[test]
fn a_slack_export_keeps_its_times_and_reads_as_it_did_in_slack() {
    run(120, async {
        let room = Room::new(shared().await).await;
        let file = json!({ "messages": [
            { "ts": "1700000002.000100", "text": "answer", "user": "U1", "thread_ts": "1700000001.250100" },
            { "ts": "1700000001.250100", "text": "a &lt; b, <@U1>", "user": "U1", "user_profile": { "name": "ada" } },
        ]});
        for _ in 0..2 {
            stdout(room.run("import - --keep-times", file.to_string()).await);
        }
        assert_eq!(room.transcript().await, ["ada: a < b, @ada", "ada: answer"]);
        let times = room.column("tail --no-follow", "timestamp").await;
        assert_eq!(times, [1_700_000_001_250_u64, 1_700_000_002_000]);
        for (rows, said) in [
            (
                "a,1600000000",
                "line 2: the time is earlier than the channel's",
            ),
            (
                "a,1700000003\nbo,b,1700000005\nbo,c,1700000004",
                "line 4: the time is earlier than that of line 3",
            ),
            (
                "a,1700000003\nbo,b,2999-01-01T00:00:00Z",
                "line 3: the time 2999",
            ),
            ("a,1700000003\nbo,b,", "line 3: --keep-times needs"),
        ] {
            let csv = format!("user,text,time\nbo,{rows}");
            assert_ends(
                &room.run("import - --keep-times --after 2", csv).await,
                2,
                said,
            );
        }
        assert_eq!(room.transcript().await.len(), 2);
    });
}

#[test]
fn a_copy_keeps_data_threads_and_times() {
    run(120, async {
        let (from, to) = (
            Room::new(shared().await).await,
            Room::new(shared().await).await,
        );
        from.succeed(&[
            "send gone",
            "send root",
            r#"send  --thread 2 --data {"n":1}"#,
            "delete 1",
        ])
        .await;
        let export = stdout(from.run("tail --after 0 --no-follow --json", "").await);
        stdout(to.run("import - --keep-times", export).await);
        let (original, copy) = (from.json("thread 2").await, to.json("thread 1").await);
        assert_eq!(copy.len(), 2);
        for (original, copy) in original.iter().zip(&copy) {
            for name in ["message", "data", "timestamp"] {
                assert_eq!(original[name], copy[name], "{name}");
            }
        }
    });
}
