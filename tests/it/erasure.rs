//! Removed text leaves every file of every running node, and retention frees disk space.

#[path = "../../storage/tests/store/files.rs"]
pub mod files;

use accord_jepsen::{Api, ChannelRef, Cluster, ClusterOptions, RaftOptions, wait_until};
use serde_json::{Value, json};

use crate::logical_hash::agreed_hashes;
use crate::support::{SOON, options, run, started};
use crate::writer::{fill, read_whole, wait_caught_up};
use files::Files;

/// A due time that no test reaches.
const DAY_MS: u64 = 24 * 60 * 60 * 1000;

/// Returns a text that is unique to `name`. It repeats itself, so compression hides it.
pub fn text(name: &str) -> String {
    format!("[{name}]").repeat(12)
}

/// Sends a request as the user ann, and checks the status of the response.
async fn call(api: &Api, method: &str, target: &str, body: Value, status: u16) -> Value {
    let headers = [("content-type", "application/json")];
    let body = Some(body).filter(|body| !body.is_null());
    let body = body.map(|body| body.to_string()).unwrap_or_default();
    let target = format!("{target}?username=ann");
    let response = api.send(method, &target, &headers, body).await.unwrap();
    assert_eq!(
        response.status,
        status,
        "{method} {target}: {}",
        response.text()
    );
    response.json().unwrap_or_default()
}

/// Posts a message, and returns its path.
pub async fn post(api: &Api, channel: &ChannelRef, mut body: Value) -> String {
    body["username"] = "ann".into();
    let message = call(api, "POST", &channel.messages(), body, 201).await;
    format!("{}/{}", channel.messages(), message["seq"])
}

pub async fn delete(api: &Api, target: &str) {
    call(api, "DELETE", target, Value::Null, 204).await;
}

pub fn path_of(channel: &ChannelRef) -> String {
    format!(
        "/api/servers/{}/channels/{}",
        channel.server, channel.channel
    )
}

/// Waits until `api` sees `nodes` nodes up, and none of them has a pending erasure.
pub async fn wait_erased(api: &Api, nodes: usize) {
    let erased = wait_until("no pending erasures", SOON * 2, || async {
        let response = api
            .get("/api/cluster")
            .await
            .map_err(|error| error.to_string())?;
        let view: Value = response.json().unwrap();
        let idle = view["nodes"].as_array().unwrap().iter();
        let idle = idle.filter(|node| node["erasures_pending"] == 0).count();
        match view["erasures_pending"] == 0 && idle == nodes {
            true => Ok(()),
            false => Err(view["nodes"].to_string()),
        }
    });
    erased.await.unwrap();
}

pub async fn request_erasure(api: &Api) {
    let response = api
        .send("POST", "/api/cluster/erase", &[], "")
        .await
        .unwrap();
    assert_eq!(response.status, 202, "{}", response.text());
}

/// Waits until each of the named texts is in a node's files, or else until none is.
pub async fn wait_for_files(cluster: &Cluster, node: u64, names: &[&str], are_stored: bool) {
    let reached = wait_until("the texts in the files", SOON * 2, || async {
        let files = Files::read(cluster.data_dir(node));
        let other = names
            .iter()
            .find(|name| files.with(&text(name)).is_empty() == are_stored);
        other.map_or(Ok(()), |name| Err(format!("node {node}: {name}")))
    });
    reached.await.unwrap();
}

fn assert_erased(cluster: &Cluster, node: u64, names: &[&str]) {
    let files = Files::read(cluster.data_dir(node));
    for name in names {
        let found = files.with(&format!("[{name}]"));
        assert!(found.is_empty(), "{name} is in {found:?}");
    }
    assert!(!files.with(&text("kept")).is_empty(), "node {node}");
}

/// Writes each text that [`REMOVED`] names, and removes it. Returns the channel that is left.
async fn write_and_remove(api: &Api, channel: &ChannelRef, unchanged: &ChannelRef, first: &str) {
    delete(api, first).await;
    let edited = post(api, channel, json!({ "message": text("edited") })).await;
    for name in ["first edit", "kept edit"] {
        call(api, "PATCH", &edited, json!({ "message": text(name) }), 200).await;
    }
    let streamed = json!({ "message": text("stream start"), "streaming": true });
    let streamed = post(api, channel, streamed).await;
    for (index, name) in ["append 0", "append 1"].into_iter().enumerate() {
        let append = json!({ "index": index, "text": text(name), "end": index == 1 });
        call(api, "POST", &format!("{streamed}/append"), append, 200).await;
    }
    // The deletion must not share a snapshot or a review with its target in every case.
    fill(std::slice::from_ref(api), channel, "between", 30).await;
    delete(api, &streamed).await;
    let mut retried = 0;
    for _ in 0..3 {
        retried = api
            .post_keyed(channel, "ann", &text("retried"), "key")
            .await
            .unwrap()
            .seq;
    }
    delete(api, &format!("{}/{retried}", channel.messages())).await;

    let stale = [("if-match", "\"99\"")];
    let refused = api
        .post_with(unchanged, "ann", &text("refused"), &stale)
        .await;
    assert_eq!(refused.unwrap_err().status(), Some(412));
    let now_ms = api
        .get("/api/cluster")
        .await
        .unwrap()
        .json::<Value>()
        .unwrap()["timestamp"]
        .as_u64();
    let later = json!({ "username": "ann", "message": text("cancelled"), "deliver_at": now_ms.unwrap() + DAY_MS });
    let scheduled = call(api, "POST", &unchanged.messages(), later, 202).await;
    let id = scheduled["id"].as_str().unwrap();
    delete(api, &format!("{}/scheduled/{id}", path_of(unchanged))).await;
}

