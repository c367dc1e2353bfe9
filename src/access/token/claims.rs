//! Validates the claims of a token whose signature is verified, and extracts the user and the rights.

use std::sync::Arc;

use accord_raft::names::Username;
use serde::Deserialize;
use serde_json::Map;
use serde_json::Value;

use super::TokenError;
use crate::access::rights::Grant;
use crate::config::access::Auth;
use crate::config::claims::one_or_many;
use crate::config::rights::Right;
use crate::parse::parse_id;

/// A longer display name is truncated.
const DISPLAY_NAME_CHARS_MAX: usize = 100;
/// The results of reading milliseconds as seconds, for the years from 2001 to 2286.
const MISREAD_MS: std::ops::Range<u64> = 10_u64.pow(15)..10_u64.pow(16);

/// The claims of a verified token.
#[derive(Debug, PartialEq, Eq)]
pub struct Claims {
    pub user: Username,
    pub display_name: Option<Arc<str>>,
    pub grants: Vec<Grant>,
    pub until_ms: u64,
    /// The time of `iat`, or else the time of the validation.
    pub issued_ms: u64,
}

/// An element of the rights claim. Unknown fields are rejected, so that a misspelled `channel` does not grant
/// all channels.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct GrantClaim {
    server: String,
    channel: Option<String>,
    allow: Vec<String>,
}

pub fn validate(
    claims: &Map<String, Value>,
    auth: &Auth,
    now_ms: u64,
) -> Result<Claims, TokenError> {
    let until_ms = validate_times(claims, auth, now_ms)?;
    let claim = |name: &str| find(claims, name).unwrap_or(&Value::Null);
    if let Some(issuers) = &auth.issuer
        && !issuers.contains(claim("iss"))
    {
        return Err(TokenError::Issuer);
    }
    if let Some(audiences) = &auth.audience
        && !one_or_many(claim(&auth.audience_claim))
            .iter()
            .any(|audience| audiences.contains(audience))
    {
        return Err(TokenError::Audience);
    }
    for (name, accepted) in auth.required_claims.iter() {
        let values = one_or_many(claim(name));
        if !values.iter().any(|value| accepted.contains(value)) {
            return Err(TokenError::RequiredClaim);
        }
    }
    if is_unverified_email(claims, &auth.username_claim) {
        return Err(TokenError::UnverifiedEmail);
    }
    let user = claim(&auth.username_claim)
        .as_str()
        .and_then(|name| Username::parse_subject(name).ok());
    let name = auth.name_claim.as_deref().map(claim);
    Ok(Claims {
        user: user.ok_or(TokenError::Username)?,
        display_name: name.and_then(Value::as_str).and_then(display_name),
        grants: grants(claim(&auth.rights_claim)).ok_or(TokenError::Grants)?,
        until_ms,
        issued_ms: millis(claim("iat")).map_or(now_ms, |issued_ms| issued_ms.min(now_ms)),
    })
}

/// Returns the time at which the token expires.
fn validate_times(
    claims: &Map<String, Value>,
    auth: &Auth,
    now_ms: u64,
) -> Result<u64, TokenError> {
    let until_ms = millis(claims.get("exp").ok_or(TokenError::MissingExpiry)?)?;
    if now_ms >= until_ms.saturating_add(auth.leeway_ms) {
        return Err(TokenError::Expired);
    }
    let from_ms = claims.get("nbf").map_or(Ok(0), millis)?;
    let lifetime_max_ms = auth.token_lifetime_max_ms.unwrap_or(u64::MAX);
    for (time_ms, ahead_max_ms, error) in [
        (from_ms, 0, TokenError::NotYetValid),
        (until_ms, lifetime_max_ms, TokenError::Lifetime),
    ] {
        if time_ms.saturating_sub(now_ms) > ahead_max_ms.saturating_add(auth.leeway_ms) {
            return Err(match MISREAD_MS.contains(&time_ms) {
                true => TokenError::Milliseconds,
                false => error,
            });
        }
    }
    let issued_ms = claims.get("iat").and_then(|it| millis(it).ok());
    match auth.token_lifetime_max_ms.and(issued_ms) {
        Some(issued_ms) if MISREAD_MS.contains(&issued_ms) => Err(TokenError::Milliseconds),
        _ => Ok(until_ms),
    }
}

/// Converts a JWT time, which is in seconds and may be fractional. The cast saturates.
pub fn millis(time: &Value) -> Result<u64, TokenError> {
    Ok((time.as_f64().ok_or(TokenError::Malformed)? * 1e3) as u64)
}

/// Finds a claim by its exact name, or else by a dotted path. A step of the path may itself contain dots, as
/// in `https://chat.example/user.name`.
fn find<'a>(claims: &'a Map<String, Value>, name: &str) -> Option<&'a Value> {
    claims.get(name).or_else(|| {
        name.rmatch_indices('.')
            .find_map(|(dot, _)| find(claims.get(&name[..dot])?.as_object()?, &name[dot + 1..]))
    })
}

/// Whether `name` is an email claim, and the provider says that the user has not confirmed the address.
fn is_unverified_email(claims: &Map<String, Value>, name: &str) -> bool {
    // Some providers write the flag as a string.
    let is_false = |flag: &str| find(claims, flag).is_some_and(|it| it == false || it == "false");
    name.rsplit(['.', '/', ':']).next() == Some("email")
        && (is_false("email_verified") || is_false(&format!("{name}_verified")))
}

/// Removes control characters, including those that reverse the direction of the surrounding text.
fn display_name(name: &str) -> Option<Arc<str>> {
    let is_control =
        |c: char| c.is_control() || matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    let visible = name.chars().filter(|c| !is_control(*c));
    let name: String = visible
        .skip_while(|c| c.is_whitespace())
        .take(DISPLAY_NAME_CHARS_MAX)
        .collect();
    (!name.is_empty()).then(|| name.trim_end().into())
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
    let claimed: Option<Vec<GrantClaim>> = match claim {
        // Some providers allow only strings in custom claims.
        Value::String(json) if json.is_empty() => None,
        Value::String(json) => serde_json::from_str(json).ok()?,
        claim => Deserialize::deserialize(claim).ok()?,
    };
    claimed.into_iter().flatten().map(grant).collect()
}
