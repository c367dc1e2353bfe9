//! Refusals, dry runs and idempotency keys.

use accord_jepsen::ClusterOptions;
use serde_json::{Value, json};

use super::{
    addresses, bootstrap, change, column, edit_file, machines, overview, send, settled,
    start_joining,
};
use crate::support::{assert_problem, run};

#[test]
fn a_change_is_refused_with_its_reason() {
    run(120, async {
        let cluster = bootstrap(machines(4, 3, 200), 3).await;
        let api = cluster.api(1);
        let free = addresses(&cluster, 4);
        let with = |field: &str, value: Value| {
            let mut node = free.clone();
            node[field] = value;
            node
        };
        for (body, says) in [
            (
                with("peer", json!("0.0.0.0:9")),
                "peer must name the machine",
            ),
            (with("api", json!("[::]:9")), "api must name the machine"),
            (
                with("api", json!("http://localhost:9")),
                "api must be host:port",
            ),
            (with("api", free["peer"].clone()), "peer must differ"),
            (with("zone", json!("a b")), "zone must be"),
            (with("id", json!(0)), "id must be 1 to"),
            (json!({ "api": free["api"] }), "peer"),
        ] {
            let answer = send(&api, "POST", "/nodes?dry_run=true", &body, None).await;
            let detail = assert_problem(&answer, 400).detail;
            assert!(detail.contains(says), "{detail}");
        }
        let none = || Value::Null;
        for (method, path, body, status, says) in [
            (
                "POST",
                "/nodes",
                with("id", json!(2)),
                409,
                "Node 2 is already a member",
            ),
            (
                "POST",
                "/nodes",
                addresses(&cluster, 3),
                409,
                "Node 3 already has the address",
            ),
            (
                "DELETE",
                "/nodes/3",
                none(),
                409,
                "3 replicas need 3 nodes; 2 would be left",
            ),
            ("DELETE", "/nodes/9", none(), 404, "no node 9"),
            ("DELETE", "/nodes/one", none(), 400, "whole number"),
            ("PUT", "/nodes/9/drain", none(), 404, "no node 9"),
            (
                "PUT",
                "/replication",
                json!({ "replicas": 4 }),
                409,
                "the cluster has 3",
            ),
            (
                "PUT",
                "/replication",
                json!({ "replicas": 0 }),
                400,
                "from 1 to",
            ),
        ] {
            for query in ["?dry_run=true", ""] {
                let answer = send(&api, method, &format!("{path}{query}"), &body, None).await;
                let detail = assert_problem(&answer, status).detail;
                assert!(detail.contains(says), "{method} {path}{query}: {detail}");
            }
        }
        assert_problem(
            &send(&api, "POST", "/rebalance?dry_run=1", &none(), None).await,
            400,
        );

        api.new_channels("dry", 2).await.unwrap();
        for (method, path, body, expected) in [
            (
                "POST",
                "/nodes",
                free.clone(),
                json!({ "dry_run": true, "id": 4, "moves": 0 }),
            ),
            (
                "PUT",
                "/nodes/2/drain",
                none(),
                json!({ "dry_run": true, "moves": 0 }),
            ),
            (
                "PUT",
                "/replication",
                json!({ "replicas": 1 }),
                json!({ "dry_run": true, "moves": 2 }),
            ),
        ] {
            let path = format!("{path}?dry_run=true");
            assert_eq!(change(&api, method, &path, body, 200).await, expected);
        }
        let view = overview(&api).await;
        assert_eq!(
            column(&view, "state"),
            json!(["active", "active", "active"])
        );
        assert_eq!(
            (&view["replication"], &view["moves_pending"]),
            (&json!(3), &json!(0))
        );
    });
}

#[test]
fn a_repeated_add_has_one_effect_and_admits_its_host_once_it_has_joined() {
    run(120, async {
        let extra = "\n[auth]\nanonymous = 'write'\nallowed_hosts = []\n".to_owned();
        let cluster = bootstrap(
            ClusterOptions {
                extra,
                ..machines(2, 1, 200)
            },
            1,
        )
        .await;
        let api = cluster.api(1);
        let as_new = async || {
            api.send("GET", "/api", &[("host", "new.test")], "")
                .await
                .unwrap()
        };
        assert_problem(&as_new().await, 403);
        // Nodes never dial an `api` address.
        let mut node = addresses(&cluster, 2);
        node["api"] = json!("new.test:8081");
        for _ in 0..2 {
            let answer = send(&api, "POST", "/nodes", &node, Some("once")).await;
            assert_eq!(answer.status, 201, "{}", answer.text());
            assert_eq!(answer.json::<Value>().unwrap()["id"], 2);
        }
        assert_problem(
            &send(&api, "DELETE", "/nodes/2", &Value::Null, Some("once")).await,
            422,
        );
        assert_eq!(column(&overview(&api).await, "id"), json!([1, 2]));
        assert_problem(&as_new().await, 403);
        let listen = cluster.api_addr(2);
        edit_file(&cluster, 2, |text| {
            let named = format!("api = \"new.test:8081\"\napi_listen = \"{listen}\"");
            text.replace(&format!("api = \"{listen}\""), &named)
        });
        start_joining(&cluster, 2);
        settled(&api, &[1, 2]).await;
        assert_eq!(as_new().await.status, 200);
    });
}
