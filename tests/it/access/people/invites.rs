//! Invitations.

use accord_jepsen::wait_until;
use futures_util::future::join_all;

use super::*;
use crate::access::now;
use crate::support::SOON;

async fn accept(api: &Api, code: &Value) -> Response {
    send(api, "POST", "/api/invites/accept", json!({ "code": code })).await
}

async fn create(it: &Guarded, limits: Value) -> Value {
    let answer = send(
        &it.admin,
        "POST",
        &format!("{}/invites", it.server()),
        limits,
    )
    .await;
    assert_eq!(answer.status, 201, "{}", answer.text());
    answer.json().unwrap()
}

#[test]
fn an_invitation_admits_exactly_its_number_of_users_through_all_nodes() {
    run(180, async {
        let it = Guarded::start(3, NO_RATES).await;
        let mut invite = create(&it, json!({ "uses_max": 2 })).await;
        let code = invite.as_object_mut().unwrap().remove("code").unwrap();
        let users: Vec<_> = (0..6)
            .map(|number| it.user(1 + number % 3, &format!("user{number}")))
            .collect();
        let answers = join_all(users.iter().map(|api| accept(api, &code))).await;
        for (number, (api, answer)) in users.iter().zip(&answers).enumerate() {
            if answer.status == 200 {
                assert_eq!(answer.json::<Value>().unwrap()["id"], *it.channel.server);
                // Any node's users can win, and the test reads the audit log of node 1.
                let through_first = it.user(1, &format!("user{number}"));
                assert_eq!(accept(&through_first, &code).await.status, 200, "a repeat");
                assert_eq!(post(api, &it.channel).await, 201);
            } else {
                assert_kind(answer, 410, "invite-used-up");
                assert_eq!(post(api, &it.channel).await, 403);
            }
        }
        let server = it.server();
        assert_eq!(
            field(&it.admin, &format!("{server}/members"), "username")
                .await
                .len(),
            2
        );
        invite["uses"] = json!(2);
        let listed = ok(&it.admin, "GET", &format!("{server}/invites"), Value::Null).await;
        assert_eq!(listed, json!([invite]));
        it.audited(r#""POST /api/invites/accept","status":200"#)
            .await;
        assert!(!it.audit().contains(code.as_str().unwrap()));
    });
}

#[test]
fn a_refusal_names_its_cause() {
    run(120, async {
        let it = Guarded::start(1, NO_RATES).await;
        let (invites, ada) = (format!("{}/invites", it.server()), it.user(1, "ada"));
        for limits in [
            json!({ "expires_at": now() + 60 }),
            json!({ "uses_max": 0 }),
            json!({ "uses": 1 }),
            json!({ "expires_in": "7d" }),
            json!([null, 1]),
            json!({ "max_uses": -1 }),
        ] {
            assert_problem(&send(&it.admin, "POST", &invites, limits).await, 400);
        }
        let brief = create(&it, json!({ "expires_at": (now() + 4) * 1_000 })).await;
        let open = create(&it, Value::Null).await;
        let code = open["code"].as_str().unwrap();
        for wrong in ["", "not a code", &code[..40], &"A".repeat(43)] {
            assert_kind(&accept(&ada, &json!(wrong)).await, 404, "unknown-invite");
        }
        it.rule("PUT", &format!("{}/bans/eve", it.server()), &[])
            .await;
        assert_kind(
            &accept(&it.user(1, "eve"), &open["code"]).await,
            403,
            "banned",
        );
        assert_problem(&accept(&it.cluster.api(1), &open["code"]).await, 401);
        assert_problem(&accept(&it.admin, &open["code"]).await, 400);
        let for_bea = "/api/invites/accept?username=bea";
        assert_problem(
            &send(&ada, "POST", for_bea, json!({ "code": code })).await,
            403,
        );
        ok(&it.admin, "POST", for_bea, json!({ "code": code })).await;
        for _ in 0..2 {
            done(
                &it.admin,
                "DELETE",
                &format!("{invites}/{}", open["id"].as_str().unwrap()),
            )
            .await;
        }
        assert_kind(&accept(&ada, &open["code"]).await, 404, "unknown-invite");
        let expired = wait_until("the expiry", SOON, || async {
            let is_past = now() * 1_000 > brief["expires_at"].as_u64().unwrap();
            is_past.then_some(()).ok_or(String::new())
        });
        expired.await.unwrap();
        assert_kind(&accept(&ada, &brief["code"]).await, 410, "invite-expired");
        let members = field(&it.admin, &format!("{}/members", it.server()), "username").await;
        assert_eq!(members, ["bea"]);
    });
}
