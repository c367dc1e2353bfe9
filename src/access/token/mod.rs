//! JSON Web Tokens (RFC 7519) in the JWS compact serialization (RFC 7515). Only `keyring` and `jwks`
//! do I/O.
//!
//! Invariants:
//! - The algorithm must be a configured one, and a key is used only with its own family of algorithms.
//! - `kid` is only compared with known key ids. Keys and URLs in the token's header are ignored.
//! - Claims are used only after the signature is verified. An unverified `iat` only selects between two errors.
//! - Errors contain no part of the token.

mod claims;
mod jwks;
pub mod key;
pub mod keyring;
#[cfg(test)]
mod tests;

use data_encoding::BASE64URL_NOPAD;
use serde::Deserialize;
use serde_json::Map;
use serde_json::Value;
use serde_json::json;

use crate::config::access::Auth;
use crate::config::algorithm::Algorithm;
pub use claims::Claims;
use key::Key;

/// The maximum token size: half the request head limit. It fits the 200 group ids that Microsoft Entra ID
/// may list, or grants for about 100 channels.
pub const TOKEN_BYTES_MAX: usize = 16 << 10;

/// The reason for rejecting a token. It appears in the audit log. The client learns only a few, of tokens with a valid signature.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    #[error("the token has more than {TOKEN_BYTES_MAX} bytes")]
    TooLong,
    #[error("the token is not a signed JWT")]
    Malformed,
    #[error("the token's algorithm is not in auth.algorithms")]
    Algorithm,
    #[error("the token requires an unsupported extension (crit)")]
    Critical,
    #[error("no key matches the token's kid and algorithm")]
    UnknownKey,
    #[error(
        "the token's key is unknown, and the current keys from auth.jwks_url are not available"
    )]
    KeysUnavailable,
    #[error("the token's signature is wrong")]
    Signature,
    #[error("the key that signed the token was removed")]
    RemovedKey,
    #[error("the token has no exp")]
    MissingExpiry,
    #[error("the token has expired")]
    Expired,
    #[error("the token is not valid yet")]
    NotYetValid,
    #[error("the token's times are in milliseconds, but exp, nbf and iat must be in seconds")]
    Milliseconds,
    #[error("the token's exp is further ahead than auth.token_lifetime_max_ms allows")]
    Lifetime,
    #[error("the token's iss does not match auth.issuer")]
    Issuer,
    #[error("the token's aud, or its auth.audience_claim, does not include auth.audience")]
    Audience,
    #[error("the token does not match auth.required_claims")]
    RequiredClaim,
    #[error("the token's username is an email address, and email_verified is false")]
    UnverifiedEmail,
    #[error(
        "the token's sub, or its auth.username_claim, is missing, empty, too long or not a string"
    )]
    Username,
    #[error("the token's user is named like an API key or an agent, and auth.reserve_names is set")]
    ReservedName,
    #[error(
        "the token's accord claim, or its auth.rights_claim, is not a list of {{server, channel, allow}}"
    )]
    Grants,
}

pub fn verify(token: &str, keys: &[Key], auth: &Auth, now_ms: u64) -> Result<Claims, TokenError> {
    verify_with_index(token, keys, auth, now_ms).map(|(claims, _)| claims)
}

/// Like [`verify`], but also returns the index of the key that signed the token.
fn verify_with_index(
    token: &str,
    keys: &[Key],
    auth: &Auth,
    now_ms: u64,
) -> Result<(Claims, usize), TokenError> {
    if token.len() > TOKEN_BYTES_MAX {
        return Err(TokenError::TooLong);
    }
    let (signed, signature) = token.rsplit_once('.').ok_or(TokenError::Malformed)?;
    let (header, payload) = signed.split_once('.').ok_or(TokenError::Malformed)?;
    let (header, signature) = (object(header)?, decode(signature)?);
    let algorithm = algorithm(&header).filter(|algorithm| auth.algorithms.contains(algorithm));
    let algorithm = algorithm.ok_or(TokenError::Algorithm)?;
    if header.contains_key("crit") {
        return Err(TokenError::Critical);
    }
    let id = header.get("kid").and_then(Value::as_str);
    let mut error = TokenError::UnknownKey;
    for (index, key) in keys.iter().enumerate() {
        match key.verify_signature(id, algorithm, signed.as_bytes(), &signature) {
            Some(true) => return Ok((claims::validate(&object(payload)?, auth, now_ms)?, index)),
            Some(false) => error = TokenError::Signature,
            None => {}
        }
    }
    Err(error)
}

/// Signs `claims` with a shared secret. Returns `None` if `algorithm` is not an HMAC algorithm.
pub fn sign(claims: &Value, algorithm: Algorithm, secret: &[u8]) -> Option<String> {
    let header = json!({ "alg": algorithm, "typ": "JWT" });
    let signed = [&header, claims]
        .map(|part| BASE64URL_NOPAD.encode(part.to_string().as_bytes()))
        .join(".");
    let signature = ring::hmac::sign(&key::hmac_key(algorithm, secret)?, signed.as_bytes());
    Some(format!(
        "{signed}.{}",
        BASE64URL_NOPAD.encode(signature.as_ref())
    ))
}

/// Whether the token claims to be signed with a shared secret.
fn uses_secret(token: &str) -> bool {
    let header = token.split('.').next().and_then(|part| object(part).ok());
    let algorithm = header.and_then(|header| algorithm(&header));
    algorithm.is_some_and(|algorithm| algorithm.is_hmac())
}

fn unverified_issue_time_ms(token: &str) -> Option<u64> {
    claims::millis(object(token.split('.').nth(1)?).ok()?.get("iat")?).ok()
}

fn algorithm(header: &Map<String, Value>) -> Option<Algorithm> {
    Algorithm::deserialize(header.get("alg")?).ok()
}

fn object(part: &str) -> Result<Map<String, Value>, TokenError> {
    serde_json::from_slice(&decode(part)?).map_err(|_| TokenError::Malformed)
}

fn decode(part: &str) -> Result<Vec<u8>, TokenError> {
    BASE64URL_NOPAD
        .decode(part.as_bytes())
        .map_err(|_| TokenError::Malformed)
}
