//! A recovery reuses sequence numbers. Every way of resuming says so, and `accord tail` continues.

use std::fs;
use std::process::Stdio;

use accord_jepsen::{Api, ChannelRef, Cluster, ConnectOptions, Events, post_until_acknowledged};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Command;

use crate::multiplex::{ask, join, next};
use crate::support::{SOON, assert_problem, own_cluster, run};
use crate::writer::{read_whole, wait_caught_up};

async fn post(cluster: &Cluster, channel: &ChannelRef, texts: &[&str]) {
    for text in texts {
        let posted =
            post_until_acknowledged(&[cluster.api(1)], channel, "ann", text, text, SOON).await;
        posted.unwrap();
    }
}

fn succeed(cluster: &Cluster, node: u64, command: &str, arguments: &[&str]) {
    let output = cluster.run_command(node, command, arguments).unwrap();
    assert!(output.status.success(), "{output:?}");
}

async fn rejoin(cluster: &Cluster, node: u64) {
    succeed(cluster, node, "rejoin", &[]);
    cluster.start_node(node).unwrap();
    cluster.wait_ready(node).await.unwrap();
}

fn tail(cluster: &Cluster, channel: &ChannelRef, arguments: &[&str]) -> Command {
    let mut command = Command::new(cluster.binary());
    command
        .args(["tail", &channel.server, &channel.channel, "--json"])
        .args(["--urls", &cluster.api_url(3)])
        .args(arguments)
        .env_clear()
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true);
    command
}

/// Resumes after message 1 with the channel's era in every way, and returns the era.
async fn assert_resumes(api: &Api, channel: &ChannelRef) -> String {
    let page = api.get(&channel.messages()).await.unwrap();
    let era = page.header("accord-era").unwrap().to_owned();
    let query = format!("after=1&era={era}");
    let target = format!("{}?limit=1&{query}", channel.messages());
    let page = api.get(&target).await.unwrap();
    assert!(page.header("link").unwrap().contains(&format!("era={era}")));

    let target = format!("{}/connect?username=ann&{query}", channel.path());
    let rich = ConnectOptions::rich("ann").headers();
    let mut socket = api.connect_raw(&target, rich).await.unwrap();
    assert_eq!(socket.frame().await.unwrap().raw["era"], *era);
    assert_eq!(socket.message().await.unwrap().seq, 2);

    let target = format!("{}/events?{query}", channel.path());
    let mut events = Events::open_at(api.address(), &target, None).await.unwrap();
    assert_eq!(events.next().await.unwrap().frame.raw["era"], *era);
    assert_eq!(events.message().await.unwrap().0, 2);

    let mut socket = api.connect_many("ann").await.unwrap();
    ask(
        &mut socket,
        "join",
        channel,
        json!({"after": 1, "era": era}),
    )
    .await;
    assert_eq!(next(&mut socket, "joined", channel).await["era"], *era);
    assert_eq!(next(&mut socket, "message", channel).await["seq"], 2);
    era
}

async fn assert_refuses(api: &Api, channel: &ChannelRef, era: &str, after: u64) {
    let query = format!("after={after}&era={era}");
    for path in ["messages", "events"] {
        let target = format!("{}/{path}?{query}", channel.path());
        let problem = assert_problem(&api.get(&target).await.unwrap(), 410);
        assert_eq!(problem.kind, "/problems/era-changed");
    }
    let target = format!("{}?era={era}", channel.messages());
    let headers = [("content-type", "application/json")];
    let body = r#"{"username":"ann","message":"refused"}"#;
    assert_problem(
        &api.send("POST", &target, &headers, body).await.unwrap(),
        410,
    );

    for receive in [true, false] {
        let target = format!(
            "{}?username=ann&receive={receive}&{query}",
            channel.connect()
        );
        for options in [ConnectOptions::plain("ann"), ConnectOptions::rich("ann")] {
            let mut socket = api.connect_raw(&target, options.headers()).await.unwrap();
            assert_eq!(socket.until_closed().await.unwrap().code, Some(4410));
        }
    }
    let mut socket = api.connect_many("ann").await.unwrap();
    for (era, status) in [(json!(era), 410), (json!(7), 400)] {
        ask(
            &mut socket,
            "join",
            channel,
            json!({"after": after, "era": era}),
        )
        .await;
        assert_eq!(next(&mut socket, "error", channel).await["status"], status);
    }
    join(&mut socket, channel).await;
}

#[test]
fn listeners_learn_that_a_recovery_has_reused_numbers() {
    run(240, async {
        let cluster = own_cluster(3).await;
        let channel = cluster.api(1).new_channel().await.unwrap();
        post(&cluster, &channel, &["kept-1", "kept-2"]).await;
        let kept = read_whole(&cluster.api(1), &channel).await;
        wait_caught_up(&cluster.api(2), &channel, &kept).await;
        cluster.stop(2, SOON).await.unwrap();
        post(&cluster, &channel, &["lost-3", "lost-4"]).await;
        let old = assert_resumes(&cluster.api(3), &channel).await;
        let mut follower = tail(&cluster, &channel, &["--after", "2"]).spawn().unwrap();
        let mut lines = BufReader::new(follower.stdout.take().unwrap()).lines();
        let mut assert_printed = async |texts: [&str; 2]| {
            for text in texts {
                let line = lines.next_line().await.unwrap().expect("tail goes on");
                assert_eq!(
                    serde_json::from_str::<Value>(&line).unwrap()["message"],
                    text
                );
            }
        };
        assert_printed(["lost-3", "lost-4"]).await;

        for node in [1, 3] {
            cluster.kill(node).unwrap();
            fs::remove_dir_all(cluster.data_dir(node)).unwrap();
        }
        succeed(&cluster, 2, "recover", &["--yes"]);
        cluster.start_node(2).unwrap();
        rejoin(&cluster, 1).await;
        // The head is the old one again before the follower's node returns.
        post(&cluster, &channel, &["new-3", "new-4"]).await;
        rejoin(&cluster, 3).await;

        assert_printed(["new-3", "new-4"]).await;
        follower.start_kill().unwrap();
        let notes = String::from_utf8(follower.wait_with_output().await.unwrap().stderr).unwrap();
        assert!(notes.contains("messages 3 to 4 are lost"), "{notes}");
        let resumed = tail(&cluster, &channel, &["--after", "4", "--era", &old])
            .output()
            .await;
        assert_eq!(resumed.unwrap().status.code(), Some(5));

        let new = assert_resumes(&cluster.api(2), &channel).await;
        assert_ne!(new, old);
        for api in cluster.apis(&[1, 3]) {
            assert_eq!(assert_resumes(&api, &channel).await, new);
            // The second is beyond the head, which must not hide the reason.
            for after in [4, 9] {
                assert_refuses(&api, &channel, &old, after).await;
            }
            let cached = [("if-none-match", "\"4\"")];
            let page = api
                .send("GET", &channel.messages(), &cached, "")
                .await
                .unwrap();
            assert_eq!((page.status, page.header("etag")), (200, Some("\"4\"")));
        }
    });
}
