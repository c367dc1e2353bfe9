//! The webhook of a serial agent that counts its replies in the channel's state.
//!
//! Its transaction has no condition on the count, so only serial execution keeps the count right. It has one on
//! [`GUARD`], which clients change, so some commands need another call. The reply's text is the transaction as JSON,
//! from which the checker learns what was committed.

use std::io::{self, Write as _};
use std::net::SocketAddr;
use std::time::Duration;

use serde::Deserialize;
use serde_json::json;
use tempfile::NamedTempFile;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use super::http::{Request, answer};
use crate::history::state::{Body, REPLY_COUNT, State};
use crate::rng::Rng;
use crate::wait::moment;

pub const AGENT: &str = "tally";
pub const GUARD: &str = "guard";
/// One call in this many gets status 500.
const FAILING_EVERY: u64 = 8;
/// The longest time that a call takes, during which other commands arrive.
const DELAY_MS_MAX: u64 = 60;

/// A running webhook. It stops when dropped.
pub struct Webhook {
    address: SocketAddr,
    secret: NamedTempFile,
    _tasks: JoinSet<()>,
}

#[derive(Deserialize)]
struct Call {
    state: State,
}

impl Webhook {
    /// Listens on a free loopback port.
    pub async fn start(seed: u64) -> io::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?;
        let mut secret = NamedTempFile::new()?;
        write!(secret, "{:016x}", Rng::fresh().next_u64())?;
        let mut tasks = JoinSet::new();
        tasks.spawn(async move {
            let (mut calls, mut seeds) = (JoinSet::new(), Rng::new(seed));
            while let Ok((stream, _)) = listener.accept().await {
                // A call fails if its node is killed, which needs no handling.
                while calls.try_join_next().is_some() {}
                calls.spawn(serve(stream, Rng::new(seeds.next_u64())));
            }
        });
        Ok(Self {
            address,
            secret,
            _tasks: tasks,
        })
    }

    /// The nodes' configuration. Attempts are short and many, so that no fault makes a job fail.
    pub fn agent_section(&self) -> String {
        format!(
            "\n[[agent]]\nname = \"{AGENT}\"\nkind = \"webhook\"\nurl = \"http://{}/\"\n\
             secret_file = {}\nstate = true\nserial = true\ncontext_messages = 0\n\
             timeout_ms = 2000\nattempts_max = 100\nbackoff_ms = 20\nbackoff_max_ms = 200\n",
            self.address,
            json!(self.secret.path().to_string_lossy()),
        )
    }
}

async fn serve(mut stream: TcpStream, mut rng: Rng) -> io::Result<()> {
    let request = Request::read(&mut stream).await?;
    // A permanent error puts a failure notice in the channel, which the checker reports.
    let Ok(Call { state }) = serde_json::from_slice(&request.body) else {
        return answer(&mut stream, "400 Bad Request", "text/plain", "", "no state").await;
    };
    moment(Duration::from_millis(rng.below(DELAY_MS_MAX))).await;
    if rng.below(FAILING_EVERY) == 0 {
        return answer(&mut stream, "500 Error", "text/plain", "", "injected").await;
    }
    let count = state.values.get(REPLY_COUNT);
    let count = count.and_then(|it| it.value.as_u64()).unwrap_or(0);
    let guard = state.values.get(GUARD).map(|it| it.version);
    let transaction = json!(Body {
        conditions: [(GUARD.to_owned(), guard)].into(),
        set: [(REPLY_COUNT.to_owned(), json!(count + 1))].into(),
        ..Body::default()
    });
    let body = json!({"message": transaction.to_string(), "state": transaction}).to_string();
    answer(&mut stream, "200 OK", "application/json", "", &body).await
}
