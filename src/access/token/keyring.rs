//! The keys that verify tokens: those from local files, and the identity provider's key set (JWKS).
//!
//! Invariants: only the configured URL is fetched, with one request at a time; a token with a known key never
//! waits for a fetch; a failed fetch keeps the last good key set.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use accord_raft::pause;
use tokio::sync::Notify;
use tokio::sync::watch;

use super::Claims;
use super::TokenError;
use super::key::Key;
use super::verify;
use crate::config::access::AccessConfig;
use crate::config::access::Auth;
use crate::config::endpoint::Endpoint;
use crate::config::error::ConfigError;
use crate::config::error::invalid;
use crate::config::key_file::read_key_file;
use crate::net::outbound;
use crate::telemetry::counters::Counter;

/// The output size of SHA-256 (RFC 7518, section 3.2).
pub const SECRET_BYTES_MIN: usize = 32;
/// The refresh interval, and so the time for which a withdrawn key stays valid.
const REFRESH_INTERVAL: Duration = Duration::from_secs(600);
/// The cooldown after a fetch that a token triggered, since any client can invent key ids. Also the retry
/// delay after a failed refresh.
const REFRESH_COOLDOWN: Duration = Duration::from_secs(30);
/// The retry delay while no keys have been fetched.
const INITIAL_RETRY_DELAY: Duration = Duration::from_secs(2);
const FETCH_TIMEOUT: Duration = Duration::from_secs(3);

/// The verification keys of this node.
pub struct Keyring {
    local_keys: Vec<Key>,
    url: Option<Endpoint>,
    fetched: watch::Sender<Fetched>,
    wanted: Notify,
    pub failures: Counter,
}

#[derive(Clone, Default)]
struct Fetched {
    keys: Arc<[Key]>,
    /// Whether fetching is paused, in which case callers must not wait for a fetch.
    is_paused: bool,
}

impl Keyring {
    pub fn load(config: &AccessConfig) -> Result<Keyring, ConfigError> {
        let (auth, mut local_keys) = (config.auth.as_ref(), Vec::new());
        if let Some(path) = auth.and_then(|auth| auth.public_key_file.as_ref()) {
            local_keys = Key::parse_key_file(&read_key_file(path)?);
            if local_keys.is_empty() {
                let reason = "has no BEGIN PUBLIC KEY, certificate or JWKS with a key of Ed25519, P-256, P-384, or RSA \
                              of 2048 bits or more; `openssl pkey -pubout` extracts one from a private key";
                return Err(invalid("auth.public_key_file", reason));
            }
        }
        if let Some(path) = auth.and_then(|auth| auth.hmac_secret_file.as_ref()) {
            local_keys.push(Key::from_secret(read_secret(path)?));
        }
        Ok(Keyring {
            local_keys,
            url: config.jwks.clone(),
            fetched: watch::Sender::default(),
            wanted: Notify::new(),
            failures: Counter::default(),
        })
    }

    pub async fn verify(
        &self,
        token: &str,
        auth: &Auth,
        now_ms: u64,
    ) -> Result<Claims, TokenError> {
        let local_result = verify(token, &self.local_keys, auth, now_ms);
        if self.url.is_none()
            || !matches!(
                local_result,
                Err(TokenError::UnknownKey | TokenError::Signature)
            )
        {
            return local_result;
        }
        let mut fetched = self.fetched.subscribe();
        let mut set = fetched.borrow_and_update().clone();
        let mut verified = verify(token, &set.keys, auth, now_ms);
        if verified == Err(TokenError::UnknownKey) && !set.is_paused {
            // The first fetch is already running, and needs no trigger.
            if !set.keys.is_empty() {
                self.wanted.notify_one();
            }
            // This cannot fail, because `self` owns the sender.
            let _ = fetched.changed().await;
            set = fetched.borrow().clone();
            verified = verify(token, &set.keys, auth, now_ms);
        }
        match verified {
            Err(TokenError::UnknownKey) if set.keys.is_empty() => Err(TokenError::NoKeys),
            Err(TokenError::UnknownKey) => local_result,
            verified => verified,
        }
    }

    /// Refreshes the provider's keys forever. Returns immediately if no provider is configured.
    pub async fn refresh(&self) {
        let Some(url) = &self.url else {
            return;
        };
        let client = outbound::Client::new(outbound::tls_config([]));
        let (mut is_wanted, mut has_failed) = (false, false);
        loop {
            let keys = fetch(&client, url).await;
            if let Err(error) = &keys {
                self.failures.one();
                if !has_failed {
                    tracing::warn!(%error, "cannot fetch auth.jwks_url; keeping the previous keys");
                }
            }
            has_failed = keys.is_err();
            let keys = keys.unwrap_or_else(|_| Arc::clone(&self.fetched.borrow().keys));
            let delay = match keys.is_empty() {
                true => Some(INITIAL_RETRY_DELAY),
                false => is_wanted.then_some(REFRESH_COOLDOWN),
            };
            self.fetched.send_replace(Fetched {
                keys,
                is_paused: delay.is_some(),
            });
            if let Some(delay) = delay {
                pause(delay).await;
                self.fetched.send_modify(|set| set.is_paused = false);
            }
            if delay != Some(INITIAL_RETRY_DELAY) {
                let next = if has_failed {
                    REFRESH_COOLDOWN
                } else {
                    REFRESH_INTERVAL
                };
                is_wanted = tokio::time::timeout(next, self.wanted.notified())
                    .await
                    .is_ok();
            }
        }
    }
}

/// Reads the HMAC secret. Trailing line breaks are stripped if the file is text.
pub fn read_secret(path: &Path) -> Result<Vec<u8>, ConfigError> {
    const KEY: &str = "auth.hmac_secret_file";
    if path.try_exists().is_ok_and(|exists| !exists) {
        let reason = format!(
            "{} does not exist: copy it from another node, or run `accord token` to generate it",
            path.display()
        );
        return Err(invalid(KEY, reason));
    }
    let mut secret = read_key_file(path)?;
    if let Ok(text) = str::from_utf8(&secret) {
        secret.truncate(text.trim_end_matches(['\r', '\n']).len());
    }
    if secret.len() < SECRET_BYTES_MIN {
        return Err(invalid(
            KEY,
            format!("must hold {SECRET_BYTES_MIN} bytes or more"),
        ));
    }
    match Key::parse_key_file(&secret).is_empty() {
        true => Ok(secret),
        false => Err(invalid(
            KEY,
            "holds a public key, not a secret: set it as public_key_file",
        )),
    }
}

async fn fetch(client: &outbound::Client, url: &Endpoint) -> io::Result<Arc<[Key]>> {
    let (status, body) = client.get(url, None, FETCH_TIMEOUT).await?;
    match (status, Key::parse_jwks(&body)) {
        (200, keys) if keys.is_empty() => Err(io::Error::other(
            "the response has no signing key; the URL must be the jwks_uri from the provider's openid-configuration",
        )),
        (200, keys) => Ok(keys.into()),
        _ => Err(io::Error::other(format!(
            "the response has status {status}"
        ))),
    }
}
