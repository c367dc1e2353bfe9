//! `accord recover` may lose changes and reuse their positions, so no episode runs it. A follower must be told, and
//! must converge again after a reload.

use accord_jepsen::checker::View;
use accord_jepsen::history::changes::{Change, Message, Pos};
use accord_jepsen::{
    Api, ChannelRef, Cluster, ClusterOptions, ConnectOptions, Events, Socket, wait_until,
};
use serde_json::{Value, json};

use super::binary;
use super::scenario::{SOON, run};

#[test]
fn a_follower_reloads_after_a_recovery_has_lost_changes() {
    run(async {
        let options = ClusterOptions {
            binary: binary(),
            ..ClusterOptions::new(3)
        };
        let cluster = Cluster::start(options).await.unwrap();
        let (first, survivor) = (cluster.api(1), cluster.api(2));
        let channel = first.new_channel().await.unwrap();
        first.post(&channel, "ann", "original").await.unwrap();
        let kept = edit(&first, &channel, "kept").await;
        page(&survivor, &channel, kept).await;
        cluster.stop(2, SOON).await.unwrap();
        let lost = edit(&first, &channel, "lost").await;
        let (old_era, _) = page(&first, &channel, lost).await;

        for node in [1, 3] {
            cluster.kill(node).unwrap();
            std::fs::remove_dir_all(cluster.data_dir(node)).unwrap();
        }
        for (node, command, flags) in [
            (2, "recover", &["--yes"][..]),
            (1, "rejoin", &[]),
            (3, "rejoin", &[]),
        ] {
            let output = cluster.run_command(node, command, flags).unwrap();
            assert!(output.status.success(), "{output:?}");
            cluster.start_node(node).unwrap();
        }
        cluster.wait_all_ready().await.unwrap();
        let (era, mut view) = page(&cluster.api(1), &channel, kept).await;
        assert_ne!(era, old_era);
        assert_eq!(view.messages[&1].message, "kept");
        let reused = edit(&cluster.api(3), &channel, "new").await;
        assert_eq!(reused, lost);

        for api in cluster.apis(&cluster.ids()) {
            page(&api, &channel, reused).await;
            assert_cannot_resume(&api, &channel, &old_era, lost).await;
        }
        let mut socket = resume(&cluster.api(3), &channel, &era, view.cursor).await;
        let frame = socket.find(|frame| (frame.raw["type"] == "edited").then(|| frame.raw.clone()));
        let frame = frame.await.unwrap();
        view.apply(reused, &serde_json::from_value::<Change>(frame).unwrap());
        let (_, fresh) = page(&cluster.api(2), &channel, reused).await;
        assert_eq!(view.messages, fresh.messages);
    });
}

async fn assert_cannot_resume(api: &Api, channel: &ChannelRef, era: &str, after: Pos) {
    let mut socket = resume(api, channel, era, after).await;
    assert_eq!(socket.until_closed().await.unwrap().code, Some(4410));

    let mut socket = api.connect_many("ann").await.unwrap();
    let join = json!({
        "type": "join", "server": channel.server, "channel": channel.channel,
        "changes": true, "after": after, "era": era,
    });
    socket.send_json(&join).await.unwrap();
    assert_eq!(socket.refusal().await.unwrap().1.status, 410);

    let id = format!("{era}:{after}");
    let target = format!("{}/events?changes=true", channel.path());
    let events = Events::open_with(
        &Default::default(),
        api.address(),
        &target,
        &[("Last-Event-ID", &id)],
    )
    .await;
    assert_eq!(events.err().map(|(status, _)| status), Some(410));

    let target = format!("{}?changes=true", channel.messages());
    let cached = api
        .send(
            "GET",
            &target,
            &[("if-none-match", &format!("\"{id}\""))],
            "",
        )
        .await;
    assert_eq!(cached.unwrap().status, 200);
}

async fn resume(api: &Api, channel: &ChannelRef, era: &str, after: Pos) -> Socket {
    let target = format!(
        "{}?username=ann&changes=true&after={after}&era={era}",
        channel.connect()
    );
    api.connect_raw(&target, ConnectOptions::rich("ann").headers())
        .await
        .unwrap()
}

/// Edits message 1, and returns the position of the edit.
async fn edit(api: &Api, channel: &ChannelRef, text: &str) -> Pos {
    let target = format!("{}/1?username=ann", channel.messages());
    let headers = [
        ("content-type", "application/json"),
        ("idempotency-key", text),
    ];
    let body: Value = json!({"message": text});
    let edited = wait_until("an edit", SOON, || async {
        match api.send("PATCH", &target, &headers, body.to_string()).await {
            Ok(response) if response.status == 200 => {
                response.header("accord-pos").unwrap().parse()
            }
            other => Err(format!("{other:?}")),
        }
    });
    edited.await.unwrap()
}

/// Waits until the node's own state is at `pos`. Returns the era and the messages.
async fn page(api: &Api, channel: &ChannelRef, pos: Pos) -> (String, View) {
    let target = format!("{}?consistency=stale", channel.messages());
    let response = wait_until("a position", SOON, || async {
        match api.get(&target).await {
            Ok(response) if response.header("accord-pos") == Some(&pos.to_string()) => Ok(response),
            other => Err(format!("{other:?}")),
        }
    });
    let response = response.await.unwrap();
    let messages: Vec<Message> = response.json().unwrap();
    (
        response.header("accord-era").unwrap().to_owned(),
        View::new("ann", pos, &messages),
    )
}
