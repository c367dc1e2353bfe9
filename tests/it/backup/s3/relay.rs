//! A proxy before the S3 server that imitates other stores, and delays or fails the write of a manifest.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;

/// How the store treats `If-None-Match` in a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    Checked,
    Ignored,
    Rejected,
}

/// Returns the status and the error code with which to refuse a request, given its number and its head.
pub type Rule = fn(usize, &str) -> Option<(&'static str, &'static str)>;

/// The response to the client, instead of the server's.
type Verdict = Option<&'static str>;
type Trap = Arc<Mutex<Option<oneshot::Sender<Held>>>>;

/// The write of a manifest, which has not reached the server yet.
pub struct Held(oneshot::Sender<Verdict>);

pub struct Relay {
    pub address: SocketAddr,
    trap: Trap,
}

impl Held {
    pub fn forward(self) {
        self.0.send(None).unwrap();
    }

    /// Lets the write succeed, but tells the client that it has failed.
    pub fn forward_and_fail(self) {
        self.0.send(Some("500 Internal Server Error")).unwrap();
    }
}

impl Relay {
    pub async fn start(server: SocketAddr, condition: Condition) -> Relay {
        Relay::with_rule(server, condition, |_, _| None).await
    }

    pub async fn with_rule(server: SocketAddr, condition: Condition, rule: Rule) -> Relay {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (address, trap) = (listener.local_addr().unwrap(), Trap::default());
        let shared = Arc::clone(&trap);
        tokio::spawn(async move {
            let mut count = 0;
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(exchange(
                    client,
                    server,
                    condition,
                    Arc::clone(&shared),
                    rule,
                    count,
                ));
                count += 1;
            }
        });
        Relay { address, trap }
    }

    /// Holds the next write of a manifest. If the result is dropped, the write never reaches the server.
    pub fn hold_manifest(&self) -> oneshot::Receiver<Held> {
        let (sender, held) = oneshot::channel();
        *self.trap.lock().unwrap() = Some(sender);
        held
    }
}

/// Relays one request. It loses its signature, which would not survive the changes.
async fn exchange(
    client: TcpStream,
    server: SocketAddr,
    condition: Condition,
    trap: Trap,
    rule: Rule,
    count: usize,
) -> io::Result<()> {
    let mut client = BufReader::new(client);
    let (mut head, mut body, mut is_conditional) = (String::new(), Vec::new(), false);
    loop {
        let mut line = String::new();
        client.read_line(&mut line).await?;
        match line.trim_end().split_once(": ") {
            None if line.trim_end().is_empty() => break,
            Some(("content-length", length)) => body.resize(length.parse().unwrap(), 0),
            Some(("authorization" | "x-amz-content-sha256", _)) => continue,
            Some(("if-none-match", _)) if condition == Condition::Ignored => continue,
            Some(("if-none-match", _)) => is_conditional = true,
            _ => {}
        }
        head += &line;
    }
    client.read_exact(&mut body).await?;
    if let Some((status, code)) = rule(count, &head) {
        let response = format!(
            "HTTP/1.1 {status}\r\nconnection: close\r\n\r\n<Error><Code>{code}</Code></Error>"
        );
        return client.write_all(response.as_bytes()).await;
    }
    let empty =
        |status| format!("HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: 0\r\n\r\n");
    if is_conditional && condition == Condition::Rejected {
        let response = empty("501 Not Implemented");
        return client.write_all(response.as_bytes()).await;
    }
    let is_manifest = head.starts_with("PUT ") && head.contains(".json HTTP/");
    let trap = trap.lock().unwrap().take_if(|_| is_manifest);
    let mut verdict = None;
    if let Some(trap) = trap {
        let (sender, decided) = oneshot::channel();
        drop(trap.send(Held(sender)));
        verdict = decided.await.map_err(io::Error::other)?;
    }
    let mut server = TcpStream::connect(server).await?;
    let request = [head.as_bytes(), b"connection: close\r\n\r\n", &body].concat();
    server.write_all(&request).await?;
    // The server can be slow to close the connection, so the client must not wait for that.
    match verdict {
        None => tokio::io::copy(&mut server, &mut client).await.map(drop),
        Some(status) => {
            server.read_u8().await?;
            client.write_all(empty(status).as_bytes()).await
        }
    }
}
