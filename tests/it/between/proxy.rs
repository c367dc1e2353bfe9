//! Behind the real nginx, configured as docs/operate/network.md says: a client of the event stream, and a page in
//! a real browser.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::{Command, Stdio};

use accord_jepsen::{
    ClusterOptions, ConnectOptions, Events, Message, Socket, free_port, raw, wait_until,
};
use tempfile::TempDir;

use super::{Running, open, tool};
use crate::support::{SOON, options, own_cluster, run, shared_channel, started};

const PAGE: &str = include_str!("page.html");

/// nginx before one node, which also serves the page of these tests.
struct Proxy {
    address: SocketAddr,
    dir: TempDir,
    _nginx: Running,
}

impl Proxy {
    async fn start(nginx: &Path, node: SocketAddr) -> Proxy {
        let dir = tempfile::tempdir().unwrap();
        let port = free_port().unwrap();
        fs::write(dir.path().join("page.html"), PAGE).unwrap();
        fs::write(dir.path().join("nginx.conf"), configuration(port, node)).unwrap();
        let mut command = Command::new(nginx);
        command.arg("-p").arg(dir.path());
        command.args(["-c", "nginx.conf", "-e", "error.log"]);
        let nginx = Running(command.stdin(Stdio::null()).spawn().unwrap());
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        wait_until("nginx", SOON, || async {
            let connected = tokio::net::TcpStream::connect(address).await;
            connected.map_err(|error| error.to_string())
        })
        .await
        .unwrap();
        Proxy {
            address,
            dir,
            _nginx: nginx,
        }
    }

    /// Until streams were asked for so many times more.
    async fn wait_asked(&self, times: usize) {
        let log = self.dir.path().join("access.log");
        let asked = || fs::read_to_string(&log).unwrap_or_default();
        let asked = || asked().matches("/events HTTP").count();
        let before = asked();
        wait_until("a stream to be asked for", SOON, || async {
            let times_asked = asked() - before;
            (times_asked >= times)
                .then_some(())
                .ok_or(times_asked.to_string())
        })
        .await
        .unwrap();
    }
}

/// What the manual shows, with this port and node in it, and without TLS.
fn configuration(port: u16, node: SocketAddr) -> String {
    let manual = include_str!("../../../docs/operate/network.md");
    let (_, shown) = manual.split_once("```nginx\n").unwrap();
    let (shown, _) = shown.split_once("```").unwrap();
    let servers =
        "server chat1.example:8081; server chat2.example:8081; server chat3.example:8081;";
    let listen = "listen 443 ssl http2;";
    assert!(shown.contains(servers) && shown.contains(listen));
    let shown = shown.replace(servers, &format!("server {node};"));
    let shown = shown.replace(listen, &format!("listen 127.0.0.1:{port}; root .;"));
    let lines = shown.lines().filter(|line| !line.contains("ssl_"));
    let shown = Vec::from_iter(lines).join("\n").replace("https:", "http:");
    format!(
        "daemon off;
         master_process off;
         pid nginx.pid;
         events {{}}
         http {{
             access_log access.log;
             gzip on;
             gzip_types *;
             client_body_temp_path body;
             proxy_temp_path proxy;
             fastcgi_temp_path fastcgi;
             uwsgi_temp_path uwsgi;
             scgi_temp_path scgi;
             {shown}
         }}"
    )
}

#[test]
fn events_and_sockets_come_through_nginx_at_once() {
    let Some(nginx) = tool(&["nginx"]) else {
        return;
    };
    run(60, async {
        let (api, channel) = shared_channel().await;
        let proxy = Proxy::start(&nginx, api.address()).await;
        let mut events = Events::open(proxy.address, &channel, None).await.unwrap();
        events.next().await.unwrap();
        let target = ConnectOptions::plain("bea").target(&channel);
        let socket = Socket::connect(proxy.address, &target, false).await;
        let mut socket = socket.unwrap();
        for seq in 1..=3 {
            let posted = api.post(&channel, "ann", "hello").await.unwrap();
            assert_eq!(events.message().await.unwrap(), (seq, posted.clone()));
            assert_eq!(socket.messages(1).await.unwrap(), [posted]);
        }
    });
}

