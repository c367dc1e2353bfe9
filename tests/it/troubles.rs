//! When something is wrong with the cluster, its metrics, `/api/cluster` and every error say what.

use std::net::{Ipv4Addr, SocketAddr};

use serde_json::{Value, json};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

use accord_jepsen::{Api, Cluster, Consistency, NodePlace, post_until_acknowledged, wait_until};

use crate::operating::parse_samples;
use crate::support::{SOON, assert_problem, options, own_cluster, rich, run};

/// The value of a series without labels, or with this one.
async fn metric(api: &Api, name: &str, labels: &str) -> f64 {
    let text = api.get("/metrics").await.unwrap().text();
    let samples = parse_samples(&text);
    let sample = samples
        .iter()
        .find(|it| it.name == name && it.labels == labels);
    sample
        .unwrap_or_else(|| panic!("no {name}{{{labels}}} in {text}"))
        .value
}

async fn problems(api: &Api) -> Vec<String> {
    let overview: Value = api.get("/api/cluster").await.unwrap().json().unwrap();
    serde_json::from_value(overview["problems"].clone()).unwrap()
}

async fn wait_problems(api: &Api, what: &str, are_right: impl Fn(&[String]) -> bool) {
    wait_until(what, SOON, || async {
        let problems = problems(api).await;
        are_right(&problems)
            .then_some(())
            .ok_or(format!("{problems:?}"))
    })
    .await
    .unwrap();
}

#[test]
fn a_dead_node_shows_in_metrics_and_text() {
    run(180, async {
        let cluster = own_cluster(3).await;
        let api = cluster.api(1);
        let channels = [
            api.new_channel().await.unwrap(),
            api.new_channel().await.unwrap(),
        ];
        for api in cluster.apis(&cluster.ids()) {
            wait_problems(&api, "a healthy cluster", |problems| problems.is_empty()).await;
            assert_eq!(
                metric(&api, "accord_channel_replicas_missing", "").await,
                0.0
            );
        }
        let (node, up, lag) = (
            "node=\"3\"",
            "accord_peer_up",
            "accord_replication_lag_entries",
        );
        assert_eq!(metric(&api, up, node).await, 1.0);

        cluster.kill(3).unwrap();
        for api in cluster.apis(&[1, 2]) {
            wait_problems(&api, "a report of the dead node", |problems| {
                let said = problems
                    .iter()
                    .find(|it| it.starts_with("node 3 has been down since 2"));
                said.is_some_and(|it| it.contains(": 2 channels have one replica less"))
            })
            .await;
            assert_eq!(metric(&api, up, node).await, 0.0);
            assert_eq!(
                metric(&api, "accord_channel_replicas_missing", "").await,
                2.0
            );
        }
        for channel in &channels {
            accord_jepsen::post_until_acknowledged(
                std::slice::from_ref(&api),
                channel,
                "ann",
                "missed by one",
                "key",
                SOON,
            )
            .await
            .unwrap();
        }
        wait_until(
            "the leaders' report that node 3 lacks something",
            SOON,
            || async {
                let lags = [
                    metric(&api, lag, node).await,
                    metric(&cluster.api(2), lag, node).await,
                ];
                (lags[0] + lags[1] >= 2.0)
                    .then_some(())
                    .ok_or(format!("{lags:?}"))
            },
        )
        .await
        .unwrap();

        cluster.start_node(3).unwrap();
        cluster.wait_ready(3).await.unwrap();
        for api in cluster.apis(&cluster.ids()) {
            wait_problems(&api, "a healthy cluster again", |problems| {
                problems.is_empty()
            })
            .await;
            // The leaders may report the node's lag only after its return.
            let complete = wait_until("complete replicas", SOON, || async {
                let missing = metric(&api, "accord_channel_replicas_missing", "").await;
                (missing == 0.0).then_some(()).ok_or(missing.to_string())
            });
            complete.await.unwrap();
        }
    });
}

