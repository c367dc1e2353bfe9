//! `accord status`, `servers`, `channels`, `tail`, `send` and `import` against real clusters.

mod apps;
mod changes;
mod cluster;
mod export;
mod recovery;
mod state;
mod workspace;

use std::process::{Output, Stdio};

use accord_jepsen::{Api, ChannelRef, Cluster, ClusterOptions, wait_until};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;
use tokio::process::{Child, Command};

use crate::support::{SOON, options, own_cluster, run, shared, started};
use crate::writer::{Writer, read_whole};

/// Always with the cluster's own addresses: the default ones may belong to a developer's cluster.
pub fn accord(cluster: &Cluster, arguments: &[&str]) -> Command {
    let urls: Vec<_> = cluster
        .ids()
        .into_iter()
        .map(|node| cluster.api_url(node))
        .collect();
    let mut command = Command::new(cluster.binary());
    command
        .args(arguments)
        .env_clear()
        .env("ACCORD_URLS", urls.join(","))
        .env("USER", "ada");
    command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true);
    command
}

pub async fn spawn(command: &mut Command, input: impl AsRef<[u8]>) -> Child {
    let mut child = command.spawn().unwrap();
    child
        .stdin
        .take()
        .unwrap()
        .write_all(input.as_ref())
        .await
        .unwrap();
    child
}

pub async fn finish(command: &mut Command, input: impl AsRef<[u8]>) -> Output {
    spawn(command, input)
        .await
        .wait_with_output()
        .await
        .unwrap()
}

#[track_caller]
pub fn stdout(output: Output) -> String {
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[track_caller]
pub fn assert_ends(output: &Output, code: i32, said: &str) {
    assert_eq!(output.status.code(), Some(code), "{output:?}");
    assert!(
        String::from_utf8_lossy(&output.stderr).contains(said),
        "{said}: {output:?}"
    );
}

/// A file of several authors whose texts repeat, and the transcript that it must give.
fn sample(count: usize) -> (String, Vec<String>) {
    let record = |number| {
        let (user, text) = (
            format!("user{}", number % 3),
            format!("text {}", number % 100),
        );
        (
            format!("{}\n", json!({ "username": user, "message": text })),
            format!("{user}: {text}"),
        )
    };
    (0..count).map(record).unzip()
}

/// A new channel, watched through the last node, which no test kills.
struct Room<'a> {
    cluster: &'a Cluster,
    api: Api,
    channel: ChannelRef,
}