#[test]
fn nginx_passes_on_addresses_and_long_tokens_and_keeps_other_origins_retrying() {
    let Some(nginx) = tool(&["nginx"]) else {
        return;
    };
    run(120, async {
        let extra = "[auth]\nanonymous = 'write'\nanonymous_from = 'loopback'\n\
                     [rates]\naddress_header = 'X-Forwarded-For'\ntrusted_proxies = ['127.0.0.1']\n";
        let cluster = started(ClusterOptions {
            extra: extra.to_owned(),
            ..options(1)
        })
        .await;
        let channel = cluster.api(1).new_channel().await.unwrap();
        let proxy = Proxy::start(&nginx, cluster.api_addr(1)).await;
        let get = async |path: &str, header: &str| {
            let request = format!(
                "GET {path} HTTP/1.1\r\nHost: chat.test\r\nConnection: close\r\n{header}\r\n\r\n"
            );
            raw::exchange(proxy.address, request.as_bytes())
                .await
                .unwrap()
        };
        // The test's own address is trusted too, so it can act as a further proxy for a remote client.
        let events = format!("{}/events", channel.path());
        for path in [&channel.messages(), &events] {
            assert_eq!(get(path, "X-Forwarded-For: 203.0.113.7").await.status, 401);
        }
        let long = format!("X-Filler: {}", "x".repeat(17_000));
        assert_eq!(get(&channel.messages(), &long).await.status, 200);

        cluster.kill(1).unwrap();
        let retry = get(&events, "Origin: https://app.test").await;
        assert_eq!(retry.status, 200);
        assert_eq!(
            retry.header("access-control-allow-origin"),
            Some("https://app.test")
        );
        assert_eq!(
            retry.header("access-control-allow-credentials"),
            Some("true")
        );
        assert_eq!(get("/api/bans/events", "Accept: */*").await.status, 502);
    });
}

#[test]
fn the_proxy_protocol_is_rejected() {
    run(60, async {
        let (api, _) = shared_channel().await;
        let request = b"PROXY TCP4 203.0.113.7 127.0.0.1 5000 80\r\nGET /api HTTP/1.1\r\n\r\n";
        assert_eq!(
            raw::exchange(api.address(), request).await.unwrap().status,
            400
        );
    });
}

/// The page answers each message that its `EventSource` gets.
#[test]
fn a_page_that_was_opened_in_an_outage_receives_messages_after_it() {
    let (Some(nginx), Some(browser)) = (
        tool(&["nginx"]),
        tool(&["chromium", "google-chrome", "chrome"]),
    ) else {
        return;
    };
    run(240, async {
        let cluster = own_cluster(3).await;
        let api = cluster.api(1);
        // Node 1 must not know the channel, or it could serve the stream without a quorum.
        cluster.kill(1).unwrap();
        let other = cluster.api(2);
        let created = wait_until("a channel", SOON, || async {
            other.new_channel().await.map_err(|error| error.to_string())
        });
        let channel = created.await.unwrap();
        let proxy = Proxy::start(&nginx, api.address()).await;
        for node in [2, 3] {
            cluster.kill(node).unwrap();
        }
        let url = format!("http://{}/page.html#{}", proxy.address, channel.path());
        let _browser = open(&browser, &proxy.dir.path().join("profile"), &[&url]);
        let answered = async |text: &str| {
            let answer = format!("heard {text}");
            let heard = wait_until("the page's answer", SOON * 2, || async {
                let found: Vec<Message> = api
                    .messages(&channel, "consistency=stale")
                    .await
                    .map_err(|error| error.to_string())?;
                let heard = found.iter().any(|message| message.message == answer);
                heard.then_some(()).ok_or(format!("{found:?}"))
            });
            heard.await.unwrap();
        };
        // The page meets no node, then one that answers and cannot serve.
        proxy.wait_asked(1).await;
        cluster.start_node(1).unwrap();
        wait_until("the node to answer", SOON, || async {
            let answer = api.get("/livez").await;
            answer.map(|_| ()).map_err(|error| error.to_string())
        })
        .await
        .unwrap();
        proxy.wait_asked(2).await;
        for node in [2, 3] {
            cluster.start_node(node).unwrap();
        }
        answered("hello").await;
        api.post(&channel, "ann", "after").await.unwrap();
        answered("after").await;
    });
}
