//! The shipped `[auth]` section admits local clients and pages, and no other website.

use accord_jepsen::{Api, Consistency, raw, wait_until};

use super::provider::Provider;
use super::{Guarded, close_code, node_with, say};
use crate::between::{open, tool};
use crate::support::{SOON, assert_problem, run};

fn shipped_auth() -> &'static str {
    let file = include_str!("../../../cluster.toml");
    let section = &file[file.find("\n[auth]\n").unwrap()..];
    &section[..section.find("\n[[agent]]").unwrap()]
}

async fn status(api: &Api, path: &str, headers: &[(&str, &str)]) -> u16 {
    api.send("GET", path, headers, "").await.unwrap().status
}

#[test]
fn in_a_browser_only_a_local_page_reads_and_writes() {
    let Some(browser) = tool(&["chromium", "google-chrome", "chrome"]) else {
        return;
    };
    run(240, async {
        let (cluster, site) = (node_with(shipped_auth()).await, Provider::start().await);
        let api = cluster.api(1);
        let channel = api.new_channel().await.unwrap();
        api.post(&channel, "ada", "secret").await.unwrap();
        let foreign = site.url.replace("127.0.0.1", "foreign.test");
        let url = format!("{foreign}/origins#{}{}", api.address(), channel.path());
        let resolver = "--host-resolver-rules=MAP foreign.test 127.0.0.1, MAP localhost 127.0.0.1, \
                        MAP * ~NOTFOUND, EXCLUDE 127.0.0.1";
        let profile = cluster.directory().join("browser");
        let _browser = open(&browser, &profile, &["--no-proxy-server", resolver, &url]);
        let reports = wait_until("both reports", SOON * 4, || async {
            let reports = site.asked("/report/");
            match reports.len() {
                2 => Ok(reports),
                _ => Err(format!("{reports:?}")),
            }
        });
        assert_eq!(
            reports.await.unwrap(),
            [
                "/report/foreign.test/blocked/blocked/blocked/4403",
                "/report/localhost/secret/201/secret/secret"
            ]
        );
        let stored = api.read_all(&channel, Consistency::Linearizable).await;
        let authors: Vec<_> = stored.unwrap().into_iter().map(|it| it.username).collect();
        assert_eq!(authors, ["ada", "localhost", "localhost"]);
    });
}