const REMOVED: [&str; 10] = [
    "deleted",
    "data",
    "edited",
    "first edit",
    "stream start",
    "append 0",
    "append 1",
    "retried",
    "refused",
    "cancelled",
];

async fn erases_on_request(fast_path: bool) {
    let cluster = started(ClusterOptions {
        raft: RaftOptions {
            snapshot_after_entries: Some(10),
            snapshot_keep_entries: Some(2),
            idle_ms: Some(300),
            ..RaftOptions::default()
        },
        environment: vec![("ACCORD_FAST_PATH".into(), fast_path.to_string())],
        ..options(3)
    })
    .await;
    let api = cluster.api(1);
    let (channel, unchanged) = (
        api.new_channel().await.unwrap(),
        api.new_channel().await.unwrap(),
    );
    let first = json!({ "message": text("deleted"), "data": { "secret": text("data") } });
    let first = post(&api, &channel, first).await;
    api.post(&channel, "ann", &text("kept")).await.unwrap();
    wait_caught_up(&cluster.api(3), &channel, &read_whole(&api, &channel).await).await;

    // Node 3 keeps its first entries, and gets the rest by a snapshot, so it never applies their deletion.
    cluster.stop(3, SOON).await.unwrap();
    for channel in [&channel, &unchanged] {
        read_whole(&api, channel).await;
    }
    write_and_remove(&api, &channel, &unchanged, &first).await;
    fill(&cluster.apis(&[1]), &channel, "after", 40).await;
    // An openraft leader postpones its purge while it retries a follower, so the other node must be the sender.
    let leader = api.leader_of(&channel, SOON).await.unwrap();
    cluster.stop(leader, SOON).await.unwrap();
    cluster.restart(3).await.unwrap();
    read_whole(&cluster.api(3), &channel).await;
    let sent = wait_until("a snapshot for node 3", SOON, || async {
        let logs = cluster.log(1) + &cluster.log(2);
        logs.contains("sent a snapshot").then_some(()).ok_or(logs)
    });
    sent.await.unwrap();
    cluster.restart(leader).await.unwrap();
    let whole = read_whole(&api, &channel).await;
    read_whole(&cluster.api(3), &unchanged).await;
    // A restart moves node 2's texts into SST files and spare journal segments.
    cluster.restart(2).await.unwrap();
    for node in cluster.ids() {
        wait_for_files(&cluster, node, &REMOVED, true).await;
    }
    let hashes = agreed_hashes(&cluster, &channel, whole.len() as u64).await;
    assert!(api.metric("accord_erasures_pending").await.unwrap() >= 2.0);

    request_erasure(&api).await;
    wait_erased(&cluster.api(2), 3).await;
    for node in cluster.ids() {
        assert_erased(&cluster, node, &REMOVED);
        assert_eq!(read_whole(&cluster.api(node), &channel).await, whole);
    }
    assert_eq!(
        agreed_hashes(&cluster, &channel, whole.len() as u64)
            .await
            .1,
        hashes.1
    );
    cluster.kill(1).unwrap();
    fill(&cluster.apis(&[2, 3]), &channel, "later", 4).await;
}

#[test]
fn removed_text_leaves_all_files_on_request() {
    run(240, erases_on_request(true));
}

#[test]
fn removed_text_leaves_all_files_without_the_fast_path() {
    run(240, erases_on_request(false));
}

/// Erasure blanks the last entry, so it purges the whole log. A needless snapshot would leave data to erase.
#[test]
fn a_leadership_transfer_after_an_erasure_sends_no_snapshot() {
    run(240, async {
        let cluster = started(options(3)).await;
        let api = cluster.api(1);
        let channel = api.new_channel().await.unwrap();
        api.post(&channel, "ann", &text("kept")).await.unwrap();
        let stale = [("if-match", "\"99\"")];
        let refused = api.post_with(&channel, "ann", "refused", &stale).await;
        assert_eq!(refused.unwrap_err().status(), Some(412));
        request_erasure(&api).await;
        wait_erased(&api, 3).await;

        let leader = api.leader_of(&channel, SOON).await.unwrap();
        let logged = cluster.log(leader).len();
        cluster.stop(leader, SOON).await.unwrap();
        let others = cluster.apis(&cluster.others(leader));
        fill(&others, &channel, "later", 2).await;
        let log = cluster.log(leader);
        assert!(!log[logged..].contains("sent a snapshot"), "{log}");
    });
}

