//! JSON Web Tokens (RFC 7519) in the JWS compact serialization (RFC 7515). Only `keyring` does I/O.
//!
//! Invariants:
//! - The algorithm must be a configured one, and a key is used only with its own family of algorithms.
//! - `kid` is only compared with known key ids. Keys and URLs in the token's header are ignored.
//! - Claims are parsed only after the signature is verified.
//! - Errors contain no part of the token.

pub mod key;
pub mod keyring;
#[cfg(test)]
mod tests;

use accord_raft::names::Username;
use data_encoding::BASE64URL_NOPAD;
use serde::Deserialize;
use serde_json::Map;
use serde_json::Value;
use serde_json::json;

use super::rights::Grant;
use crate::config::access::Auth;
use crate::config::algorithm::Algorithm;
use crate::config::rights::Right;
use crate::parse::parse_id;
use key::Key;

/// The maximum token size: half the request head limit, and a common proxy limit for one header. It fits
/// grants for about 50 channels.
pub const TOKEN_BYTES_MAX: usize = 8 << 10;

/// The reason for rejecting a token. It appears in the audit log, but is never sent to the client.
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
    #[error("no keys could be fetched from auth.jwks_url yet")]
    NoKeys,
    #[error("the token's signature is wrong")]
    Signature,
    #[error("the token has no exp")]
    MissingExpiry,
    #[error("the token has expired")]
    Expired,
    #[error("the token is not valid yet")]
    NotYetValid,
    #[error("the token's iss does not match auth.issuer")]
    Issuer,
    #[error("the token's aud does not include auth.audience")]
    Audience,
    #[error("the token has no name of 1 to 64 characters in auth.username_claim")]
    Username,
    #[error("the token's accord claim is not a list of {{server, channel, allow}}")]
    Grants,
}

/// The claims of a verified token.
#[derive(Debug, PartialEq, Eq)]
pub struct Claims {
    pub user: Username,
    pub grants: Vec<Grant>,
    pub until_ms: u64,
}

/// An element of the `accord` claim. Unknown fields are rejected, so that a misspelled `channel` does not
/// grant all channels.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct GrantClaim {
    server: String,
    channel: Option<String>,
    allow: Vec<String>,
}

pub fn verify(token: &str, keys: &[Key], auth: &Auth, now_ms: u64) -> Result<Claims, TokenError> {
    if token.len() > TOKEN_BYTES_MAX {
        return Err(TokenError::TooLong);
    }
    let (signed, signature) = token.rsplit_once('.').ok_or(TokenError::Malformed)?;
    let (header, payload) = signed.split_once('.').ok_or(TokenError::Malformed)?;
    let (header, signature) = (object(header)?, decode(signature)?);
    let algorithm = header
        .get("alg")
        .and_then(|name| Algorithm::deserialize(name).ok());
    let algorithm = algorithm.filter(|algorithm| auth.algorithms.contains(algorithm));
    let algorithm = algorithm.ok_or(TokenError::Algorithm)?;
    if header.contains_key("crit") {
        return Err(TokenError::Critical);
    }
    let id = header.get("kid").and_then(Value::as_str);
    let mut error = TokenError::UnknownKey;
    for key in keys {
        match key.verify_signature(id, algorithm, signed.as_bytes(), &signature) {
            Some(true) => return validate_claims(&object(payload)?, auth, now_ms),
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
    let signature = ring::hmac::sign(&algorithm.hmac_key(secret)?, signed.as_bytes());
    Some(format!(
        "{signed}.{}",
        BASE64URL_NOPAD.encode(signature.as_ref())
    ))
}

fn validate_claims(
    claims: &Map<String, Value>,
    auth: &Auth,
    now_ms: u64,
) -> Result<Claims, TokenError> {
    // JWT times are seconds and may be fractional. The cast saturates.
    let millis = |time: &Value| Ok((time.as_f64().ok_or(TokenError::Malformed)? * 1e3) as u64);
    let until_ms = millis(claims.get("exp").ok_or(TokenError::MissingExpiry)?)?;
    if now_ms >= until_ms.saturating_add(auth.leeway_ms) {
        return Err(TokenError::Expired);
    }
    if claims.get("nbf").map_or(Ok(0), millis)? > now_ms.saturating_add(auth.leeway_ms) {
        return Err(TokenError::NotYetValid);
    }
    let claim = |name: &str| claims.get(name).unwrap_or(&Value::Null);
    if auth
        .issuer
        .as_ref()
        .is_some_and(|issuer| claim("iss") != issuer)
    {
        return Err(TokenError::Issuer);
    }
    let is_for = |audience: &String| match claim("aud") {
        Value::Array(several) => several.iter().any(|one| one == audience),
        one => one == audience,
    };
    if !auth.audience.as_ref().is_none_or(is_for) {
        return Err(TokenError::Audience);
    }
    let user = claim(&auth.username_claim)
        .as_str()
        .and_then(|name| Username::parse(name).ok());
    Ok(Claims {
        user: user.ok_or(TokenError::Username)?,
        grants: grants(claim("accord")).ok_or(TokenError::Grants)?,
        until_ms,
    })
}

fn grants(claim: &Value) -> Option<Vec<Grant>> {
    let id = |text: &str| match text {
        "*" => Some(None),
        text => Some(Some(parse_id(text)?.into_bytes())),
    };
    let grant = |claimed: GrantClaim| {
        // Ignore unknown rights, which a later version may define.
        let is_named = |right: &Right| claimed.allow.iter().any(|name| name == right.name());
        Some(Grant {
            server: id(&claimed.server)?,
            channel: id(claimed.channel.as_deref().unwrap_or("*"))?,
            rights: Right::ALL.into_iter().filter(is_named).collect(),
        })
    };
    let claimed = Option::<Vec<GrantClaim>>::deserialize(claim).ok()?;
    claimed.into_iter().flatten().map(grant).collect()
}

fn object(part: &str) -> Result<Map<String, Value>, TokenError> {
    serde_json::from_slice(&decode(part)?).map_err(|_| TokenError::Malformed)
}

fn decode(part: &str) -> Result<Vec<u8>, TokenError> {
    BASE64URL_NOPAD
        .decode(part.as_bytes())
        .map_err(|_| TokenError::Malformed)
}
