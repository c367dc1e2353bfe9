//! The keys that verify tokens: those from local files, and the identity provider's key set (JWKS).
//!
//! Invariants: only one fetch runs at a time; a token with a known key never
//! waits for a fetch; a failed fetch keeps the last good key set.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::PoisonError;
use std::time::Duration;

use accord_raft::pause;
use sha2::Digest as _;
use sha2::Sha256;
use tokio::sync::watch;

use super::Claims;
use super::TokenError;
use super::jwks::FetchError;
use super::jwks::Fetcher;
use super::key::Key;
use super::unverified_issue_time_ms;
use super::uses_secret;
use super::verify;
use super::verify_with_index;
use crate::config::access::AccessConfig;
use crate::config::access::Auth;
use crate::config::endpoint::Endpoint;
use crate::config::error::ConfigError;
use crate::config::error::invalid;
use crate::config::key_file::read_key_file;
use crate::telemetry::counters::Counter;

/// The output size of SHA-256 (RFC 7518, section 3.2).
pub const SECRET_BYTES_MIN: usize = 32;
/// The refresh interval, and so the time for which a withdrawn key stays valid.
const REFRESH_INTERVAL: Duration = Duration::from_secs(600);
/// The cooldown after a fetch that a token triggered, since any client can invent key ids. Also the longest
/// retry delay.
const REFRESH_COOLDOWN: Duration = Duration::from_secs(30);
/// The delay after the first failed fetch. It doubles with each further failure.
const RETRY_DELAY_MIN: Duration = Duration::from_secs(2);
/// The longest time that a request waits for a fetch. The fetch itself continues.
const FETCH_WAIT_MAX: Duration = Duration::from_secs(3);
/// The number of tokens with an unknown key whose first arrival is remembered.
const ARRIVALS_MAX: usize = 1_024;

/// The identity provider's keys.
pub struct Keyring {
    url: Option<Endpoint>,
    fetched: watch::Sender<Fetched>,
    /// The hashes of recent tokens with an unknown key, and their first arrivals in Unix milliseconds.
    arrivals: Mutex<VecDeque<([u8; 32], u64)>>,
    pub failures: Counter,
}

#[derive(Clone, Default)]
struct Fetched {
    keys: Arc<[Key]>,
    /// The result of the fetch before. The provider has withdrawn those that are not in `keys`.
    previous_keys: Arc<[Key]>,
    /// The start of the fetch that returned `keys`, in Unix milliseconds.
    started_ms: u64,
    /// The error of the last fetch, if it failed.
    failure: Option<Arc<str>>,
    phase: Phase,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Phase {
    /// A fetch is running or about to start.
    #[default]
    Fetching,
    /// A token may not trigger a fetch.
    Paused,
    /// A token with an unknown key triggers a fetch.
    Idle,
}

impl Keyring {
    pub fn new(config: &AccessConfig) -> Keyring {
        Keyring {
            url: config.jwks.clone(),
            fetched: watch::Sender::default(),
            arrivals: Mutex::default(),
            failures: Counter::default(),
        }
    }

    /// Verifies a token. If one of `local_keys` has signed it, also returns that key's index.
    pub async fn verify(
        &self,
        token: &str,
        local_keys: &[Key],
        auth: &Auth,
        now_ms: u64,
    ) -> Result<(Claims, Option<usize>), TokenError> {
        match verify_with_index(token, local_keys, auth, now_ms) {
            Err(error @ (TokenError::UnknownKey | TokenError::Signature)) if self.url.is_some() => {
                let claims = self.verify_fetched(token, error, auth, now_ms).await?;
                Ok((claims, None))
            }
            verified => verified.map(|(claims, index)| (claims, Some(index))),
        }
    }

