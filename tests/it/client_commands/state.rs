//! `accord state`, and the state in `accord tail`.

use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};

use super::changes::Tail;
use super::{Room, assert_ends, stdout};
use crate::support::{run, shared};

#[test]
fn state_is_read_and_changed_atomically() {
    run(120, async {
        let room = Room::new(shared().await).await;
        let create = r#"state --set a=b="c=d" --set gone=null --add n=-2 --if n=null --key once"#;
        for _ in 0..2 {
            assert_eq!(stdout(room.run(create, "").await), "version 0.1\nn = -2\n");
        }
        let refused = [
            ("--set n=1 --if n=null", 7, "version"),
            ("--set n=1 --add a=b=1", 1, "integer"),
            ("--set n=text", 2, "needs quotes"),
            ("--add n=1 --add n=2", 2, "twice"),
            ("--add n=0.5", 2, "KEY=INTEGER"),
            ("--if n=", 2, "KEY=VERSION"),
            ("--prefix n --delete n", 2, "cannot be used with"),
        ];
        for (flags, code, said) in refused {
            assert_ends(&room.run(&format!("state {flags}"), "").await, code, said);
        }
        let update = "state --add n=5 --delete gone --if n=0.1 --json";
        let receipt: Value = serde_json::from_str(&stdout(room.run(update, "").await)).unwrap();
        assert_eq!(receipt, json!({ "pos": "0.2", "sums": { "n": 3 } }));
        assert_eq!(
            stdout(room.run("state", "").await),
            "KEY  VERSION  VALUE\na=b  0.1      \"c=d\"\nn    0.2      3\n"
        );
        let exact = "state --set \x1b&=[\n12345678901234567890123]";
        stdout(room.run(exact, "").await);
        assert_eq!(
            stdout(room.run("state --prefix \x1b& --json", "").await).trim_end(),
            r#"{"pos":"0.3","values":{"\u001b&":{"value":[12345678901234567890123],"version":"0.3"}}}"#
        );
    });
}

#[test]
fn tail_prints_state_changes_and_skips_signals() {
    run(120, async {
        let room = Room::new(shared().await).await;
        stdout(room.run("state --set turn=1", "").await);
        let mut text = Tail::start(&room, "tail --after 0").await;
        let mut frames = Tail::start(&room, "tail --after 0 --json --changes").await;
        text.expect(&["~  state: turn = 1"]).await;
        assert_eq!(frames.json().await["set"], json!({ "turn": 1 }));

        let path = format!("{}/signal?username=bea", room.channel.path());
        let signal = json!({ "data": { "pos": "9" } });
        let response = room.api.post_json(&path, &signal, &[]).await;
        assert_eq!(response.unwrap().status, 204);

        stdout(room.run("state --delete turn", "").await);
        stdout(room.run("send done", "").await);
        text.expect(&["~  state: turn deleted", "ada: done"]).await;
        assert_eq!(frames.json().await["deleted"], json!(["turn"]));
        assert_eq!(frames.json().await["message"], "done");
    });
}

/// Uses a scripted node, because a real one sends a snapshot unasked only after thousands of deletions.
#[test]
fn tail_reads_a_snapshot_of_the_largest_state() {
    run(120, async {
        let room = Room::new(shared().await).await;
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let values = (0..10_000).map(|key| format!(r#""{key}":"{}""#, "x".repeat(940)));
        let snapshot = format!(
            r#"{{"type":"state","pos":"0","snapshot":true,"updated":"0.9","set":{{{}}},"deleted":[]}}"#,
            values.collect::<Vec<_>>().join(",")
        );
        let deep = "[".repeat(500) + &"]".repeat(500);
        let frames = [
            snapshot,
            format!(r#"{{"type":"signal","username":"bea","data":{deep}}}"#),
            r#"{"type":"state","pos":"0.9","set":{"included":1},"deleted":[]}"#.to_owned(),
            r#"{"type":"state","pos":"0.10","set":{"huge":1e999},"deleted":[]}"#.to_owned(),
        ];
        let events = frames.map(|frame| format!("data: {frame}\n\n")).concat();
        let mut tail = Tail::start(&room, &format!("tail --after 0 --urls {address}")).await;
        let serve = async {
            for body in ["[]", &events] {
                let mut stream = BufReader::new(listener.accept().await.unwrap().0);
                while stream.read_line(&mut String::new()).await.unwrap() > "\r\n".len() {}
                let response = format!("HTTP/1.0 200 OK\r\n\r\n{body}");
                stream.write_all(response.as_bytes()).await.unwrap();
            }
        };
        let expected = ["state: replaced by 10000 keys", "state: huge = 1e999"];
        tokio::join!(serve, tail.expect(&expected));
    });
}
