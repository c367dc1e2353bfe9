//! A plain post costs the same whether or not its server has members, quotas, an agent and a subscription.

use accord_jepsen::{Api, ChannelRef};
use serde_json::{Value, json};

use super::private::{ok, send};
use super::{Guarded, NO_RATES, RICH, say};
use crate::costs::{Costs, RUNS, awake};
use crate::support::run;

/// The directory reads with which a node checks the rights of a user's HTTP request. A socket needs none per post.
const REQUEST_READS: u32 = 8;

#[test]
fn features_that_a_post_does_not_use_add_nothing_to_its_costs() {
    run(400, async {
        let it = Guarded::start_as(awake(), NO_RATES).await;
        let (plain, featured) = (&it.channel, &channel_with_features(&it.admin).await);
        let token = it.token("ada --allow read,write");
        let admins = [1, 2, 3].map(|node| it.cluster.api(node).with_token(Some(&it.key)));
        for (is_socket, reads) in [(false, REQUEST_READS), (true, 0)] {
            let measure = async |channel| {
                Costs::measure(&admins, channel, async |node, count| {
                    post(&node.with_token(Some(&token)), channel, is_socket, count).await;
                })
                .await
            };
            let mut found = Vec::new();
            loop {
                let (base, costs) = (measure(plain).await, measure(featured).await);
                if costs.are_at_most(&base) && costs.have_reads_at_most(reads) {
                    break;
                }
                found.push((base, costs));
                assert!(found.len() < RUNS, "socket {is_socket}: {found:.2?}");
            }
        }
    });
}

async fn channel_with_features(admin: &Api) -> ChannelRef {
    let channel = admin.new_channel().await.unwrap();
    let server = format!("/api/servers/{}", channel.server);
    let most = 1_u64 << 30;
    let quota = json!({"stored_bytes": most, "channels": 10, "write_bytes_per_second": most});
    let settings = json!({"members_only": true, "quota": quota});
    ok(admin, "PATCH", &server, settings).await;
    let agent = json!({"kind": "worker", "triggers": ["command", "reply", "direct"]});
    for (below, body) in [
        ("members/ada", Value::Null),
        ("agents/helper", agent),
        ("subscriptions/all", json!({"from": "start"})),
    ] {
        let response = send(admin, "PUT", &format!("{server}/{below}"), body).await;
        assert!(response.status < 300, "{}", response.text());
    }
    channel
}

async fn post(user: &Api, channel: &ChannelRef, is_socket: bool, count: u32) {
    if !is_socket {
        for _ in 0..count {
            assert_eq!(say(user, channel, &[]).await.status, 201);
        }
        return;
    }
    let target = format!("{}?receive=false", channel.connect());
    let mut socket = user.connect_raw(&target, &[RICH]).await.unwrap();
    let frame = json!({"type": "send", "message": "counted"});
    for _ in 0..count {
        socket.send_json(&frame).await.unwrap();
        socket.ack().await.unwrap();
    }
}
