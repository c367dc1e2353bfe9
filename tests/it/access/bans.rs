//! A channel ban is in two logs, which must agree even if its request is interrupted.

use accord_jepsen::wait_until;

use super::{Guarded, NO_RATES, start};
use crate::support::{SOON, run};

#[test]
fn a_ban_that_is_lifted_while_its_channel_is_down_ends_without_a_retry() {
    run(180, async {
        let it = Guarded::start(5, &format!("authenticated = 'write'\n{NO_RATES}")).await;
        let (channel, bans) = (&it.channel, format!("{}/bans", it.channel.path()));
        let ban = format!("{bans}/eve");
        it.rule("PUT", &ban, &[]).await;
        let erasures = it.admin.metric("accord_erasures_pending").await.unwrap();
        assert_eq!(erasures, 0.0, "a ban leaves no text to erase");
        let view = it.admin.channel_view(&channel.channel).await.unwrap();
        let replicas = view.replicas;
        for node in &replicas[1..] {
            it.cluster.kill(*node).unwrap();
        }

        // The directory has a majority, and the channel has none.
        let admin = it.cluster.api(replicas[0]).with_token(Some(&it.key));
        let unlisted = wait_until("the directory lifts the ban", SOON, || async {
            let lifted = admin.send("DELETE", &ban, &[], "").await.unwrap();
            assert_eq!(lifted.status, 503, "{}", lifted.text());
            let list = admin.send("GET", &bans, &[], "").await.unwrap();
            let is_gone = list.status == 200 && !list.text().contains("eve");
            is_gone.then_some(()).ok_or(list.text())
        });
        unlisted.await.unwrap();
        it.cluster.kill_all().unwrap();
        start(&it.cluster).await;

        let eve = it.user(replicas[1], "eve");
        let posted = wait_until("eve can post", SOON, || async {
            let posted = eve.post(channel, "eve", "I am back").await;
            posted.map_err(|error| error.to_string())
        });
        posted.await.unwrap();
    });
}