impl<'a> Room<'a> {
    async fn new(cluster: &'a Cluster) -> Room<'a> {
        let api = cluster.api(cluster.ids().pop().unwrap());
        let channel = api.new_channel().await.unwrap();
        Room {
            cluster,
            api,
            channel,
        }
    }

    fn command(&self, line: &str) -> Command {
        let mut words: Vec<_> = line.split(' ').collect();
        words.splice(
            1..1,
            [self.channel.server.as_str(), self.channel.channel.as_str()],
        );
        accord(self.cluster, &words)
    }

    async fn run(&self, line: &str, input: impl AsRef<[u8]>) -> Output {
        finish(&mut self.command(line), input).await
    }

    async fn transcript(&self) -> Vec<String> {
        let messages = read_whole(&self.api, &self.channel).await;
        messages
            .iter()
            .map(|each| format!("{}: {}", each.username, each.message))
            .collect()
    }

    async fn wait_for_seq(&self, seq: u64) {
        let reached = wait_until("messages", SOON, || async {
            match self.api.messages(&self.channel, "limit=1").await.as_deref() {
                Ok([newest]) if newest.seq >= seq => Ok(()),
                other => Err(format!("{other:?}")),
            }
        });
        reached.await.unwrap();
    }
}

#[test]
fn servers_and_channels_go_by_name() {
    run(120, async {
        let cluster = shared().await;
        let typed = async |words: &[&str]| finish(&mut accord(cluster, words), "").await;
        let created = stdout(typed(&["servers", "--create", "Café / CLI"]).await);
        assert_eq!(
            stdout(typed(&["servers", "--create", "Cafe\u{301} / CLI"]).await),
            created
        );
        stdout(typed(&["channels", "Café / CLI", "--create", "general"]).await);
        let send = ["send", "Café / CLI", "general", "Hello", "--key", "once"];
        assert_eq!(stdout(typed(&send).await), stdout(typed(&send).await));
        let listed = stdout(typed(&["channels", "Café / CLI", "--json"]).await);
        assert_eq!(
            serde_json::from_str::<Value>(&listed).unwrap()[0]["name"],
            "general"
        );
        assert_ends(
            &typed(&["tail", "Café / CLI", "other"]).await,
            5,
            "no channel \"other\"",
        );
        let twin = cluster.api(1).create_server("Café / CLI").await.unwrap();
        assert_ends(&typed(&send).await, 2, &twin.id);
    });
}

#[test]
fn commands_that_run_together_create_one_server() {
    run(120, async {
        let cluster = shared().await;
        let mut commands = Vec::new();
        for name in ["Race", " Race "].repeat(4) {
            commands.push(spawn(&mut accord(cluster, &["servers", "--create", name]), "").await);
        }
        let mut created = Vec::new();
        for command in commands {
            created.push(stdout(command.wait_with_output().await.unwrap()));
        }
        assert!(
            created.iter().all(|each| *each == created[0]),
            "{created:?}"
        );
    });
}

/// Refuses the next post, whose body must be flat JSON, and returns its idempotency key.
async fn refuse_post(listener: &TcpListener, status: u16) -> String {
    let mut stream = BufReader::new(listener.accept().await.unwrap().0);
    let mut request = Vec::new();
    stream.read_until(b'}', &mut request).await.unwrap();
    let answer = format!("HTTP/1.1 {status} Refused\r\ncontent-length: 0\r\n\r\n");
    stream.write_all(answer.as_bytes()).await.unwrap();
    let request = String::from_utf8(request).unwrap().to_lowercase();
    let (_, rest) = request.split_once("idempotency-key: ").unwrap();
    rest.lines().next().unwrap().to_owned()
}

#[test]
fn send_keeps_its_key_and_names_it_if_any_outcome_is_unknown() {
    run(120, async {
        let room = Room::new(shared().await).await;
        for (first, is_unknown) in [(507, false), (504, true)] {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let line = format!("send hi --urls {}", listener.local_addr().unwrap());
            let send = spawn(&mut room.command(&line), "").await;
            let key = refuse_post(&listener, first).await;
            assert_eq!(refuse_post(&listener, 403).await, key);
            let output = send.wait_with_output().await.unwrap();
            assert_eq!(output.status.code(), Some(4), "{output:?}");
            let said = String::from_utf8_lossy(&output.stderr);
            assert_eq!(said.contains(&key), is_unknown, "{said}");
        }
    });
}

#[test]
fn a_dash_reads_standard_input() {
    run(120, async {
        let room = Room::new(shared().await).await;
        stdout(room.run("send -", "two\nlines\n").await);
        stdout(room.run("send - --lines", "-\nold").await);
        stdout(room.run("edit 3 - --data {}", "new").await);
        assert_ends(&room.run("send text --lines", "").await, 2, "with a text");
        assert_ends(&room.run("send -", b"caf\xe9").await, 2, "UTF-8 at byte 4");
        let expected = ["ada: two\nlines", "ada: -", "ada: new"];
        assert_eq!(room.transcript().await, expected);
    });
}

#[test]
fn send_reports_bad_lines_and_continues() {
    run(120, async {
        let room = Room::new(shared().await).await;
        let mut input = b"first\r\n\ncaf\xe9\n".to_vec();
        // Above the limits of a message, of a request and of the command. The last line break ends a full read.
        for bytes in [20_000, 70_000, 3 << 20, (1 << 20) - 1] {
            input.extend("x".repeat(bytes).bytes().chain(*b"\n"));
        }
        input.extend(b"last");
        let output = room.run("send --lines", input).await;
        for number in 3..=7 {
            assert_ends(&output, 2, &format!("line {number} is skipped: "));
        }
        assert_ends(&output, 2, "skipped 5 lines of 8");
        assert_eq!(room.transcript().await, ["ada: first", "ada: last"]);
    });
}

#[test]
fn commands_ignore_proxy_variables_and_redirects() {
    run(120, async {
        let room = Room::new(shared().await).await;
        let node = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let other = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        other.set_nonblocking(true).unwrap();
        let other_url = format!("http://{}", other.local_addr().unwrap());
        let mut command = room.command(&format!("send hi --urls {}", node.local_addr().unwrap()));
        for variable in ["http_proxy", "HTTP_PROXY", "all_proxy", "ALL_PROXY"] {
            command.env(variable, &other_url);
        }
        let send = spawn(&mut command, "").await;
        let mut stream = BufReader::new(node.accept().await.unwrap().0);
        stream.read_until(b'}', &mut Vec::new()).await.unwrap();
        let redirect =
            format!("HTTP/1.1 307 Moved\r\nlocation: {other_url}\r\ncontent-length: 0\r\n\r\n");
        stream.write_all(redirect.as_bytes()).await.unwrap();
        assert_ends(&send.wait_with_output().await.unwrap(), 1, "307");
        assert!(other.accept().is_err());
    });
}

#[test]
fn a_message_cannot_steer_the_terminal() {
    run(120, async {
        let room = Room::new(shared().await).await;
        let text = "\x1b[2J\r\u{9b}\x7f\u{202e}\nsecond line";
        let receipt = stdout(room.run("send --user \x07eve", text).await);
        let json = stdout(room.run("tail --no-follow --json", "").await);
        for printed in [&receipt, &json] {
            assert!(
                printed.chars().all(|char| matches!(char, '\n' | ' '..='~')),
                "{printed:?}"
            );
        }
        assert!(receipt.ends_with("  | second line\n"), "{receipt}");
        assert_eq!(
            serde_json::from_str::<Value>(&json).unwrap()["message"],
            text
        );
    });
}

#[test]
fn status_follows_the_loss_of_nodes() {
    run(180, async {
        let cluster = own_cluster(3).await;
        for (node, code, health) in [(1, 0, "healthy"), (2, 6, "degraded"), (3, 3, "unavailable")] {
            let reported = wait_until(health, SOON, || async {
                let output = finish(&mut accord(&cluster, &["status"]), "").await;
                let is_said = String::from_utf8_lossy(&output.stdout).contains(health);
                (is_said && output.status.code() == Some(code))
                    .then_some(())
                    .ok_or(format!("{output:?}"))
            });
            reported.await.unwrap();
            cluster.kill(node).unwrap();
        }
        assert_ends(
            &finish(&mut accord(&cluster, &["servers"]), "").await,
            3,
            "--urls",
        );
    });
}

#[test]
fn the_commands_explain_a_node_that_cannot_start() {
    run(180, async {
        let cluster = own_cluster(3).await;
        let config = cluster.config_path(3).to_str().unwrap();
        let check = ["check", "--node", "3", "--config", config];
        let ask = async |words: &[&str]| finish(&mut accord(&cluster, words), "").await;
        stdout(ask(&check).await);
        cluster.kill(3).unwrap();
        stdout(ask(&check).await);
        let database = cluster.data_dir(3).join("db");
        let manifest = std::fs::read_to_string(database.join("CURRENT")).unwrap();
        std::fs::write(database.join(manifest.trim()), [7; 100]).unwrap();
        assert_ends(&ask(&check).await, 1, manifest.trim());

        let refused = wait_until("a refusal in JSON", SOON, || async {
            let output = ask(&["cluster", "stoppable", "--node", "1", "--json"]).await;
            let printed: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
            let is_refused = printed["stoppable"] == false && printed["groups"] == 1;
            (is_refused && output.status.code() == Some(3))
                .then_some(())
                .ok_or(format!("{output:?}"))
        });
        refused.await.unwrap();
    });
}

#[test]
fn send_and_tail_outlive_their_node_and_a_closed_pipe() {
    run(180, async {
        let cluster = own_cluster(3).await;
        let room = Room::new(&cluster).await;
        let mut tail = spawn(&mut room.command("tail --after 0"), "").await;
        let mut lines = BufReader::new(tail.stdout.take().unwrap()).lines();
        let input: String = (1..=300).map(|number| format!("{number}\r\n\n")).collect();
        let mut send = spawn(&mut room.command("send --lines"), input).await;
        drop(send.stdout.take());
        for number in 1..=300 {
            let line = lines.next_line().await.unwrap().unwrap();
            assert!(
                line.ends_with(&format!("ada: {number}")),
                "{number}: {line}"
            );
            if number == 50 {
                cluster.kill(1).unwrap();
            }
        }
        stdout(send.wait_with_output().await.unwrap());
        assert_eq!(room.transcript().await.len(), 300);
        drop(lines);
        stdout(tail.wait_with_output().await.unwrap());
    });
}

#[test]
fn an_import_outlives_its_own_death_and_that_of_its_node() {
    run(240, async {
        let cluster = own_cluster(3).await;
        let room = Room::new(&cluster).await;
        let (file, expected) = sample(6_000);
        let mut first = spawn(&mut room.command("import -"), &file).await;
        room.wait_for_seq(200).await;
        first.kill().await.unwrap();
        let second = spawn(&mut room.command("import -"), &file).await;
        room.wait_for_seq(2_500).await;
        cluster.kill(1).unwrap();
        stdout(second.wait_with_output().await.unwrap());
        let third = stdout(room.run("import -", &file).await);
        assert_eq!(third, "Imported 0 messages; 6000 already in the channel.\n");
        assert_eq!(room.transcript().await, expected);
    });
}

#[test]
fn a_channel_in_use_needs_after_and_keeps_the_order() {
    run(120, async {
        let room = Room::new(shared().await).await;
        let writer = Writer::start(vec![room.api.clone()], &room.channel, "bea");
        room.wait_for_seq(1).await;
        let (file, expected) = sample(50);
        assert_ends(&room.run("import -", &file).await, 2, "--after");
        for _ in 0..2 {
            stdout(room.run("import - --after 1", &file).await);
        }
        writer.finish().await;
        let mut transcript = room.transcript().await;
        transcript.retain(|line| !line.starts_with("bea"));
        assert_eq!(transcript, expected);
    });
}

#[test]
fn a_writer_that_intrudes_on_an_import_causes_no_loss_or_repetition() {
    run(240, async {
        let room = Room::new(shared().await).await;
        let (file, mut expected) = sample(1_000);
        let import = spawn(&mut room.command("import -"), &file).await;
        room.wait_for_seq(1).await;
        room.api.post(&room.channel, "bea", "hi").await.unwrap();
        stdout(import.wait_with_output().await.unwrap());
        expected.push("bea: hi".to_owned());
        expected.sort();
        let mut transcript = room.transcript().await;
        transcript.sort();
        assert_eq!(transcript, expected);
    });
}

#[test]
fn an_export_is_imported_with_its_replies_and_calls_no_agent() {
    run(120, async {
        let extra = "[[agent]]\nname = 'accord'\nkind = 'builtin'\n".to_owned();
        let cluster = started(ClusterOptions {
            extra,
            ..options(1)
        })
        .await;
        let (from, to) = (Room::new(&cluster).await, Room::new(&cluster).await);
        stdout(from.run("send --lines", "/shrug\n/roll 2d6").await);
        from.wait_for_seq(3).await;
        let export = stdout(from.run("tail --after 0 --no-follow --json", "").await);
        assert_ends(&to.run("import -", export).await, 0, "leading space");
        let copy = read_whole(&to.api, &to.channel).await;
        assert_eq!(
            to.transcript().await,
            [
                "ada:  /shrug",
                "ada:  /roll 2d6",
                &from.transcript().await[2]
            ]
        );
        assert_eq!(copy[2].reply_to.as_ref(), Some(&copy[1].id));
    });
}

#[test]
fn files_are_read_as_people_save_them() {
    let utf16 = "\u{feff}user\ttext\r\nzoë\t\"a, \"\"b\"\"\r\nc\"\r\nbo\t42\r\n";
    let utf16: Vec<u8> = utf16.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let texts = [
        "\u{feff}sep=;\r\nChat log;;\r\n\r\nUser Name;Message;\r\nzoë;\"a, \"\"b\"\"\nc\";\r\n;;\r\nbo;42;",
        r#"[{"seq":2,"username":"bo","message":42},{"seq":1,"username":"zoë","message":"a, \"b\"\nc"}]"#,
        r#"{"messages":[{"author":{"name":"zoë"},"content":"a, \"b\"\nc"},{"content":""},
                        {"user":"U1","user_profile":{"name":"bo"},"text":"42"}]}"#,
    ];
    run(120, async {
        for file in texts.map(str::as_bytes).into_iter().chain([&utf16[..]]) {
            let room = Room::new(shared().await).await;
            stdout(room.run("import -", file).await);
            assert_eq!(room.transcript().await, ["zoë: a, \"b\"\nc", "bo: 42"]);
        }
    });
}

