//! One server fills a pool of the node, and another server is still served. The pools' metrics show when one is full.

use std::net::SocketAddr;

use accord_jepsen::{
    Api, ChannelRef, Cluster, ClusterOptions, ConnectOptions, NodePlace, skip_even_in_ci,
    wait_until,
};
use futures_util::future::join_all;
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpSocket, TcpStream};

use crate::cgroup::Cgroup;
use crate::memory::peak_bytes;
use crate::state::transact;
use crate::support::{SOON, options, run, started};

const MEMORY_BYTES: usize = 256 << 20;
/// The keys of a large state, which has about 7 MB. That is more than the kernel buffers for one connection.
const KEYS: usize = 7_000;

async fn cluster(options: ClusterOptions, memory_bytes: usize) -> Cluster {
    let extra = format!("[runtime]\nmemory_bytes = {memory_bytes}\n");
    started(ClusterOptions { extra, ..options }).await
}

async fn fill_state(api: &Api, channel: &ChannelRef) {
    let keys: Vec<String> = (0..KEYS).map(|key| format!("shape/{key}")).collect();
    for keys in keys.chunks(50) {
        let set: Value = keys
            .iter()
            .map(|key| (key.clone(), "x".repeat(1_000)))
            .collect();
        transact(api, channel, json!({ "set": set })).await;
    }
}

/// Sends a request, and reads nothing.
async fn stall(address: SocketAddr, request: &[u8]) -> TcpStream {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(4_096).unwrap();
    let mut stream = socket.connect(address).await.unwrap();
    stream.write_all(request).await.unwrap();
    stream
}

async fn pool(api: &Api, figure: &str, pool: &str) -> f64 {
    let name = format!("accord_pool_{figure}{{pool=\"{pool}\"}}");
    api.metric(&name).await.unwrap()
}

async fn wait_for(api: &Api, figure: &str, name: &str, is_reached: impl Fn(f64) -> bool) {
    let what = format!("{figure} of {name}");
    let reached = wait_until(&what, SOON, || async {
        let value = pool(api, figure, name).await;
        is_reached(value).then_some(()).ok_or(value.to_string())
    });
    reached.await.unwrap();
}

#[test]
fn slow_downloads_hold_their_memory_and_leave_some_for_another_server() {
    run(180, async {
        let cluster = cluster(options(1), MEMORY_BYTES).await;
        let (api, address) = (cluster.api(1), cluster.api(1).address());
        let (busy, quiet) = (api.new_channel().await, api.new_channel().await);
        let (busy, quiet) = (busy.unwrap(), quiet.unwrap());
        fill_state(&api, &busy).await;
        for _ in 0..50 {
            api.post(&quiet, "ann", &"x".repeat(200)).await.unwrap();
        }
        let get = |route| {
            format!(
                "GET {}/{route} HTTP/1.1\r\nHost: {address}\r\n\r\n",
                busy.path()
            )
        };
        let target = format!("{}?username=bob&state=true", busy.connect());
        let protocol = "Sec-WebSocket-Protocol: accord.v1\r\n";
        let upgrade = accord_jepsen::raw::upgrade_request(address, target.as_bytes(), protocol);
        let over_http = [get("state"), get("events?state=true")].map(String::into_bytes);
        for request in over_http.into_iter().chain([upgrade]) {
            let first = stall(address, &request).await;
            wait_for(&api, "used", "responses", |bytes| bytes > 7e6).await;
            let others = join_all((0..30).map(|_| stall(address, &request))).await;
            wait_for(&api, "waiting", "responses", |reads| reads >= 29.0).await;

            let page = api.get(&quiet.messages()).await.unwrap();
            assert_eq!(page.json::<Vec<Value>>().unwrap().len(), 50);
            let resume = ConnectOptions::rich("ann").after(40);
            let mut socket = api.connect_with(&quiet, &resume).await.unwrap();
            assert_eq!(socket.messages(10).await.unwrap().len(), 10);
            let used = pool(&api, "used", "responses").await;
            assert!(used > 7e6 && used < pool(&api, "capacity", "responses").await);

            drop((first, others));
            wait_for(&api, "waiting", "responses", |reads| reads == 0.0).await;
            wait_for(&api, "used", "responses", |bytes| bytes == 0.0).await;
        }
    });
}

#[test]
fn many_readers_of_a_large_state_stay_within_the_memory_limit_with_or_without_a_replica() {
    run(300, async {
        let options = ClusterOptions {
            replication: 1,
            ..options(2)
        };
        let cluster = cluster(options, MEMORY_BYTES).await;
        let channel = cluster.api(1).new_channel().await.unwrap();
        fill_state(&cluster.api(1), &channel).await;
        let target = format!("{}/state", channel.path());
        for api in cluster.apis(&[1, 2]) {
            let read = || async { api.get(&target).await.map(|it| it.status).ok() };
            let statuses = join_all((0..60).map(|_| read())).await;
            assert!(statuses.contains(&Some(200)), "{statuses:?}");
            assert!(statuses.iter().flatten().all(|it| [200, 503].contains(it)));
            wait_for(&api, "used", "responses", |bytes| bytes == 0.0).await;
        }
        let peaks = [1, 2].map(|node| peak_bytes(&cluster, node));
        assert!(peaks.iter().all(|peak| *peak < MEMORY_BYTES), "{peaks:?}");
    });
}

