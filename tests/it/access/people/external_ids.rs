//! The ids that an application gives to its servers and channels.

use super::*;

#[test]
fn an_external_id_finds_its_object_until_that_is_deleted() {
    run(180, async {
        let it = open_team(3).await;
        let (ada, other) = (
            it.user(1, "ada"),
            it.cluster.api(2).with_token(Some(&it.key)),
        );
        for (list, restriction) in [
            ("/api/servers".to_owned(), "members_only"),
            (format!("{}/channels", it.server()), "private"),
        ] {
            let body = json!({ "name": "Untitled", "external_id": "doc/42", restriction: true });
            let create = async |api: &Api| ok(api, "POST", &list, body.clone()).await;
            let (first, second) = tokio::join!(create(&it.admin), create(&other));
            assert_eq!((&first, &first["external_id"]), (&second, &json!("doc/42")));
            let path = format!("{list}/{}", first["id"].as_str().unwrap());
            let changes = json!({ "name": "Budget", "topic": "2027", "external_id": "doc/42" });
            let renamed = ok(&it.admin, "PATCH", &path, changes).await;
            assert_eq!(create(&other).await, renamed);

            let lookup = async |api: &Api, id: &str| {
                ok(api, "GET", &format!("{list}?external_id={id}"), Value::Null).await
            };
            assert_eq!(lookup(&other, "doc%2F42").await, json!([renamed]));
            assert_eq!(lookup(&other, "doc").await, json!([]));
            assert_eq!(lookup(&ada, "doc%2F42").await, json!([]));
            assert_problem(&send(&ada, "POST", &list, body.clone()).await, 403);
            let open = json!({ "name": "Untitled", "external_id": "doc/42", restriction: false });
            assert_kind(
                &send(&it.admin, "POST", &list, open).await,
                409,
                "external-id-taken",
            );
            assert_problem(
                &send(&it.admin, "PATCH", &path, json!({ "external_id": "new" })).await,
                400,
            );
            for id in [json!(""), json!("x".repeat(256)), json!(42)] {
                let invalid = json!({ "name": "Untitled", "external_id": id });
                assert_problem(&send(&it.admin, "POST", &list, invalid).await, 400);
            }

            assert_eq!(send(&it.admin, "DELETE", &path, renamed).await.status, 204);
            assert_eq!(lookup(&other, "doc%2F42").await, json!([]));
            let next = create(&other).await;
            assert_ne!(next["id"], first["id"]);
            assert_eq!(lookup(&it.admin, "doc%2F42").await, json!([next]));
        }
    });
}