#[test]
fn a_bad_file_names_line_and_cause_and_writes_nothing() {
    let (csv, json) = (
        "user,text\nada,\"o\nk\"\n",
        "{\"user\":\"ada\",\"text\":\"ok\"}\n\n",
    );
    let long = format!("bo,{}", "x".repeat(20_000));
    let cases: [(&str, &[u8], &str); 9] = [
        (
            csv,
            b"bo,\"open\nada,next",
            "line 4: a double quote is never closed",
        ),
        (csv, b"bo,one, two", "line 4: 3 fields"),
        (csv, b"bo,caf\xe9", "line 4: this is not UTF-8"),
        (csv, b",hello", "line 4: the field \"username\""),
        (csv, long.as_bytes(), "line 4: A message must have"),
        (json, b"{\"text\":\"cut", "line 3: invalid JSON"),
        (
            json,
            b"{\"text\":[]}",
            "line 3: the field \"text\" must be a string",
        ),
        (json, b"[{}]", "item 1 of the list from line 3"),
        ("", b"ada,hello", "header row"),
    ];
    run(120, async {
        let room = Room::new(shared().await).await;
        for (good, bad, said) in cases {
            assert_ends(
                &room.run("import -", [good.as_bytes(), bad].concat()).await,
                2,
                said,
            );
        }
        assert_eq!(
            stdout(room.run("import - --dry-run", csv).await),
            "Would import 1 message.\n"
        );
        assert!(room.transcript().await.is_empty());
    });
}