#[test]
fn the_shipped_file_rejects_foreign_origins_and_hosts() {
    run(120, async {
        let cluster = node_with(shipped_auth()).await;
        let api = cluster.api(1);
        let channel = api.new_channel().await.unwrap();
        let connect = format!("{}?username=eve", channel.connect());
        let events = format!("{}/events", channel.path());
        // After DNS rebinding, the origin matches the host, and a read has no origin.
        let rebound = [
            ("host", "other.test:81"),
            ("origin", "http://other.test:81"),
        ];
        for (headers, key) in [
            (&[("origin", "https://other.test")][..], "allowed_origins"),
            (&[("origin", "null")], "allowed_origins"),
            (&rebound, "allowed_hosts"),
            (&rebound[..1], "allowed_hosts"),
        ] {
            for (method, path) in [
                ("GET", channel.messages().as_str()),
                ("GET", &events),
                ("POST", &channel.messages()),
                ("POST", "/api/cluster/upgrade"),
            ] {
                let response = api.send(method, path, headers, "").await.unwrap();
                assert!(
                    assert_problem(&response, 403).detail.contains(key),
                    "{path}"
                );
            }
        }
        for origin in ["https://other.test", "null"] {
            let socket = api.connect_raw(&connect, &[("origin", origin)]).await;
            assert_eq!(close_code(socket.unwrap()).await, 4403);
        }
        // The request goes to the node, and only names the other host. A masked close frame follows it.
        let mut upgrade =
            raw::upgrade_request("192.0.2.1:81".parse().unwrap(), connect.as_bytes(), "");
        upgrade.extend([0x88, 0x80, 0, 0, 0, 0]);
        let echo = raw::send_and_drain(api.address(), &upgrade).await.unwrap();
        assert!(
            String::from_utf8_lossy(&echo.received).contains("allowed_hosts"),
            "{echo:?}"
        );

        for (host, path, expected) in [
            ("localhost:5173", "/api/servers", 200),
            ("[::1]", "/api/servers", 200),
            ("other.test", "/", 403),
            ("other.test", "/api/web", 403),
            ("other.test", "/metrics", 403),
            ("other.test", "/stoppable", 403),
            ("192.0.2.1:8081", "/stoppable?node=99", 404),
            ("other.test", "/readyz", 200),
            ("192.0.2.1:8081", "/livez", 200),
            ("192.0.2.1:8081", "/metrics", 200),
            ("192.0.2.1:8081", "/api/servers", 403),
        ] {
            assert_eq!(
                status(&api, path, &[("host", host)]).await,
                expected,
                "{host}{path}"
            );
        }
        let absolute = b"GET http://other.test/api/servers HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
        let echo = raw::send_and_drain(api.address(), absolute).await.unwrap();
        assert!(echo.received.starts_with(b"HTTP/1.1 403"), "{echo:?}");

        let asked = [
            ("origin", "http://localhost:5173"),
            ("access-control-request-method", "PATCH"),
        ];
        let preflight = api
            .send("OPTIONS", &channel.messages(), &asked, "")
            .await
            .unwrap();
        let header = |name| preflight.header(name).unwrap();
        assert_eq!(header("access-control-allow-origin"), asked[0].1);
        assert!(header("access-control-allow-methods").contains("PATCH"));
        assert!(header("access-control-expose-headers").contains("Accord-Pos"));
        assert!(header("access-control-expose-headers").contains("Accord-Ignored"));
        assert!(!cluster.log(1).contains("website"));
    });
}

#[test]
fn an_older_file_checks_nothing_and_gets_a_warning() {
    run(120, async {
        let cluster = node_with("[auth]\nanonymous = 'write'\nanonymous_from = 'loopback'\n").await;
        let headers = [("host", "proxy.test"), ("origin", "https://other.test")];
        assert_eq!(status(&cluster.api(1), "/api/servers", &headers).await, 200);
        let warned = wait_until("the warning", SOON, || async {
            let log = cluster.log(1);
            log.contains("auth.allowed_origins and auth.allowed_hosts")
                .then_some(())
                .ok_or(log)
        });
        warned.await.unwrap();
    });
}

#[test]
fn an_unreadable_forwarded_address_is_not_loopback() {
    run(120, async {
        let proxy =
            "[rates]\naddress_header = 'X-Forwarded-For'\ntrusted_proxies = ['127.0.0.1']\n";
        let cluster = node_with(&format!("{}\n{proxy}", shipped_auth())).await;
        let api = cluster.api(1);
        for (forwarded, expected) in [
            ("127.0.0.1", 200),
            ("unknown", 401),
            ("127.0.0.1, unix:", 401),
            ("", 401),
        ] {
            let headers = [("x-forwarded-for", forwarded)];
            assert_eq!(
                status(&api, "/api/servers", &headers).await,
                expected,
                "{forwarded}"
            );
        }
        assert_eq!(status(&api, "/api/servers", &[]).await, 200);
    });
}

#[test]
fn a_response_to_an_authenticated_read_is_not_stored() {
    run(120, async {
        let it = Guarded::start(1, "authenticated = 'write'\n").await;
        assert_eq!(say(&it.admin, &it.channel, &[]).await.status, 201);
        for api in [&it.admin, &it.user(1, "ada")] {
            let page = api.get(&it.channel.messages()).await.unwrap();
            let tag = [("if-none-match", page.header("etag").unwrap())];
            let again = api
                .send("GET", &it.channel.messages(), &tag, "")
                .await
                .unwrap();
            assert_eq!((page.status, again.status), (200, 304));
            for response in [&page, &again] {
                assert_eq!(response.header("cache-control"), Some("no-store"));
            }
        }
    });
}