#[test]
fn without_a_majority_every_error_names_the_cause() {
    run(180, async {
        const CAUSE: &str = "1 of 3 nodes are up, which is no majority";
        let cluster = own_cluster(3).await;
        let api = cluster.api(1);
        let channel = api.new_channel().await.unwrap();
        let mut plain = api.connect(&channel, "ann").await.unwrap();
        let (mut rich, _) = rich(&api, &channel, "bea").await;
        cluster.kill(2).unwrap();
        cluster.kill(3).unwrap();
        wait_until("unreadiness", SOON, || async {
            let detail = api.get("/readyz").await.unwrap().text();
            detail.contains(CAUSE).then_some(()).ok_or(detail)
        })
        .await
        .unwrap();

        let unknown = channel
            .messages()
            .replace(&channel.channel, crate::support::NOBODY);
        let channels = format!("/api/servers/{}/channels", channel.server);
        let named = json!({ "name": "some name" });
        let message = json!({ "username": "ann", "message": "alone" });
        let later =
            json!({ "username": "ann", "message": "alone", "deliver_at": 946_684_800_000_u64 });
        let mut requests = JoinSet::new();
        for (target, body) in [
            (channel.messages(), None),
            (unknown, None),
            ("/api/servers".to_owned(), None),
            (channels.clone(), None),
            (format!("{}/jobs", channel.path()), None),
            (format!("{}/scheduled", channel.path()), None),
            ("/api/servers".to_owned(), Some(named.clone())),
            (channels, Some(named)),
            (channel.messages(), Some(message)),
            (channel.messages(), Some(later)),
        ] {
            let api = api.clone();
            requests.spawn(async move {
                let answer = match &body {
                    Some(body) => api.post_json(&target, body, &[]).await,
                    None => api.get(&target).await,
                };
                (target, body, answer.unwrap())
            });
        }
        for (target, body, answer) in requests.join_all().await {
            let problem = assert_problem(&answer, 503);
            assert!(
                problem.detail.starts_with(CAUSE),
                "{target} {body:?}: {problem:?}"
            );
            assert!(answer.header("retry-after").is_some());
        }
        plain.send_text("alone").await.unwrap();
        rich.send_rich("nonce", "alone").await.unwrap();
        for socket in [&mut plain, &mut rich] {
            let (_, problem) = socket.refusal().await.unwrap();
            assert!(problem.detail.starts_with(CAUSE), "{problem:?}");
        }
        wait_problems(&api, "all that is wrong", |problems| {
            problems.len() == 3 && problems[0] == CAUSE && problems[2].contains("node 3")
        })
        .await;
    });
}

/// Where nodes 1 and 2 believe node 3 to be.
pub struct Door {
    address: SocketAddr,
    /// Nowhere while it is closed, which ends what went through.
    pub leads_to: watch::Sender<Option<SocketAddr>>,
    _task: JoinSet<()>,
}

impl Door {
    async fn closed() -> Door {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let address = listener.local_addr().unwrap();
        let (leads_to, to) = watch::channel(None);
        let mut task = JoinSet::new();
        task.spawn(async move {
            loop {
                let (here, _) = listener.accept().await.unwrap();
                tokio::spawn(pass(here, to.clone()));
            }
        });
        Door {
            address,
            leads_to,
            _task: task,
        }
    }
}

/// A cluster whose first nodes, so many of them, find node 3 behind a door, which is open.
pub async fn behind_a_door(misled: usize) -> (Door, Cluster) {
    let door = Door::closed().await;
    let place = NodePlace {
        peers_seen: vec![(3, door.address)],
        ..NodePlace::default()
    };
    let mut options = options(3);
    options.places = vec![place; 3];
    options.places[misled..2].fill(NodePlace::default());
    let cluster = Cluster::prepare(options).unwrap();
    // Node 3 announces the door's address too. Otherwise the others would fall back to its real one.
    let mut addresses = cluster.addresses(3);
    addresses.peer_listen = Some(addresses.peer);
    cluster.set_addresses(3, addresses);
    cluster.update_config(3).unwrap();
    door.leads_to.send_replace(Some(addresses.peer));
    (1..=3).for_each(|node| cluster.start_node(node).unwrap());
    cluster.wait_all_ready().await.unwrap();
    let announced = wait_until("node 3's address in the roster", SOON, || async {
        let overview = cluster.api(2).get("/api/cluster").await.unwrap();
        let peer = &overview.json::<Value>().unwrap()["nodes"][2]["peer"];
        (*peer == door.address.to_string())
            .then_some(())
            .ok_or(peer.to_string())
    });
    announced.await.unwrap();
    (door, cluster)
}

