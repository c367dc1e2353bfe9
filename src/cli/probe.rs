//! How a command asks the nodes of its configuration something, as a client would.

use std::io;
use std::time::Duration;

use bytes::Bytes;

use super::credentials::token;
use crate::config::Config;
use crate::config::endpoint::Endpoint;
use crate::config::node::NodeConfig;
use crate::config::rights::Right;
use crate::net::outbound;
use crate::net::tls;

/// Holds the token or key that commands send. It has no flag, because every user of the machine can read flags.
pub const TOKEN_VARIABLE: &str = "ACCORD_TOKEN";
/// A node answers at once or is not there.
const ANSWER_MAX: Duration = Duration::from_secs(1);
/// While a node says that it is asked too fast.
const TRIES_MAX: usize = 5;
/// Longer than any command asks.
const TOKEN_VALID: Duration = Duration::from_secs(3_600);

/// Without the line break that a secret's file tends to end with.
pub fn token_from_environment() -> Option<String> {
    let token = std::env::var(TOKEN_VARIABLE).ok()?;
    Some(token.trim().to_owned()).filter(|token| !token.is_empty())
}

pub struct Probe {
    client: outbound::Client,
    scheme: &'static str,
    token: Option<String>,
}

impl Probe {
    /// What cannot be read is left out, and shows when a node refuses.
    pub fn new(config: &Config) -> Probe {
        let signed = || {
            let grant = serde_json::json!({ "server": "*", "allow": [Right::Manage] });
            token::sign(config.access.auth.as_ref()?, "accord", grant, TOKEN_VALID).ok()
        };
        let authorities = config
            .tls
            .peer
            .as_ref()
            .and_then(|peer| tls::certificates(&peer.ca_file).ok());
        Probe {
            client: outbound::Client::new(outbound::tls_config(authorities.unwrap_or_default())),
            scheme: config.tls.scheme(),
            token: token_from_environment().or_else(signed),
        }
    }

    /// The status and the body of the answer.
    pub async fn get(&self, node: &NodeConfig, path: &str) -> io::Result<(u16, Bytes)> {
        let url = Endpoint::parse(&format!("{}://{}{path}", self.scheme, node.api))
            .map_err(io::Error::other)?;
        for _ in 0..TRIES_MAX {
            match self
                .client
                .get(&url, self.token.as_deref(), ANSWER_MAX)
                .await?
            {
                (429, _) => accord_raft::pause(ANSWER_MAX).await,
                answer => return Ok(answer),
            }
        }
        Err(io::Error::other("the node refuses so many requests"))
    }
}
