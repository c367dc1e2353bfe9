//! The application's backend, which has an API key and signs the users' tokens.

use std::time::{Duration, SystemTime};

use accord_jepsen::Rng;
use data_encoding::{BASE64URL_NOPAD, HEXLOWER};
use ring::{digest, hmac};
use serde_json::json;

use super::Error;
use super::site::{Line, Person, Site};
use super::webhook::Webhook;
use crate::tls::Trust;

/// The keys of `[auth]` that the users need, besides the secret of their tokens.
pub const AUTH_KEYS: &str = r#"authenticated = "write"
writers_create = true
name_claim = "name"
"#;
/// Longer than any run, so that no client renews its token.
const TOKEN_LIFE: Duration = Duration::from_secs(86_400);
const WEBHOOK_SECRET_VARIABLE: &str = "COMMUNITY_WEBHOOK_SECRET";

/// The parts of the application that the nodes must know when they start. Dropping it stops the agent's service.
pub struct Application {
    key: String,
    webhook_secret: String,
    webhook: Webhook,
}

pub struct Backend {
    pub site: Site,
    /// A line to each node, with the API key.
    pub lines: Vec<Line>,
    signing_key: hmac::Key,
    people: u32,
}

impl Application {
    pub async fn start() -> Result<Self, Error> {
        Ok(Self {
            key: format!("acc_{}", new_secret()),
            webhook_secret: new_secret(),
            webhook: Webhook::start().await?,
        })
    }

    /// Returns the variable that every command needs to read the cluster file.
    pub fn variable(&self) -> (String, String) {
        (
            WEBHOOK_SECRET_VARIABLE.to_owned(),
            self.webhook_secret.clone(),
        )
    }

    /// Returns the API key and the agent, for the cluster file.
    pub fn sections(&self) -> String {
        let key_hash =
            HEXLOWER.encode(digest::digest(&digest::SHA256, self.key.as_bytes()).as_ref());
        let webhook = self.webhook.address;
        format!(
            r#"
[[api_key]]
name = "backend"
sha256 = "{key_hash}"
allow = ["read", "write", "manage", "impersonate"]

[[agent]]
name = "ask"
kind = "webhook"
url = "http://{webhook}/"
secret_env = "{WEBHOOK_SECRET_VARIABLE}"
"#
        )
    }
}

impl Backend {
    pub fn new(application: &Application, site: Site, token_secret: &[u8]) -> Result<Self, Error> {
        let backend = Person {
            number: 0,
            name: "backend".to_owned(),
            token: application.key.clone(),
            channels: Vec::new(),
            invitation: None,
        };
        let trust = Trust::read(&site.ca_file)?;
        let lines = site
            .nodes
            .iter()
            .map(|node| Line::new(&backend, *node, &trust));
        Ok(Self {
            lines: lines.collect(),
            site,
            signing_key: hmac::Key::new(hmac::HMAC_SHA256, token_secret),
            people: 0,
        })
    }

    /// Returns a new user without channels.
    pub fn new_person(&mut self) -> Person {
        self.people += 1;
        let name = format!("user-{}", self.people);
        Person {
            number: self.people,
            token: self.token(&name),
            name,
            channels: Vec::new(),
            invitation: None,
        }
    }

    fn token(&self, name: &str) -> String {
        #[expect(
            clippy::disallowed_methods,
            reason = "a token's times are wall-clock times"
        )]
        let now = SystemTime::now()
            .duration_since(SystemTime::UNIX_EPOCH)
            .unwrap_or_default();
        let claims = json!({
            "sub": name,
            "name": format!("Name of {name}"),
            "iat": now.as_secs(),
            "exp": (now + TOKEN_LIFE).as_secs(),
        });
        let parts = [json!({ "alg": "HS256", "typ": "JWT" }), claims];
        let signed = parts
            .map(|part| BASE64URL_NOPAD.encode(part.to_string().as_bytes()))
            .join(".");
        let signature = hmac::sign(&self.signing_key, signed.as_bytes());
        format!("{signed}.{}", BASE64URL_NOPAD.encode(signature.as_ref()))
    }
}

pub fn new_secret() -> String {
    HEXLOWER.encode(&Rng::fresh().bytes(24))
}
