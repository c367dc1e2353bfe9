//! The keys that this node verifies with: those of its files, and the identity provider's.
//!
//! Invariants: only the URL of the configuration is asked, by one request at a time; a token with a known key waits
//! for nobody; a fetch that fails leaves the last good set.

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

/// As long as the output of SHA-256 (RFC 7518, section 3.2).
pub const SECRET_BYTES_MIN: usize = 32;
/// So long a key still counts that the provider has withdrawn.
const REFRESH_EVERY: Duration = Duration::from_secs(600);
/// After a fetch that a token has caused: anybody can make up key ids.
const REFRESH_PAUSE: Duration = Duration::from_secs(30);
/// Between two tries while there are no keys at all.
const FIRST_PAUSE: Duration = Duration::from_secs(2);
const FETCH_MAX: Duration = Duration::from_secs(3);

/// See the module.
pub struct Keyring {
    of_files: Vec<Key>,
    url: Option<Endpoint>,
    fetched: watch::Sender<Fetched>,
    wanted: Notify,
    pub failures: Counter,
}

#[derive(Clone, Default)]
struct Fetched {
    keys: Arc<[Key]>,
    /// The provider will not be asked now, so there is nothing to wait for.
    is_paused: bool,
}

impl Keyring {
    pub fn load(config: &AccessConfig) -> Result<Keyring, ConfigError> {
        let (auth, mut of_files) = (config.auth.as_ref(), Vec::new());
        if let Some(path) = auth.and_then(|auth| auth.public_key_file.as_ref()) {
            of_files = Key::all_of_file(&read_key_file(path)?);
            if of_files.is_empty() {
                let reason = "has no BEGIN PUBLIC KEY, certificate or JWKS with a key of Ed25519, P-256, P-384, or RSA \
                              of 2048 bits or more; `openssl pkey -pubout` makes one of a private key";
                return Err(invalid("auth.public_key_file", reason));
            }
        }
        if let Some(path) = auth.and_then(|auth| auth.hmac_secret_file.as_ref()) {
            of_files.push(Key::of_secret(read_secret(path)?));
        }
        Ok(Keyring {
            of_files,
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
        let by_files = verify(token, &self.of_files, auth, now_ms);
        if self.url.is_none()
            || !matches!(
                by_files,
                Err(TokenError::UnknownKey | TokenError::Signature)
            )
        {
            return by_files;
        }
        let mut fetched = self.fetched.subscribe();
        let mut set = fetched.borrow_and_update().clone();
        let mut verified = verify(token, &set.keys, auth, now_ms);
        if verified == Err(TokenError::UnknownKey) && !set.is_paused {
            // The first fetch is under way without being asked for.
            if !set.keys.is_empty() {
                self.wanted.notify_one();
            }
            // The sender is right here.
            let _ = fetched.changed().await;
            set = fetched.borrow().clone();
            verified = verify(token, &set.keys, auth, now_ms);
        }
        match verified {
            Err(TokenError::UnknownKey) if set.keys.is_empty() => Err(TokenError::NoKeys),
            Err(TokenError::UnknownKey) => by_files,
            verified => verified,
        }
    }

    /// Keeps the provider's keys fresh, for ever if there is a provider.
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
                    tracing::warn!(%error, "cannot fetch auth.jwks_url; keys that were fetched before stay");
                }
            }
            has_failed = keys.is_err();
            let keys = keys.unwrap_or_else(|_| Arc::clone(&self.fetched.borrow().keys));
            let rest = match keys.is_empty() {
                true => Some(FIRST_PAUSE),
                false => is_wanted.then_some(REFRESH_PAUSE),
            };
            self.fetched.send_replace(Fetched {
                keys,
                is_paused: rest.is_some(),
            });
            if let Some(rest) = rest {
                pause(rest).await;
                self.fetched.send_modify(|set| set.is_paused = false);
            }
            if rest != Some(FIRST_PAUSE) {
                let next = if has_failed {
                    REFRESH_PAUSE
                } else {
                    REFRESH_EVERY
                };
                is_wanted = tokio::time::timeout(next, self.wanted.notified())
                    .await
                    .is_ok();
            }
        }
    }
}

/// The secret in a file. The line break behind a text is no part of it.
pub fn read_secret(path: &Path) -> Result<Vec<u8>, ConfigError> {
    const KEY: &str = "auth.hmac_secret_file";
    if path.try_exists().is_ok_and(|exists| !exists) {
        let reason = format!(
            "{} does not exist: copy it from another node, or let `accord token` make the first",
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
    match Key::all_of_file(&secret).is_empty() {
        true => Ok(secret),
        false => Err(invalid(
            KEY,
            "holds a public key, which is no secret: name it as public_key_file",
        )),
    }
}

async fn fetch(client: &outbound::Client, url: &Endpoint) -> io::Result<Arc<[Key]>> {
    let (status, body) = client.get(url, None, FETCH_MAX).await?;
    match (status, Key::all_of_set(&body)) {
        (200, keys) if keys.is_empty() => Err(io::Error::other(
            "the answer has no key for signatures; the URL is the jwks_uri of the provider's openid-configuration",
        )),
        (200, keys) => Ok(keys.into()),
        _ => Err(io::Error::other(format!(
            "the answer has the status {status}"
        ))),
    }
}
