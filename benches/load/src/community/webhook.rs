//! The service behind the benchmark's agent. It replies with the argument of the command.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use accord_jepsen::agents::http::{Request, answer};
use serde_json::Value;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

/// An argument that begins with this word is answered as slowly as by a language model. Others are answered at once.
pub const SLOW: &str = "slowly";
const SLOW_ANSWER: Duration = Duration::from_secs(8);

/// Dropping it stops the service.
#[derive(Debug)]
pub struct Webhook {
    pub address: SocketAddr,
    _task: JoinSet<()>,
}

impl Webhook {
    pub async fn start() -> io::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let (address, mut task) = (listener.local_addr()?, JoinSet::new());
        task.spawn(async move {
            // The nodes' limits on concurrent attempts bound this set.
            let mut calls = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                while calls.try_join_next().is_some() {}
                calls.spawn(reply(stream));
            }
        });
        Ok(Self {
            address,
            _task: task,
        })
    }
}

async fn reply(mut stream: TcpStream) -> io::Result<()> {
    let job: Value = serde_json::from_slice(&Request::read(&mut stream).await?.body)?;
    let text = job["text"].as_str().unwrap_or_default();
    if text.starts_with(SLOW) {
        super::pause(SLOW_ANSWER).await;
    }
    answer(&mut stream, "200 OK", "text/plain", "", text).await
}
