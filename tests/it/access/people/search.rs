//! The search across a server.

use accord_jepsen::wait_until;

use super::*;
use crate::access::private::unread::sleepy_team;
use crate::client_commands::{accord, finish, stdout};
use crate::hibernation::{asleep, wakes_of};
use crate::support::SOON;

#[test]
fn a_search_covers_the_channels_that_admit_the_caller_from_any_node_and_wakes_none() {
    run(180, async {
        let it = sleepy_team(1).await;
        let (id, search) = (&it.channel.server, format!("{}/search", it.server()));
        let (ada, bea) = (it.user(1, "ada"), it.user(2, "bea"));
        let channels = [
            it.channel.clone(),
            create_private(&bea, id, &["ada"]).await,
            open_direct(&bea, id, &["ada"]).await,
            create_private(&bea, id, &[]).await,
            open_direct(&bea, id, &["cy"]).await,
            it.admin.new_channel().await.unwrap(),
        ];
        for round in 0..2 {
            for (index, channel) in channels.iter().enumerate() {
                // Separate timestamps make the order across channels certain.
                let timestamp = 1_700_000_000_000_u64 + 10 * round + index as u64;
                let text = format!("Réunion {round}{index}");
                let post = json!({ "message": text, "username": "bea", "timestamp": timestamp });
                write(&it.admin, channel, post).await;
            }
        }
        write(&ada, &channels[1], json!({ "message": "no reunion" })).await;
        let admins = it.admins();
        asleep(&admins).await;
        let wakes = wakes_of(&admins).await;

        let of_bea = ["12", "11", "10", "02", "01", "00"].map(|it| format!("Réunion {it}"));
        for node in 1..=3 {
            let found = field(
                &it.user(node, "ada"),
                &format!("{search}?q=REUNION"),
                "message",
            )
            .await;
            assert_eq!((&*found[0], &found[1..]), ("no reunion", &of_bea[..]));
        }
        let for_ada = format!("{search}?author=bea&username=ada");
        assert_eq!(field(&it.admin, &for_ada, "message").await, of_bea);
        let found = field(&ada, &format!("{search}?q=02+union"), "channel").await;
        assert_eq!(found, [&*channels[2].channel]);
        let guest = it.user(3, "guest");
        assert_eq!(
            field(&guest, &format!("{search}?q=n"), "message").await,
            ["Réunion 10", "Réunion 00"]
        );
        assert_eq!(wakes_of(&admins).await, wakes);

        let mut command = accord(&it.cluster, &["find", id, "no", "--author", "ada"]);
        let printed = stdout(finish(command.env("ACCORD_TOKEN", it.token("ada")), "").await);
        assert!(
            printed.contains("ada: no reunion\n") && printed.ends_with("in secret plans\n"),
            "{printed}"
        );
        for bad in ["", "?q=+", "?q=a&cursor=7", "?q=a&limit=0", "?author="] {
            assert_eq!(
                status(&ada, "GET", &format!("{search}{bad}")).await,
                400,
                "{bad}"
            );
        }
        assert_eq!(status(&bea, "GET", &for_ada).await, 403);
        it.admit_only(&["ada"]).await;
        assert_eq!(field(&it.admin, &for_ada, "message").await, of_bea);
        for list in [
            format!("{search}?q=n&username=guest"),
            format!("{}/channels?username=guest", it.server()),
        ] {
            assert_eq!(ok(&it.admin, "GET", &list, Value::Null).await, json!([]));
        }
        done(&it.admin, "DELETE", &format!("{}/members/ada", it.server())).await;
        assert_eq!(status(&ada, "GET", &format!("{search}?q=n")).await, 403);
    });
}

#[test]
fn a_replica_that_missed_a_deletion_is_neither_searched_nor_previewed() {
    run(180, async {
        let it = sleepy_team(3).await;
        let (channel, ada) = (&it.channel, it.user(1, "ada"));
        let search = format!("{}/search?q=secret", it.server());
        done(&ada, "PUT", &format!("{}/members/ada", channel.path())).await;
        write(&ada, channel, json!({ "message": "old secret" })).await;
        assert_eq!(
            field(&it.user(3, "ada"), &search, "message").await,
            ["old secret"]
        );
        asleep(&it.admins()).await;
        it.cluster.kill(3).unwrap();
        write(&ada, channel, json!({ "message": "new secret" })).await;
        done(&ada, "DELETE", &format!("{}/1", channel.messages())).await;
        asleep(&it.admins()[..2]).await;
        // The restart makes the nodes forget that the third replica is behind.
        it.cluster.kill_all().unwrap();
        for node in [2, 3] {
            it.cluster.start_node(node).unwrap();
        }
        for node in [2, 3] {
            it.cluster.wait_ready(node).await.unwrap();
        }
        let ada = it.user(3, "ada");
        let found = wait_until("a search", SOON * 3, || async {
            ada.all_pages::<Value>(&search)
                .await
                .map_err(|error| error.to_string())
        });
        let found = found.await.unwrap();
        assert_eq!(
            (found.len(), &found[0]["message"]),
            (1, &json!("new secret"))
        );
        let inbox = ok(&ada, "GET", "/api/me/channels?order=recent", Value::Null).await;
        assert_eq!(inbox[0]["last_message"]["message"], "new secret");
    });
}
