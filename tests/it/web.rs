//! What nodes serve to browsers, and which pages they admit. `web/check` tests the pages themselves.

use accord_jepsen::{Api, ClusterOptions};
use serde_json::{Value, json};

use crate::support::{assert_problem, options, run, shared_apis, started};

const ALLOW_ORIGIN: &str = "access-control-allow-origin";
const FOREIGN: (&str, &str) = ("origin", "https://elsewhere.test");

#[test]
fn files_have_a_type_and_can_be_cached() {
    run(60, async {
        let [api, ..] = shared_apis().await;
        for (path, media_type, is_public) in [
            ("/", "text/html", false),
            ("/docs", "text/html", false),
            ("/web/chat/view.js", "text/javascript", false),
            ("/accord.js", "text/javascript", true),
            ("/accord.d.ts", "application/typescript", true),
            ("/openapi.json", "application/json", true),
        ] {
            let answer = api.send("GET", path, &[FOREIGN], "").await.unwrap();
            assert!(
                answer
                    .header("content-type")
                    .unwrap()
                    .starts_with(media_type),
                "{path}"
            );
            assert_eq!(answer.header(ALLOW_ORIGIN), is_public.then_some("*"));
            let tags = format!("\"old\", W/{}", answer.header("etag").unwrap());
            for (tags, status) in [(tags.as_str(), 304), ("\"old\"", 200)] {
                let again = api
                    .send("GET", path, &[("if-none-match", tags)], "")
                    .await
                    .unwrap();
                assert_eq!(again.status, status);
                // A browser replaces the stored headers by those of a 304.
                let policy = "content-security-policy";
                assert_eq!(again.header(policy), answer.header(policy));
            }
        }
        for path in [
            "/web/none.js",
            "/web/../docs/openapi.json",
            "/web/test/chat.test.js",
        ] {
            assert_problem(&api.get(path).await.unwrap(), 404);
        }
    });
}

#[test]
fn a_nodes_page_may_use_the_others_but_not_their_cookies() {
    run(60, async {
        let [first, second, _] = shared_apis().await;
        let page = first.get("/").await.unwrap();
        let policy = page.header("content-security-policy").unwrap();
        assert!(policy.contains(&format!(" ws://{}", second.address())));
        assert!(!policy.contains("unsafe") && !policy.contains('*'));
        for (host, is_allowed) in [
            ("127.0.0.1", true),
            ("localhost", true),
            ("elsewhere.test", false),
        ] {
            let origin = format!("http://{host}:{}", first.address().port());
            let answer = second
                .send("GET", "/api/servers", &[("origin", &origin)], "")
                .await
                .unwrap();
            assert_eq!(answer.header(ALLOW_ORIGIN), is_allowed.then_some(&*origin));
            assert_eq!(answer.header("access-control-allow-credentials"), None);
        }
    });
}

#[test]
fn a_plain_node_kills_no_other() {
    run(60, async {
        let [api, ..] = shared_apis().await;
        assert_eq!(settings(&api).await["dev"], json!(false));
        for path in ["/api/dev/nodes/2/kill", "/api/dev/nodes/2/start"] {
            assert_problem(&api.send("POST", path, &[], "").await.unwrap(), 404);
        }
    });
}

#[test]
fn each_part_can_be_switched_off() {
    let paths = [
        "/",
        "/api/web",
        "/accord.js",
        "/docs",
        "/openapi.json",
        "/web/main.js",
    ];
    run(180, async {
        for (keys, statuses) in [
            ("page = false\ndocs = false", [404, 404, 200, 404, 200, 404]),
            ("client = false", [404, 404, 404, 200, 200, 200]),
            ("openapi = false", [200, 200, 200, 404, 404, 200]),
        ] {
            let extra = format!("[web]\n{keys}\n");
            let cluster = started(ClusterOptions {
                extra,
                ..options(1)
            })
            .await;
            for (path, status) in paths.into_iter().zip(statuses) {
                let answer = cluster.api(1).get(path).await.unwrap();
                assert_eq!(answer.status, status, "{path} with {keys}");
            }
        }
    });
}

async fn settings(api: &Api) -> Value {
    api.get("/api/web").await.unwrap().json().unwrap()
}