#[test]
fn a_node_that_missed_a_deletion_and_a_request_erases_when_it_returns() {
    run(240, async {
        let cluster = started(options(3)).await;
        let api = cluster.api(1);
        let channel = api.new_channel().await.unwrap();
        let secret = post(&api, &channel, json!({ "message": text("deleted") })).await;
        api.post(&channel, "ann", &text("kept")).await.unwrap();
        let doomed = api.new_channel().await.unwrap();
        api.post(&doomed, "ann", &text("in a deleted channel"))
            .await
            .unwrap();
        for (channel, name) in [(&doomed, "deleted name"), (&channel, "old name")] {
            let settings = json!({ "topic": text(name) });
            call(&api, "PATCH", &path_of(channel), settings, 200).await;
            read_whole(&cluster.api(3), channel).await;
        }
        cluster.api(3).servers().await.unwrap();
        cluster.stop(3, SOON).await.unwrap();
        read_whole(&api, &channel).await;
        api.servers().await.unwrap();
        delete(&api, &secret).await;
        delete(&api, &path_of(&doomed)).await;
        call(
            &api,
            "PATCH",
            &path_of(&channel),
            json!({ "topic": null }),
            200,
        )
        .await;
        let removed = [
            "deleted",
            "in a deleted channel",
            "deleted name",
            "old name",
        ];
        request_erasure(&api).await;
        wait_erased(&api, 2).await;
        assert_erased(&cluster, 2, &removed);
        wait_for_files(&cluster, 3, &removed, true).await;

        // After these restarts the channel sleeps, and no node remembers what node 3 has missed.
        for node in [1, 2, 3] {
            cluster.restart(node).await.unwrap();
        }
        wait_erased(&api, 3).await;
        assert_erased(&cluster, 3, &removed);
    });
}

#[test]
fn trimmed_text_is_erased_unasked_and_a_follower_behind_the_floor_catches_up() {
    run(240, async {
        let cluster = started(ClusterOptions {
            environment: vec![("ACCORD_ERASE_WITHIN_MS".into(), "2000".into())],
            ..options(3)
        })
        .await;
        let api = cluster.api(1);
        let channel = api.new_channel().await.unwrap();
        api.post(&channel, "ann", &text("trimmed")).await.unwrap();
        let streamed = post(&api, &channel, json!({ "streaming": true })).await;
        read_whole(&cluster.api(3), &channel).await;
        cluster.stop(3, SOON).await.unwrap();
        fill(&cluster.apis(&[1]), &channel, "missed", 20).await;
        api.post(&channel, "ann", &text("kept")).await.unwrap();
        // This entry follows the floor, although its message is trimmed.
        let append = json!({ "index": 0, "text": text("trimmed append"), "end": true });
        call(&api, "POST", &format!("{streamed}/append"), append, 200).await;
        let removed = ["trimmed", "trimmed append"];
        wait_for_files(&cluster, 1, &removed, true).await;
        wait_for_files(&cluster, 3, &removed[..1], true).await;
        let retention = json!({ "retention": { "max_messages": 2 } });
        call(&api, "PATCH", &path_of(&channel), retention, 200).await;
        for node in [1, 2] {
            wait_for_files(&cluster, node, &removed, false).await;
        }

        cluster.restart(3).await.unwrap();
        wait_for_files(&cluster, 3, &removed, false).await;
        wait_for_files(&cluster, 3, &["kept"], true).await;
        let page = api.messages(&channel, "").await.unwrap();
        assert_eq!(page.len(), 2);
        agreed_hashes(&cluster, &channel, page[0].seq).await;
    });
}

#[test]
fn the_names_of_former_members_leave_every_file() {
    run(180, async {
        let cluster = started(options(3)).await;
        let api = &cluster.api(1);
        let channels = api.new_channels("names", 2).await.unwrap();
        let names = ["qzx-of-deleted", "wvk-who-left", "jyp-who-stays"];
        let member = |channel: usize, name| format!("{}/members/{name}", channels[channel].path());
        for (channel, name) in [0, 1, 1].into_iter().zip(names) {
            let target = format!("{}?username={name}", member(channel, name));
            assert_eq!(api.send("PUT", &target, &[], "").await.unwrap().status, 204);
        }
        let leave = format!("{}?username={}", member(1, names[1]), names[1]);
        for (target, expected) in [
            (leave, [true, false, true]),
            (channels[0].path(), [false, false, true]),
        ] {
            assert_eq!(
                api.send("DELETE", &target, &[], "").await.unwrap().status,
                204
            );
            request_erasure(api).await;
            wait_erased(api, 3).await;
            for node in cluster.ids() {
                let files = Files::read(cluster.data_dir(node));
                assert_eq!(names.map(|name| !files.with(name).is_empty()), expected);
            }
        }
    });
}
