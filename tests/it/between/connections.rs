//! Connections of clients that are silent, or have said all that they have to say.

use std::net::SocketAddr;

use accord_jepsen::{ClusterOptions, raw, wait_until};
use serde_json::json;

use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::support::{SOON, options, own_cluster, run, shared_channel, started};

/// More than a node has places for.
const CROWD: usize = 4_200;

/// As `nc -N` and some probes do.
#[test]
fn who_ends_its_side_after_a_request_gets_the_answer() {
    run(60, async {
        let (api, channel) = shared_channel().await;
        let host = api.address();
        let body = json!({ "username": "ann", "message": "hello" }).to_string();
        let post = format!(
            "POST {} HTTP/1.1\r\nHost: {host}\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
            channel.messages(),
            body.len()
        );
        let answer = raw::exchange_half_closed(host, post.as_bytes()).await;
        assert_eq!(answer.unwrap().status, 201);
        let read = format!(
            "GET {} HTTP/1.1\r\nHost: {host}\r\n\r\n",
            channel.messages()
        );
        let answer = raw::exchange_half_closed(host, read.as_bytes()).await;
        assert!(answer.unwrap().text().contains("hello"));
        // What was asked for on the connection before is over.
        let events = format!(
            "HEAD {}/events HTTP/1.1\r\nHost: {host}\r\n\r\n",
            channel.path()
        );
        let mut stream = TcpStream::connect(host).await.unwrap();
        stream.write_all((events + &post).as_bytes()).await.unwrap();
        stream.shutdown().await.unwrap();
        let mut answers = String::new();
        stream.read_to_string(&mut answers).await.unwrap();
        assert!(answers.contains("HTTP/1.1 201"), "{answers}");
    });
}

#[test]
fn who_is_silent_is_refused_nothing_and_who_stops_in_the_middle_is() {
    run(60, async {
        let cluster = started(ClusterOptions {
            extra: "[limits]\nkeep_alive_ms = 1000\n".to_owned(),
            ..options(1)
        })
        .await;
        let api = cluster.api(1);
        let slow = async || {
            // In a connection of its own: one that is idle may end just when it is used again.
            let request = b"GET /metrics HTTP/1.1\r\nHost: accord\r\nConnection: close\r\n\r\n";
            let metrics = raw::exchange(api.address(), request).await.unwrap().text();
            let name = "accord_http_rejected_total{reason=\"slow\"} ";
            let line = metrics.lines().find_map(|line| line.strip_prefix(name));
            line.unwrap().parse::<f64>().unwrap()
        };
        let request = format!("GET /api HTTP/1.1\r\nHost: {}\r\n\r\n", api.address());
        for silent in [request.as_bytes(), b""] {
            let echo = raw::send_and_drain(api.address(), silent).await.unwrap();
            assert!(echo.closed);
            assert_eq!(echo.received.is_empty(), silent.is_empty());
        }
        assert!(slow().await < 0.5);
        let half = &request.as_bytes()[..20];
        let echo = raw::send_and_drain(api.address(), half).await.unwrap();
        assert!(echo.closed);
        // It is counted when the connection has been closed.
        let counted = wait_until("the refusal to be counted", SOON, || async {
            match slow().await {
                count if count > 0.5 => Ok(()),
                count => Err(count.to_string()),
            }
        });
        counted.await.unwrap();
    });
}

#[test]
fn idle_connections_keep_nobody_out() {
    raise_file_limit();
    run(120, async {
        let cluster = own_cluster(1).await;
        let address = cluster.api(1).address();
        let _idle = idle_crowd(address).await;
        let request = format!("GET /api HTTP/1.1\r\nHost: {address}\r\n\r\n");
        let answer = raw::exchange(address, request.as_bytes()).await;
        assert_eq!(answer.unwrap().status, 200);
    });
}

#[test]
fn a_slow_upgrade_is_not_closed_as_idle() {
    raise_file_limit();
    run(120, async {
        let cluster = own_cluster(3).await;
        let api = cluster.api(1);
        let (address, channel) = (api.address(), api.new_channel().await.unwrap());
        let target = format!("{}/connect?username=ann", channel.path());
        let request = raw::upgrade_request(address, target.as_bytes(), "");
        assert_eq!(raw::exchange(address, &request).await.unwrap().status, 101);
        // The next upgrade waits for a leader, and then starts from the node's own copy.
        cluster.kill(2).unwrap();
        cluster.kill(3).unwrap();
        let mut socket = TcpStream::connect(address).await.unwrap();
        socket.write_all(&request).await.unwrap();
        let _idle = idle_crowd(address).await;
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            head.push(socket.read_u8().await.unwrap().into());
        }
        assert!(head.starts_with("HTTP/1.1 101"), "{head}");
        let options = head
            .lines()
            .filter_map(|it| it.strip_prefix("connection: "));
        assert_eq!(options.collect::<Vec<_>>(), ["upgrade"]);
    });
}

fn raise_file_limit() {
    let mut files = getrlimit(Resource::Nofile);
    files.current = files.maximum;
    setrlimit(Resource::Nofile, files).unwrap();
}

async fn idle_crowd(address: SocketAddr) -> Vec<TcpStream> {
    let request = format!("GET /api HTTP/1.1\r\nHost: {address}\r\n\r\n");
    let mut idle = Vec::new();
    for _ in 0..CROWD {
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(request.as_bytes()).await.unwrap();
        idle.push(stream);
    }
    idle
}
