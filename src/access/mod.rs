//! Authentication, authorization and rate limits (docs/operate/security.md).
//!
//! ```text
//! credential ──▶ token or API key ──▶ Caller ──▶ rights, rate limits ──▶ handler
//!                                       ╰──▶ Permit (sockets, event streams) ◀── directory changes
//! ```
//! Each node decides locally, using its configuration and its replica of the directory.

pub mod audit;
mod authorize;
mod caller;
mod changes;
mod contact;
pub mod credential;
pub mod listing;
mod names;
pub mod origin;
mod permit;
pub mod rates;
pub mod rights;
pub mod token;
mod trusted;

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use accord_raft::Node;
use accord_raft::ReadError;
use accord_raft::lock;
use tokio::time::Instant;

use crate::config::Config;
use crate::config::access::AccessConfig;
use crate::config::access::RatesSection;
use crate::config::error::ConfigError;
use crate::config::error::invalid;
use crate::config::rights::Right;
use audit::Audit;
pub use authorize::Authors;
pub use authorize::NameParser;
pub use caller::Caller;
pub use caller::Identity;
use changes::RuleChanges;
use contact::Contact;
pub use names::ReservedNames;
pub use permit::Permit;
use rates::ConnectionGuard;
use rates::LimitKey;
use rates::LimitedAction;
use rates::Rates;
use rights::Denial;
use rights::Scope;
use token::TokenError;
use token::keyring::Keyring;
pub use trusted::TrustedKeys;

/// A node's shared access control state.
pub struct Access {
    /// The settings at startup. `trusted` and `rates` replace the parts that a reload can change.
    pub config: AccessConfig,
    pub keyring: Keyring,
    pub audit: Audit,
    trusted: Mutex<Arc<TrustedKeys>>,
    rates: Rates,
    has_rate_limits: AtomicBool,
    changes: RuleChanges,
    contact: Contact,
    /// Provides the directory and the cluster time.
    node: Node,
}

/// The files that [`Access`] needs. The node opens them before the store, so that a configuration error fails
/// early.
pub struct AccessFiles {
    trusted: TrustedKeys,
    audit: Audit,
}

/// The reason for denying a request.
#[derive(Debug)]
pub enum Refusal {
    NoToken(Right),
    /// The caller is anonymous, and `anonymous_manage` does not apply to it.
    NotIdentified,
    Token(TokenError),
    UnknownKey,
    MissingRight(Right, Scope),
    /// The caller acts for one user, and the target belongs to another.
    OtherAuthor,
    Banned,
    /// The channel does not exist, or does not admit the caller.
    Hidden,
    /// The channel is private, and this node's directory may be out of date.
    NoContact,
    Origin,
    Host,
    /// A rate limit was exceeded. Holds "user" or "address", the action, and the limit per second.
    RateLimited(&'static str, LimitedAction, u32),
    /// A connection limit was reached. Holds "user" or "address", and the limit.
    ConnectionLimit(&'static str, u32),
    /// The directory could not be read.
    DirectoryUnavailable(ReadError),
}

impl From<TokenError> for Refusal {
    fn from(error: TokenError) -> Refusal {
        Refusal::Token(error)
    }
}

impl From<Denial> for Refusal {
    fn from(denial: Denial) -> Refusal {
        match denial {
            Denial::Banned => Refusal::Banned,
            Denial::Hidden => Refusal::Hidden,
        }
    }
}

impl From<ReadError> for Refusal {
    fn from(error: ReadError) -> Refusal {
        Refusal::DirectoryUnavailable(error)
    }
}

impl AccessFiles {
    /// Loads the token verification keys and opens the audit log.
    pub fn open(config: &Config) -> Result<AccessFiles, ConfigError> {
        let access = &config.access;
        let audit = Audit::start(access.audit_file.as_deref(), access.has_credentials());
        Ok(AccessFiles {
            trusted: TrustedKeys::load(config)?,
            audit: audit
                .map_err(|error| invalid("audit.file", format!("cannot be written: {error}")))?,
        })
    }
}

impl Access {
    pub fn new(config: AccessConfig, files: AccessFiles, node: Node) -> Access {
        Access {
            keyring: Keyring::new(&config),
            audit: files.audit,
            trusted: Mutex::new(Arc::new(files.trusted)),
            rates: Rates::new(config.rates.clone().unwrap_or_default()),
            has_rate_limits: AtomicBool::new(config.rates.is_some()),
            changes: RuleChanges::new(),
            contact: Contact::new(),
            config,
            node,
        }
    }

    /// Replaces the keys and the rate limits. The connections that a removed key has admitted then close.
    pub fn reload(&self, keys: TrustedKeys, rates: Option<RatesSection>) {
        let has_rate_limits = rates.is_some();
        self.rates.set_limits(rates.unwrap_or_default());
        self.has_rate_limits.store(has_rate_limits, Relaxed);
        let keys = Arc::new(keys);
        let previous = std::mem::replace(&mut *lock(&self.trusted), Arc::clone(&keys));
        keys.reserved_names.inherit(&previous.reserved_names);
        if !keys.has_same_keys(&previous) {
            self.changes.notify_all();
        }
    }

    pub fn trusted(&self) -> Arc<TrustedKeys> {
        Arc::clone(&lock(&self.trusted))
    }

    pub fn has_rate_limits(&self) -> bool {
        self.has_rate_limits.load(Relaxed)
    }

    fn rates(&self) -> Option<&Rates> {
        self.has_rate_limits().then_some(&self.rates)
    }

    /// Refreshes the verification keys and forwards rule changes to permits, until the future is dropped.
    pub async fn run(&self) {
        let keys = async {
            if self.config.has_credentials() {
                self.keyring.refresh(|| self.node.now_ms()).await;
            }
        };
        let expel = || {
            if self.node.has_private_channels() != Ok(false) {
                self.changes.notify_all();
            }
        };
        if self.has_rules() {
            tokio::join!(
                keys,
                self.changes.follow(&self.node),
                self.contact.maintain(&self.node),
                self.contact.watch(expel)
            );
        }
    }

    /// Waits until the local directory has every change that was committed before this call.
    pub async fn catch_up(&self) -> Result<(), ReadError> {
        self.contact.catch_up(&self.node).await
    }

    /// Whether this node's directory is current enough to decide who may read a private channel.
    pub fn serves_private_channels(&self) -> bool {
        self.contact.is_current()
    }

    /// Whether any client can create a grant, a ban or a private channel.
    fn has_rules(&self) -> bool {
        let auth = self.config.auth.as_ref();
        self.config.has_credentials() || auth.is_some_and(|auth| auth.anonymous_manage)
    }

    /// Applies the per-address limits to a new connection or a further HTTP/2 stream. Trusted proxies are exempt,
    /// because they carry many clients.
    pub fn accept(&self, peer: IpAddr, has_tls: bool) -> Result<Option<ConnectionGuard>, u32> {
        let is_proxy = self
            .config
            .proxies
            .as_ref()
            .is_some_and(|proxies| proxies.include(peer));
        let Some(rates) = self.rates().filter(|_| !is_proxy) else {
            return Ok(None);
        };
        if has_tls {
            rates.take(LimitedAction::Handshake, LimitKey::at(peer), Instant::now())?;
        }
        rates.open_connection(LimitKey::at(peer)).map(Some)
    }

    /// Whether an address has a socket or an event stream on this node. Only rate limits keep track of that.
    pub fn has_stream_from(&self, address: IpAddr) -> bool {
        let rates = self.rates();
        rates.is_some_and(|rates| rates.has_stream(&LimitKey::at(address)))
    }
}
