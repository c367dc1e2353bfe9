//! A channel returns to the fast path although it is never idle.

use super::{NEVER_MS, assert_kept_by_all, cluster, lively_channel, wait_on_fast_path};
use crate::support::{SOON, assert_gapless, run};
use crate::writer::{Writer, read_whole};

#[test]
fn a_busy_channel_returns_to_the_fast_path_after_each_restart_of_its_leader() {
    run(240, async {
        let cluster = cluster(NEVER_MS).await;
        let apis = cluster.apis(&cluster.ids());
        let (channel, _) = lively_channel(&apis).await;
        for round in 0..2 {
            let leader = apis[0].leader_of(&channel, SOON).await.unwrap();
            let others = cluster.apis(&cluster.others(leader));
            let before = read_whole(&others[0], &channel).await.len();
            let mut socket = others[0].connect(&channel, "listener").await.unwrap();
            // One of these nodes will lead, and the other forwards its writes.
            let writers = [0, 1].map(|place| {
                let name = format!("writer {round}.{place}");
                Writer::start(vec![others[place].clone()], &channel, &name)
            });
            writers[0].wait_more(10, SOON).await;

            // A node that stops transfers its leadership, which needs full Raft.
            cluster.stop(leader, SOON).await.unwrap();
            wait_on_fast_path(&others, 0.0).await;
            cluster.restart(leader).await.unwrap();
            wait_on_fast_path(&apis, 1.0).await;

            let mut acked = Vec::new();
            for writer in writers {
                writer.wait_more(10, SOON).await;
                let own = writer.finish().await;
                assert!(own.is_sorted_by_key(|it| it.message.seq));
                acked.extend(own);
            }
            assert_kept_by_all(&apis, leader, &channel, &acked).await;
            let delivered = socket.messages(acked.len()).await.unwrap();
            assert_gapless(&delivered, before as u64 + 1);
        }
    });
}