#[test]
fn an_import_waits_for_the_rate_limit() {
    run(120, async {
        let extra = "[rates]\naddress_messages_per_second = 3\n".to_owned();
        let cluster = started(ClusterOptions {
            extra,
            ..options(1)
        })
        .await;
        let room = Room::new(&cluster).await;
        let (file, expected) = sample(20);
        assert_ends(&room.run("import -", file).await, 0, "slowing down");
        assert_eq!(room.transcript().await, expected);
    });
}

#[test]
fn a_guarded_cluster_needs_its_authority_and_a_token() {
    run(120, async {
        let cluster = started(ClusterOptions {
            secure: true,
            ..options(1)
        })
        .await;
        let room = Room::new(&cluster).await;
        let mut sign = accord(
            &cluster,
            &["token", "--user", "user0", "--allow", "read,write"],
        );
        let token = stdout(finish(sign.env("ACCORD_CONFIG", cluster.config_path(1)), "").await);
        let trusting = async |line: &str, token: &str, input: &str| {
            let mut command = room.command(line);
            command.env("ACCORD_CA_FILE", cluster.directory().join("tls/ca.pem"));
            finish(command.env("ACCORD_TOKEN", token), input).await
        };
        assert_ends(&room.run("send hi", "").await, 3, "--ca-file");
        assert_ends(&trusting("send hi", "", "").await, 4, "ACCORD_TOKEN");
        assert_ends(
            &trusting("import -", &token, &sample(4).0).await,
            4,
            "impersonate",
        );
        stdout(trusting("send hi", &token, "").await);
        assert_eq!(room.transcript().await, ["user0: hi"]);
    });
}
