//! The credentials that a node takes from its files: token secrets, public keys and API keys. SIGHUP replaces them as a
//! whole.

use std::num::NonZeroU32;
use std::sync::Once;

use sha2::Digest as _;
use sha2::Sha256;

use super::names::ReservedNames;
use super::token::key::Key;
use super::token::keyring::read_local_keys;
use crate::config::Config;
use crate::config::access::ApiKey;
use crate::config::access::Auth;
use crate::config::error::ConfigError;

/// Identifies the key that admitted a caller, so that its connections can end when the key is removed. It is the start
/// of a hash, because every socket stores one. It never admits anyone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyId(NonZeroU32);

pub struct TrustedKeys {
    /// The rules for tokens. `None` disables authentication.
    pub(super) auth: Option<Auth>,
    pub(super) token_keys: Vec<Key>,
    /// The id of each of `token_keys`.
    pub(super) token_key_ids: Vec<KeyId>,
    api_keys: Vec<ApiKey>,
    pub reserved_names: ReservedNames,
    /// Limits the warning about an implausible lifetime to one per reload.
    pub(super) endless_token: Once,
}

impl KeyId {
    fn of_hash(hash: &[u8; 32]) -> KeyId {
        let start = u32::from_le_bytes([hash[0], hash[1], hash[2], hash[3]]);
        KeyId(NonZeroU32::new(start).unwrap_or(NonZeroU32::MIN))
    }

    pub(super) fn of_api_key(key: &ApiKey) -> KeyId {
        KeyId::of_hash(&key.sha256)
    }
}

impl TrustedKeys {
    /// Reads the files that the configuration names.
    pub fn load(config: &Config) -> Result<TrustedKeys, ConfigError> {
        let auth = config.access.auth.clone();
        let token_keys = auth.as_ref().map_or(Ok(Vec::new()), read_local_keys)?;
        let ids = token_keys.iter().map(|key| KeyId::of_hash(&key.hash()));
        Ok(TrustedKeys {
            auth,
            token_key_ids: ids.collect(),
            token_keys,
            api_keys: config.access.api_keys.clone(),
            reserved_names: ReservedNames::new(config),
            endless_token: Once::new(),
        })
    }

    /// Returns the hashes of the token secrets, or else of the public keys.
    pub fn token_key_hashes(&self, of_secrets: bool) -> Vec<String> {
        let keys = self.token_keys.iter();
        keys.filter(|key| key.is_secret() == of_secrets)
            .map(|key| data_encoding::HEXLOWER.encode(&key.hash()))
            .collect()
    }

    pub(super) fn find_api_key(&self, credential: &str) -> Option<&ApiKey> {
        // The comparison need not be constant-time, because timing reveals only the hash.
        let sha256: [u8; 32] = Sha256::digest(credential).into();
        self.api_keys.iter().find(|key| key.sha256 == sha256)
    }

    pub(super) fn api_keys_with(&self, id: KeyId) -> impl Iterator<Item = &ApiKey> {
        let keys = self.api_keys.iter();
        keys.filter(move |key| KeyId::of_api_key(key) == id)
    }

    pub(super) fn has_same_keys(&self, other: &TrustedKeys) -> bool {
        self.token_key_ids == other.token_key_ids && self.api_keys == other.api_keys
    }
}
