//! The keys of `[auth]` with which the page signs users in through OpenID Connect.

use serde::Serialize;

use super::access::Auth;
use super::endpoint::Endpoint;
use super::error::ConfigError;
use super::error::invalid;
use super::origins::normalize_origin;

const DEFAULT_SCOPE: &str = "openid profile";

/// The settings that `/api/web` publishes. None of them is secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct SignIn {
    issuer: String,
    client_id: String,
    scope: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    audience: Option<String>,
    /// The origins from which the page fetches the provider's metadata and tokens.
    #[serde(skip)]
    pub origins: Vec<String>,
}

impl SignIn {
    /// Returns `None` without `web_client_id`.
    pub(super) fn of(auth: &Auth) -> Result<Option<SignIn>, ConfigError> {
        let Some(client_id) = &auth.web_client_id else {
            let reason = "is needed with web_scope and web_provider_origins";
            return match auth.web_scope.is_none() && auth.web_provider_origins.is_empty() {
                true => Ok(None),
                false => Err(invalid("auth.web_client_id", reason)),
            };
        };
        if client_id.is_empty() {
            return Err(invalid("auth.web_client_id", "must not be empty"));
        }
        if auth.algorithms.is_empty() {
            let reason = "is needed with web_client_id, to verify the provider's tokens";
            return Err(invalid("auth.jwks_url", reason));
        }
        let issuer = auth.issuer.as_ref().map_or("", |issuer| issuer.first());
        let origin = Endpoint::parse(issuer).ok().and_then(|url| {
            let scheme = if url.tls { "https" } else { "http" };
            policy_origin(&format!("{scheme}://{}", url.authority))
        });
        let reason = "must be the provider's URL if web_client_id is set, with a host name or an IPv4 address";
        let mut origins = vec![origin.ok_or_else(|| invalid("auth.issuer", reason))?];
        for text in &auth.web_provider_origins {
            let reason =
                format!("must be origins such as \"https://id.example.org\", not {text:?}");
            let origin = policy_origin(text);
            origins.push(origin.ok_or_else(|| invalid("auth.web_provider_origins", reason))?);
        }
        let scope = auth.web_scope.as_deref().unwrap_or(DEFAULT_SCOPE);
        if !scope.split(' ').any(|word| word == "openid") {
            return Err(invalid("auth.web_scope", "must include openid"));
        }
        Ok(Some(SignIn {
            issuer: issuer.to_owned(),
            client_id: client_id.clone(),
            scope: scope.to_owned(),
            audience: auth.audience.as_ref().map(|it| it.first().to_owned()),
            origins,
        }))
    }
}

/// Normalizes an origin. A content security policy cannot name an IPv6 address, or a host with an underscore.
fn policy_origin(text: &str) -> Option<String> {
    let origin = normalize_origin(text)?;
    let (scheme, host) = origin.split_once("://")?;
    let is_valid = matches!(scheme, "http" | "https") && !host.is_empty();
    (is_valid && !host.contains(['[', '_'])).then_some(origin)
}
