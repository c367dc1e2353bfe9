//! The first administrator, and the settings with which the page signs users in.

use super::*;

#[test]
fn a_configured_manager_needs_no_rights_claim_and_the_page_may_reach_the_provider() {
    run(120, async {
        let settings = "managers = ['ada']\nissuer = 'https://ID.test:443/realms/a'\naudience = 'accord'\n\
                        web_client_id = 'page'\nweb_provider_origins = ['https://tokens.test']\n";
        let it = Guarded::start(1, settings).await;
        let (anyone, ada) = (it.cluster.api(1), it.user(1, "ada"));
        assert_eq!(
            ok(&anyone, "GET", "/api/web", Value::Null).await["sign_in"],
            json!({
                "issuer": "https://ID.test:443/realms/a", "client_id": "page",
                "scope": "openid profile", "audience": "accord",
            })
        );
        let page = anyone.get("/").await.unwrap();
        let policy = page.header("content-security-policy").unwrap();
        assert!(
            policy.ends_with(" https://id.test https://tokens.test"),
            "{policy}"
        );

        let team = json!({ "name": "Team", "members_only": true });
        assert_problem(
            &send(&it.user(1, "bea"), "POST", "/api/servers", team.clone()).await,
            403,
        );
        let server = ok(&ada, "POST", "/api/servers", team).await;
        assert_eq!(server["members_only"], true);
        let members = format!("/api/servers/{}/members", server["id"].as_str().unwrap());
        assert_eq!(field(&ada, &members, "username").await, ["ada"]);
    });
}