    /// Verifies a token with the provider's keys. An unknown key is an error of the token only if the provider's key
    /// set is known to lack it. Otherwise the result is [`TokenError::KeysUnavailable`], and the client should retry.
    async fn verify_fetched(
        &self,
        token: &str,
        local_error: TokenError,
        auth: &Auth,
        now_ms: u64,
    ) -> Result<Claims, TokenError> {
        let keys = Arc::clone(&self.fetched.borrow().keys);
        match verify(token, &keys, auth, now_ms) {
            Err(TokenError::UnknownKey) => {}
            verified => return verified,
        }
        // A provider publishes no shared secret.
        if uses_secret(token) {
            return Err(local_error);
        }
        // Only a fetch that began after the token was issued shows that its key is invalid. The provider's clock
        // may be behind, and `iat` is optional.
        let claimed_ms = unverified_issue_time_ms(token).unwrap_or(u64::MAX);
        let issued_ms = claimed_ms
            .saturating_add(auth.leeway_ms)
            .min(self.first_arrival_ms(token, now_ms));
        let set = self.fetch_now().await;
        let is_current =
            set.failure.is_none() && set.phase != Phase::Fetching && set.started_ms >= issued_ms;
        let is_withdrawn = || verify(token, &set.previous_keys, auth, now_ms).is_ok();
        match verify(token, &set.keys, auth, now_ms) {
            Err(TokenError::UnknownKey) if is_current || is_withdrawn() => Err(local_error),
            Err(TokenError::UnknownKey) => Err(TokenError::KeysUnavailable),
            verified => verified,
        }
    }

    /// Describes why this node lacks the provider's current keys, if it does.
    pub fn problem(&self) -> Option<String> {
        self.url.as_ref()?;
        let set = self.fetched.borrow();
        let cause = match (&set.failure, set.keys.is_empty()) {
            (Some(failure), _) => failure,
            (None, true) => "no response yet",
            (None, false) => return None,
        };
        let effect = match set.keys.is_empty() {
            true => "the provider's tokens get 503",
            false => "tokens signed with a new key get 503",
        };
        Some(format!(
            "this node cannot fetch the identity provider's keys from auth.jwks_url, so {effect}: {cause}"
        ))
    }

    /// Refreshes the provider's keys forever. Returns immediately if no provider is configured.
    pub async fn refresh(&self, now_ms: impl Fn() -> u64) {
        let Some(url) = &self.url else {
            return;
        };
        let fetcher = Fetcher::new(url);
        let (mut is_triggered, mut retry_delay) = (false, RETRY_DELAY_MIN);
        loop {
            let started_ms = now_ms();
            self.fetched.send_modify(|set| set.phase = Phase::Fetching);
            match fetcher.fetch().await {
                Ok(keys) => {
                    self.record_success(keys, started_ms);
                    retry_delay = RETRY_DELAY_MIN;
                    if is_triggered {
                        pause(REFRESH_COOLDOWN).await;
                    }
                    is_triggered = self.wait_for_trigger().await;
                }
                Err(error) => {
                    self.record_failure(url, &error);
                    pause(retry_delay).await;
                    // Without keys the node serves no user, so it does not back off.
                    if !self.fetched.borrow().keys.is_empty() {
                        retry_delay = (retry_delay * 2).min(REFRESH_COOLDOWN);
                    }
                }
            }
        }
    }

