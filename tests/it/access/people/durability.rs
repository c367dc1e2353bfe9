//! The command line, and what a backup and an export keep.

use super::*;
use crate::backup::Backups;
use crate::client_commands::{accord, assert_ends, finish, stdout};
use crate::support::own_cluster;

#[test]
fn members_invitations_blocks_and_external_ids_survive_a_restore() {
    run(180, async {
        let (cluster, backups) = (own_cluster(1).await, Backups::new());
        let typed = async |cluster: &accord_jepsen::Cluster, line: &str| {
            let words: Vec<_> = line.split(' ').collect();
            finish(&mut accord(cluster, &words), "").await
        };
        let create = "servers --create Acme --external-id 7 --members-only --json";
        let server = stdout(typed(&cluster, create).await);
        backups.json(&cluster, "create").await;
        let invite = "invites Acme --create --uses 2 --expires-in 1h";
        let code = stdout(typed(&cluster, invite).await).trim().to_owned();
        for line in [
            "members Acme --add ada",
            "members Acme --add cy",
            "members Acme --remove cy",
            "blocks --user ada --add eve",
            &format!("join --user bea https://chat.test/#invite={code}"),
        ] {
            stdout(typed(&cluster, line).await);
        }
        assert_ends(
            &typed(&cluster, "members Acme --remove ..").await,
            2,
            "cannot be",
        );
        backups.json(&cluster, "create").await;

        let restored = backups.restored(1, &[]).await;
        assert_eq!(stdout(typed(&restored, create).await), server);
        assert_eq!(
            stdout(typed(&restored, "blocks --user ada").await),
            "USER  NAME\neve\n"
        );
        stdout(typed(&restored, &format!("join --user dan {code}")).await);
        let refused = typed(&restored, &format!("join --user fay {code}")).await;
        assert!(String::from_utf8_lossy(&refused.stderr).contains("number of uses"));
        assert!(stdout(typed(&restored, "invites Acme").await).contains("2 of 2"));
        assert_eq!(
            stdout(typed(&restored, "members Acme").await),
            "USER  RIGHTS      NAME\nada   read,write\nbea   read,write\ndan   read,write\n"
        );
        let opened = typed(&restored, "settings Acme --members-only false").await;
        assert!(!stdout(opened).contains("members_only"));
    });
}

#[test]
fn an_import_admits_nobody_whom_the_exported_server_refused() {
    run(180, async {
        let it = open_team(1).await;
        let command = async |words: &[&str], input: &str| {
            finish(
                accord(&it.cluster, words).env("ACCORD_TOKEN", &it.key),
                input,
            )
            .await
        };
        let team = json!({ "name": "Acme", "members_only": true, "external_id": "acme" });
        let created = ok(&it.admin, "POST", "/api/servers", team).await;
        let id = created["id"].as_str().unwrap();
        let (server, ada, cy) = (
            format!("/api/servers/{id}"),
            it.user(1, "ada"),
            it.user(1, "cy"),
        );
        for user in ["ada", "cy"] {
            done(&it.admin, "PUT", &format!("{server}/members/{user}")).await;
        }
        let plans =
            json!({ "name": "plans", "private": true, "members": ["ada"], "external_id": "p" });
        ok(&it.admin, "POST", &format!("{server}/channels"), plans).await;
        assert_eq!(post(&cy, &open_direct(&cy, id, &["ada"]).await).await, 201);
        done(&it.admin, "DELETE", &format!("{server}/members/cy")).await;
        let export = stdout(command(&["export", "Acme"], "").await);
        let into_open = command(&["import", &it.channel.server, "-"], &export).await;
        assert_ends(&into_open, 2, "for members only");

        stdout(command(&["import", "Copy", "-"], &export).await);
        done(&it.admin, "DELETE", &server).await;
        for _ in 0..2 {
            stdout(command(&["import", "Acme", "-"], &export).await);
        }
        let servers = ok(&ada, "GET", "/api/servers", Value::Null).await;
        let servers = &servers.as_array().unwrap()[1..];
        assert_eq!(
            crate::changes::column(servers, "external_id"),
            json!([null, "acme"])
        );
        for server in servers {
            assert_eq!(server["members_only"], true);
            let path = format!("/api/servers/{}/channels", server["id"].as_str().unwrap());
            let channels = ok(&ada, "GET", &path, Value::Null).await;
            assert_eq!(channels.as_array().unwrap().len(), 2);
            assert_eq!(channels[0]["external_id"], "p");
            assert_eq!(channels[1]["former_users"], json!(["cy"]));
            let messages = reference(&channels[1]).messages();
            assert_eq!(
                ok(&ada, "GET", &messages, Value::Null).await[0]["username"],
                "cy"
            );
            assert_eq!(status(&cy, "GET", &messages).await, 404);
        }
    });
}