async fn pass(mut here: TcpStream, mut to: watch::Receiver<Option<SocketAddr>>) {
    let Some(target) = *to.borrow() else {
        return;
    };
    let Ok(mut there) = TcpStream::connect(target).await else {
        return;
    };
    tokio::select! {
        _ = to.wait_for(Option::is_none) => {}
        _ = copy_bidirectional(&mut here, &mut there) => {}
    }
}

/// What a node leads that cannot dial another one would never come there.
#[test]
fn a_node_that_one_other_cannot_dial_receives_everything() {
    run(240, async {
        let (door, cluster) = behind_a_door(1).await;
        let [sender, reader] = [cluster.api(1), cluster.api(3)];
        // Some are led by the node that will not reach node 3.
        let mut channels = Vec::new();
        for _ in 0..6 {
            channels.push(sender.new_channel().await.unwrap());
        }
        let mut sockets = Vec::new();
        for channel in &channels {
            let mut socket = reader.connect(channel, "bea").await.unwrap();
            sender.post(channel, "ann", "before").await.unwrap();
            assert_eq!(socket.message().await.unwrap().message, "before");
            sockets.push(socket);
        }
        door.leads_to.send_replace(None);
        for (channel, socket) in channels.iter().zip(&mut sockets) {
            let senders = [sender.clone()];
            let posted = post_until_acknowledged(&senders, channel, "ann", "after", "key", SOON);
            posted.await.unwrap();
            wait_until("a fresh read", SOON, || async {
                let read = reader.read_all(channel, Consistency::Linearizable).await;
                let read = read.map_err(|error| error.to_string())?;
                (read.len() == 2).then_some(()).ok_or(format!("{read:?}"))
            })
            .await
            .unwrap();
            assert_eq!(socket.message().await.unwrap().message, "after");
        }
        assert_eq!(reader.get("/readyz").await.unwrap().status, 200);
    });
}

/// A node that dials all others and that none of them can dial would never receive a leader's requests.
#[test]
fn a_node_that_the_others_cannot_dial_says_so_and_harms_nobody() {
    run(240, async {
        let (door, cluster) = behind_a_door(2).await;
        let apis = cluster.apis(&cluster.ids());
        let mut channels = Vec::new();
        for api in &apis {
            channels.push(api.new_channel().await.unwrap());
        }

        door.leads_to.send_replace(None);
        let cause = "nodes 1 and 2 cannot reach this node";
        wait_until("node 3 to say that it is not reached", SOON, || async {
            let answer = apis[2].get("/readyz").await.unwrap();
            let is_said = answer.status == 503 && answer.text().contains(cause);
            is_said.then_some(()).ok_or(answer.text())
        })
        .await
        .unwrap();
        for channel in &channels {
            let read = apis[2].get(&channel.messages()).await.unwrap();
            if read.status != 200 {
                let problem = assert_problem(&read, 503);
                assert!(
                    problem.detail.starts_with("Nodes 1 and 2 cannot"),
                    "{problem:?}"
                );
            }
        }
        // Also in what it led.
        for api in &apis[..2] {
            let said = format!("cannot reach node 3 at {}", door.address);
            wait_problems(api, "the address that is wrong", |problems| {
                problems
                    .iter()
                    .any(|it| it.contains("which reaches it") && it.contains(&said))
            })
            .await;
            // It is not ready while the directory replaces node 3 as its leader.
            cluster.wait_ready(api.node()).await.unwrap();
            for channel in &channels {
                let key = format!("through {}", api.node());
                let again = || async {
                    let posted = api.post_keyed(channel, "ann", "hello", &key).await;
                    posted.map_err(|error| error.to_string())
                };
                wait_until("a write without node 3", SOON, again)
                    .await
                    .unwrap();
            }
        }

        door.leads_to.send_replace(Some(cluster.peer_addr(3)));
        cluster.wait_ready(3).await.unwrap();
        for channel in &channels {
            wait_until("both messages on node 3", SOON, || async {
                let read = apis[2].get(&channel.messages()).await.unwrap();
                let found = read
                    .json::<Vec<Value>>()
                    .map_err(|error| error.to_string())?;
                (found.len() == 2).then_some(()).ok_or(read.text())
            })
            .await
            .unwrap();
        }
    });
}