/// The node finds the limit by itself, and the kernel kills it if it needs more.
#[test]
fn the_largest_reads_of_many_clients_stay_within_a_kernel_limit() {
    const READERS: usize = 40;
    let cgroup = match Cgroup::create(MEMORY_BYTES) {
        Ok(cgroup) => cgroup,
        Err(reason) => return skip_even_in_ci(reason),
    };
    run(300, async {
        let places = vec![NodePlace {
            prefix: cgroup.prefix().into(),
            ..NodePlace::default()
        }];
        let cluster = started(ClusterOptions {
            places,
            ..options(1)
        })
        .await;
        let (api, address) = (cluster.api(1), cluster.api(1).address());
        assert!(cgroup.contains(cluster.pid(1).unwrap()));
        assert!(pool(&api, "capacity", "responses").await <= (MEMORY_BYTES / 16) as f64);
        let channel = api.new_channel().await.unwrap();
        fill_state(&api, &channel).await;
        for _ in 0..300 {
            api.post(&channel, "ann", &"x".repeat(15_997))
                .await
                .unwrap();
        }
        let target = |route: &str| format!("{}/{route}", channel.path());
        let largest = ["state", "messages?limit=1000"].map(target);
        for target in &largest {
            let read = || async { api.get(target).await.map(|it| it.status).ok() };
            let statuses = join_all((0..2 * READERS).map(|_| read())).await;
            assert!(statuses.contains(&Some(200)), "{statuses:?}");
            assert!(statuses.iter().flatten().all(|it| [200, 503].contains(it)));
        }

        let streams = ["events?state=true", "events?after=0"].map(target);
        let mut stalled = Vec::new();
        for target in largest.iter().chain(&streams) {
            let request = format!("GET {target} HTTP/1.1\r\nHost: {address}\r\n\r\n");
            let readers = (0..READERS).map(|_| stall(address, request.as_bytes()));
            stalled.extend(join_all(readers).await);
        }
        // Only the streams of state are sure to keep waiting, and the pool has room for two of them.
        wait_for(&api, "waiting", "responses", |reads| {
            reads >= (READERS - 2) as f64
        })
        .await;
        drop(stalled);
        wait_for(&api, "waiting", "responses", |reads| reads == 0.0).await;
        wait_for(&api, "used", "responses", |bytes| bytes == 0.0).await;

        assert_eq!(cluster.exit_status(1), None);
        assert_eq!(api.get(&largest[0]).await.unwrap().status, 200);
    });
}

#[test]
fn a_page_is_whole_whatever_memory_it_needs() {
    run(120, async {
        let cluster = cluster(options(1), MEMORY_BYTES / 4).await;
        let api = cluster.api(1);
        let channel = api.new_channel().await.unwrap();
        let mut socket = api.connect(&channel, "ann").await.unwrap();
        for _ in 0..300 {
            socket.send_text(&"x".repeat(15_997)).await.unwrap();
            socket.ack().await.unwrap();
        }
        // Each message counts 16,000 bytes with its author's name, and a page ends at 4 MiB.
        for (limit, expected) in [(16, 16), (17, 17), (70, 70), (262, 262), (1_000, 263)] {
            let page = api
                .get(&format!("{}?limit={limit}", channel.messages()))
                .await;
            assert_eq!(page.unwrap().json::<Vec<Value>>().unwrap().len(), expected);
        }
    });
}

#[test]
fn stalled_writes_of_one_server_leave_room_for_those_of_another() {
    run(120, async {
        let cluster = cluster(options(1), MEMORY_BYTES / 4).await;
        let (api, address) = (cluster.api(1), cluster.api(1).address());
        let (busy, quiet) = (api.new_channel().await, api.new_channel().await);
        let (busy, quiet) = (busy.unwrap(), quiet.unwrap());
        let channels = |of: &ChannelRef| format!("/api/servers/{}/channels", of.server);
        let post = json!({"username": "ann", "message": "x".repeat(10_000)});
        let cases = [
            (
                "directory_writes",
                20,
                channels(&busy),
                channels(&quiet),
                json!({"name": "more"}),
            ),
            ("uploads", 60_000, busy.messages(), quiet.messages(), post),
        ];
        for (name, bytes, busy, quiet, body) in cases {
            let head = format!(
                "POST {busy} HTTP/1.1\r\nHost: {address}\r\nContent-Type: application/json\r\n\
                 Content-Length: {bytes}\r\n\r\n"
            );
            let _stalled = join_all((0..200).map(|_| stall(address, head.as_bytes()))).await;
            let is_full = wait_until("a full share", SOON, || async {
                let beyond =
                    pool(&api, "waiting", name).await + pool(&api, "refusals_total", name).await;
                (beyond > 0.0).then_some(()).ok_or_else(String::new)
            });
            is_full.await.unwrap();
            let response = api.post_json(&quiet, &body, &[]).await.unwrap();
            assert!(response.status < 300, "{name}: {}", response.text());
            assert!(pool(&api, "used", name).await > pool(&api, "capacity", name).await / 2.0);
        }
    });
}
