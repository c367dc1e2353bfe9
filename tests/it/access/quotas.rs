//! The rights that a change of a quota needs.

use serde_json::{Value, json};

use super::{Guarded, JSON, NO_RATES};
use crate::support::{assert_problem, run};

#[test]
fn only_a_manager_of_the_cluster_changes_a_quota() {
    run(120, async {
        let it = Guarded::start(1, NO_RATES).await;
        let path = format!("/api/servers/{}", it.channel.server);
        let owner = format!("ada --allow manage --server {}", it.channel.server);
        let owner = it.user(1, &owner);
        let patch = async |api: &accord_jepsen::Api, body: &Value| {
            let sent = api.send("PATCH", &path, &[JSON], body.to_string());
            sent.await.unwrap()
        };
        let limited = json!({"quota": {"channels": 5}});
        assert_problem(&patch(&owner, &limited).await, 403);
        assert_eq!(patch(&owner, &json!({"quota": null})).await.status, 200);
        assert_eq!(patch(&it.admin, &limited).await.status, 200);

        let mut server: Value = owner.get(&path).await.unwrap().json().unwrap();
        server["topic"] = json!("sent back");
        for quota in [Value::Null, json!({}), json!({"channels": 6})] {
            let body = json!({"name": "changed", "quota": quota});
            assert_problem(&patch(&owner, &body).await, 403);
        }
        assert_eq!(
            patch(&owner, &server).await.json::<Value>().unwrap(),
            server
        );
        let usage = owner.get(&format!("{path}/usage")).await.unwrap();
        assert_eq!(usage.json::<Value>().unwrap()["channels"], 1);
    });
}