    fn first_arrival_ms(&self, token: &str, now_ms: u64) -> u64 {
        let hash: [u8; 32] = Sha256::digest(token).into();
        let mut arrivals = self.arrivals.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, first_ms)) = arrivals.iter().find(|(known, _)| *known == hash) {
            return now_ms.min(*first_ms);
        }
        arrivals.truncate(ARRIVALS_MAX - 1);
        arrivals.push_front((hash, now_ms));
        now_ms
    }

    /// Triggers a fetch unless fetching is paused, and waits a short time for its result.
    async fn fetch_now(&self) -> Fetched {
        self.fetched.send_if_modified(|set| {
            let is_idle = set.phase == Phase::Idle;
            if is_idle {
                set.phase = Phase::Fetching;
            }
            is_idle
        });
        let mut fetched = self.fetched.subscribe();
        // Do not wait for a provider that is known to be failing.
        let ended = fetched.wait_for(|set| set.phase != Phase::Fetching || set.failure.is_some());
        let _ = tokio::time::timeout(FETCH_WAIT_MAX, ended).await;
        self.fetched.borrow().clone()
    }

    /// Waits until the next fetch is due. Returns whether a token triggered it.
    async fn wait_for_trigger(&self) -> bool {
        self.fetched.send_modify(|set| set.phase = Phase::Idle);
        let mut fetched = self.fetched.subscribe();
        let triggered = fetched.wait_for(|set| set.phase == Phase::Fetching);
        tokio::time::timeout(REFRESH_INTERVAL, triggered)
            .await
            .is_ok()
    }

    fn record_success(&self, keys: Arc<[Key]>, started_ms: u64) {
        let previous_keys = Arc::clone(&self.fetched.borrow().keys);
        let previous = self.fetched.send_replace(Fetched {
            keys,
            previous_keys,
            started_ms,
            failure: None,
            phase: Phase::Paused,
        });
        if previous.failure.is_some() {
            tracing::info!("auth.jwks_url can be fetched again");
        }
    }

    fn record_failure(&self, url: &Endpoint, error: &FetchError) {
        self.failures.one();
        let error: Arc<str> = match url.proxy {
            Some(_) => format!("{error} (through auth.proxy)").into(),
            None => error.to_string().into(),
        };
        if self.fetched.borrow().failure.as_ref() != Some(&error) {
            tracing::warn!(%error, "cannot fetch auth.jwks_url; keeping the previous keys");
        }
        self.fetched.send_modify(|set| {
            set.failure = Some(error);
            set.phase = Phase::Paused;
        });
    }
}

/// Reads the public keys and the secrets that `auth` names.
pub fn read_local_keys(auth: &Auth) -> Result<Vec<Key>, ConfigError> {
    let mut keys = Vec::new();
    if let Some(path) = &auth.public_key_file {
        keys = Key::parse_key_file(&read_key_file(path)?);
        if keys.is_empty() {
            let reason = "has no BEGIN PUBLIC KEY, certificate or JWKS with a key of Ed25519, P-256, P-384, or RSA \
                          of 2048 bits or more; `openssl pkey -pubout` extracts one from a private key";
            return Err(invalid("auth.public_key_file", reason));
        }
    }
    if let Some(path) = &auth.hmac_secret_file {
        keys.push(Key::from_secret(read_secret(path)?));
    }
    if let Some(path) = &auth.hmac_second_secret_file {
        let secret = read_secret_of("auth.hmac_second_secret_file", path)?;
        keys.push(Key::from_secret(secret));
    }
    Ok(keys)
}

/// Reads the secret that signs tokens.
pub fn read_secret(path: &Path) -> Result<Vec<u8>, ConfigError> {
    const KEY: &str = "auth.hmac_secret_file";
    if path.try_exists().is_ok_and(|exists| !exists) {
        let reason = format!(
            "{} does not exist: copy it from another node, because all nodes need the same secret. To create a \
             cluster's first secret, see docs/operate/security.md",
            path.display()
        );
        return Err(invalid(KEY, reason));
    }
    read_secret_of(KEY, path)
}

/// Reads the HMAC secret that the configuration's `key` names. Trailing line breaks are stripped if the file is text.
fn read_secret_of(key: &str, path: &Path) -> Result<Vec<u8>, ConfigError> {
    let mut secret = read_key_file(path)?;
    if let Ok(text) = str::from_utf8(&secret) {
        secret.truncate(text.trim_end_matches(['\r', '\n']).len());
    }
    if secret.len() < SECRET_BYTES_MIN {
        return Err(invalid(
            key,
            format!("must hold {SECRET_BYTES_MIN} bytes or more"),
        ));
    }
    match Key::parse_key_file(&secret).is_empty() {
        true => Ok(secret),
        false => Err(invalid(
            key,
            "holds a public key, not a secret: set it as public_key_file",
        )),
    }
}
