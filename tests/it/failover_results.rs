//! Writes without idempotency keys get their original results while leaders die.

use std::cell::Cell;

use accord_jepsen::{Api, ChannelRef, ClusterOptions, wait_until};
use futures_util::future::{join, join_all};
use serde_json::{Value, json};

use crate::changes::{call, get, ok, post};
use crate::state::transact;
use crate::support::{SOON, options, run, started};

const USERS: u64 = 12;
const FAILOVERS: usize = 4;
/// The number of different writes in [`User::write`].
const KINDS: u64 = 6;

/// A client that writes to its own message, stream and counter, and checks each response.
struct User {
    name: String,
    message: Value,
    stream: Value,
    /// The number of acknowledged writes.
    writes: Cell<u64>,
    /// The first kind of write, so that the users' parts mix all kinds.
    offset: u64,
}

#[test]
fn every_kind_of_write_without_a_key_gets_its_result_through_a_failover() {
    run(300, async {
        let cluster = started(ClusterOptions {
            // A slow election must not end a request.
            extra: "[timing]\nrequest_timeout_ms = 25000\n".to_owned(),
            ..options(3)
        })
        .await;
        let first = cluster.api(1);
        let channel = first.new_channel().await.unwrap();
        let users = join_all((0..USERS).map(|number| User::new(&first, &channel, number))).await;
        for _ in 0..FAILOVERS {
            let leader = first.leader_of(&channel, SOON).await.unwrap();
            let survivors = cluster.apis(&cluster.others(leader));
            let is_done = Cell::new(false);
            let writing = users.iter().zip(survivors.iter().cycle());
            let writing = writing.map(async |(user, api)| {
                while !is_done.get() {
                    user.write(api, &channel).await;
                }
            });
            let failing = async {
                wait_for_writes(&users).await;
                cluster.kill(leader).unwrap();
                wait_for_writes(&users).await;
                is_done.set(true);
            };
            join(join_all(writing), failing).await;
            cluster.start_node(leader).unwrap();
            cluster.wait_ready(leader).await.unwrap();
        }
    });
}

/// Waits until each user has made every kind of write once more.
async fn wait_for_writes(users: &[User]) {
    let goals: Vec<_> = users.iter().map(|it| it.writes.get() + KINDS).collect();
    let reached = wait_until("more writes", SOON, || async {
        let mut pairs = users.iter().zip(&goals);
        match pairs.find(|(user, goal)| user.writes.get() < **goal) {
            Some((user, _)) => Err(format!("{} is waiting", user.name)),
            None => Ok(()),
        }
    });
    reached.await.unwrap();
}

impl User {
    async fn new(api: &Api, channel: &ChannelRef, number: u64) -> User {
        let seq_of = async |body| post(api, channel, body).await["seq"].clone();
        User {
            name: format!("user{number}"),
            message: seq_of(json!({"message": "first"})).await,
            stream: seq_of(json!({"streaming": true})).await,
            writes: Cell::new(0),
            offset: number,
        }
    }

    async fn write(&self, api: &Api, channel: &ChannelRef) {
        let User {
            name,
            message,
            stream,
            ..
        } = self;
        let count = self.writes.get();
        let (round, text) = (count / KINDS, format!("{name} {count}"));
        let send = async |method, path: String, body| ok(api, channel, method, &path, body).await;
        match (count + self.offset) % KINDS {
            0 => {
                let posted = post(api, channel, json!({"message": text})).await;
                let stored = get(api, channel, &format!("messages/{}", posted["seq"])).await;
                for field in ["id", "timestamp", "message"] {
                    assert_eq!(stored[field], posted[field]);
                }
            }
            1 => {
                let path = format!("messages/{message}?username=ada");
                let edited = send("PATCH", path, json!({"message": text})).await;
                assert_eq!(edited["message"], text);
            }
            2 => {
                let method = ["PUT", "DELETE"][usize::from(round % 2 == 1)];
                let path = format!("messages/{message}/reactions/wave?username={name}");
                send(method, path, Value::Null).await;
            }
            3 => {
                let path = format!("messages/{stream}/append?username=ada");
                send("POST", path, json!({"index": round, "text": "."})).await;
            }
            4 => {
                let added = transact(api, channel, json!({"add": {name: 1}})).await;
                assert_eq!(added["sums"][name], round + 1);
            }
            // A rejection leaves no trace from which a node could derive it.
            _ => {
                let path = format!("messages/{message}?username={name}");
                let refused = call(api, channel, "PATCH", &path, json!({"message": text})).await;
                assert_eq!(refused.status, 403, "{}", refused.text());
            }
        }
        self.writes.set(count + 1);
    }
}
