//! The sections `[auth]`, `[[api_key]]`, `[rates]` and `[audit]` of `cluster.toml`.

use std::net::IpAddr;
use std::path::PathBuf;

use accord_raft::names::Username;
use data_encoding::HEXLOWER_PERMISSIVE;
use hyper::http::HeaderName;
use ipnet::IpNet;
use serde::Deserialize;
use serde::Serialize;

use super::algorithm::Algorithm;
use super::claims::Accepted;
use super::claims::RequiredClaims;
use super::endpoint::Endpoint;
use super::error::ConfigError;
use super::error::invalid;
use super::error::within;
use super::hosts::Hosts;
use super::node::NodeConfig;
use super::origins::Origins;
use super::proxies::Proxies;
use super::rights::Right;
use super::rights::Rights;
use super::sign_in::SignIn;

/// The prefix that distinguishes an API key from a token.
pub const API_KEY_PREFIX: &str = "acc_";

/// The validated access settings from all four sections.
#[derive(Clone, Debug, PartialEq)]
pub struct AccessConfig {
    /// `None` disables authentication.
    pub auth: Option<Auth>,
    pub jwks: Option<Endpoint>,
    pub sign_in: Option<SignIn>,
    /// `None` disables `Origin` checks.
    pub origins: Option<Origins>,
    /// `None` disables `Host` checks.
    pub hosts: Option<Hosts>,
    pub api_keys: Vec<ApiKey>,
    pub rates: Option<RatesSection>,
    pub proxies: Option<Proxies>,
    pub audit_file: Option<PathBuf>,
}

/// The `[auth]` section. Nodes compare the keys that it serializes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Auth {
    pub anonymous: Level,
    pub anonymous_from: Source,
    /// Whether anonymous clients that may write may also edit, delete and use the management routes.
    pub anonymous_manage: bool,
    /// The cluster-wide rights of every user with a valid token.
    pub authenticated: Level,
    /// The users who have `manage` in the whole cluster.
    pub managers: Vec<String>,
    /// Gives the right `create` to every user who may write in a whole server.
    pub writers_create: bool,
    /// Refuses a token whose user is named like an API key or an agent.
    pub reserve_names: bool,
    pub issuer: Option<Accepted>,
    pub audience: Option<Accepted>,
    pub audience_claim: String,
    pub jwks_url: Option<String>,
    /// The proxy for `jwks_url`.
    #[serde(skip_serializing)]
    pub proxy: Option<String>,
    #[serde(skip_serializing)]
    pub public_key_file: Option<PathBuf>,
    #[serde(skip_serializing)]
    pub hmac_secret_file: Option<PathBuf>,
    /// A secret that verifies tokens during a rotation. `accord token` never signs with it.
    #[serde(skip_serializing)]
    pub hmac_second_secret_file: Option<PathBuf>,
    pub algorithms: Vec<Algorithm>,
    pub username_claim: String,
    /// The claim that holds the user's display name.
    pub name_claim: Option<String>,
    pub rights_claim: String,
    pub required_claims: RequiredClaims,
    pub leeway_ms: u64,
    /// Refuses a token that expires further ahead.
    pub token_lifetime_max_ms: Option<u64>,
    pub cookie: Option<String>,
    pub allowed_origins: Option<Vec<String>>,
    pub allowed_hosts: Option<Vec<String>>,
    pub public_metrics: bool,
    /// The page's client id at the identity provider.
    pub web_client_id: Option<String>,
    pub web_scope: Option<String>,
    /// The provider's origins besides that of the issuer.
    pub web_provider_origins: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    None,
    Read,
    Write,
}

/// The client addresses that `anonymous` applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Source {
    Anywhere,
    Loopback,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ApiKeySection {
    name: String,
    sha256: String,
    allow: Vec<Right>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct ApiKey {
    pub name: Username,
    pub sha256: [u8; 32],
    pub rights: Rights,
}

/// The `[rates]` section. Limits apply per node, and 0 means unlimited.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct RatesSection {
    enabled: bool,
    pub user_messages_per_second: u32,
    pub user_appends_per_second: u32,
    pub user_signals_per_second: u32,
    pub user_requests_per_second: u32,
    pub user_connections_per_second: u32,
    pub user_connections_max: u32,
    pub address_messages_per_second: u32,
    pub address_appends_per_second: u32,
    pub address_signals_per_second: u32,
    pub address_requests_per_second: u32,
    pub address_connections_per_second: u32,
    pub address_connections_max: u32,
    address_header: Option<String>,
    trusted_proxies: Vec<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct AuditSection {
    pub file: Option<PathBuf>,
}

impl Default for Auth {
    fn default() -> Auth {
        Auth {
            anonymous: Level::None,
            anonymous_from: Source::Anywhere,
            anonymous_manage: false,
            authenticated: Level::None,
            managers: Vec::new(),
            writers_create: false,
            reserve_names: false,
            issuer: None,
            audience: None,
            audience_claim: "aud".to_owned(),
            jwks_url: None,
            proxy: None,
            public_key_file: None,
            hmac_secret_file: None,
            hmac_second_secret_file: None,
            algorithms: Vec::new(),
            username_claim: "sub".to_owned(),
            name_claim: None,
            rights_claim: "accord".to_owned(),
            required_claims: RequiredClaims::default(),
            leeway_ms: 10_000,
            token_lifetime_max_ms: None,
            cookie: None,
            allowed_origins: None,
            allowed_hosts: None,
            public_metrics: true,
            web_client_id: None,
            web_scope: None,
            web_provider_origins: Vec::new(),
        }
    }
}

impl Default for RatesSection {
    /// Sized for one person with a few tabs of 30 channels each, and for an office behind one address.
    fn default() -> RatesSection {
        RatesSection {
            enabled: true,
            user_messages_per_second: 10,
            user_appends_per_second: 200,
            user_signals_per_second: 60,
            user_requests_per_second: 50,
            user_connections_per_second: 20,
            user_connections_max: 200,
            address_messages_per_second: 100,
            address_appends_per_second: 1_000,
            address_signals_per_second: 1_000,
            address_requests_per_second: 200,
            address_connections_per_second: 50,
            address_connections_max: 1_000,
            address_header: None,
            trusted_proxies: Vec::new(),
        }
    }
}

impl Level {
    pub fn rights(self) -> Rights {
        match self {
            Level::None => Rights::default(),
            Level::Read => Rights::from_iter([Right::Read]),
            Level::Write => Rights::from_iter([Right::Read, Right::Write]),
        }
    }
}

impl AccessConfig {
    pub fn check(
        auth: Option<Auth>,
        api_keys: Vec<ApiKeySection>,
        rates: Option<RatesSection>,
        audit: AuditSection,
        nodes: &[NodeConfig],
    ) -> Result<AccessConfig, ConfigError> {
        let mut config = AccessConfig {
            auth: auth.map(Auth::check).transpose()?,
            jwks: None,
            sign_in: None,
            origins: None,
            hosts: None,
            api_keys: check_keys(api_keys)?,
            rates: None,
            proxies: rates
                .as_ref()
                .map(RatesSection::proxies)
                .transpose()?
                .flatten(),
            audit_file: audit.file,
        };
        let is_open = config.is_open();
        let default_rates = || (!is_open).then(RatesSection::default);
        config.rates = rates.or_else(default_rates).filter(|rates| rates.enabled);
        let Some(auth) = &config.auth else {
            return match config.api_keys.is_empty() {
                true => Ok(config),
                false => Err(invalid(
                    "api_key",
                    "needs an [auth] section: without one, all clients have full access",
                )),
            };
        };
        if auth.anonymous == Level::None && !config.has_credentials() {
            let reason = "rejects all clients: add jwks_url, public_key_file, hmac_secret_file or an [[api_key]], or set anonymous";
            return Err(invalid("auth", reason));
        }
        config.jwks = auth.jwks()?;
        config.sign_in = SignIn::of(auth)?;
        if auth.allowed_origins.is_some() || auth.cookie.is_some() || !is_open {
            config.origins = Some(Origins::parse(
                auth.allowed_origins.as_deref().unwrap_or_default(),
            )?);
        }
        if let Some(listed) = &auth.allowed_hosts {
            let apis = nodes.iter().map(|node| node.api.as_str());
            config.hosts = Some(Hosts::parse(listed, apis)?);
        }
        Ok(config)
    }

    /// Whether the cluster is meant for a trusted network: anonymous clients may write, and no remote client
    /// is expected to authenticate.
    pub fn is_open(&self) -> bool {
        self.auth.as_ref().is_none_or(|auth| {
            auth.anonymous == Level::Write
                && (auth.anonymous_from == Source::Anywhere || !self.has_credentials())
        })
    }

    /// Whether any token or API key can be valid.
    pub fn has_credentials(&self) -> bool {
        !self.api_keys.is_empty()
            || self
                .auth
                .as_ref()
                .is_some_and(|auth| !auth.algorithms.is_empty())
    }

    /// Returns a warning if a website can use its visitor's browser to get anonymous access to this node.
    pub fn browser_warning(&self) -> Option<&'static str> {
        let Some(auth) = &self.auth else {
            return Some(
                "any website that is open in a browser that can reach this node can read and write: add an [auth] section with anonymous = \"write\", allowed_origins = [\"loopback\"] and allowed_hosts = [\"loopback\"]",
            );
        };
        match (auth.anonymous, &self.origins, &self.hosts) {
            (Level::None, ..) | (_, Some(_), Some(_)) => None,
            (_, None, _) => Some(
                "any website that is open in a browser that can reach this node can read and write: set auth.allowed_origins and auth.allowed_hosts, for example to [\"loopback\"]",
            ),
            (_, Some(_), None) => Some(
                "a website can get anonymous access through DNS rebinding: set auth.allowed_hosts to this node's host names, or to [\"loopback\"]",
            ),
        }
    }

    /// Returns a security warning for a node that listens on a non-loopback address, if one applies.
    pub fn exposure_warning(&self, has_tls: bool) -> Option<&'static str> {
        let auth = self.auth.as_ref();
        match (
            auth.map(|auth| (auth.anonymous, auth.anonymous_from)),
            self.has_credentials(),
        ) {
            (None, _) => {
                Some("there is no [auth] section: any client can read and write under any name")
            }
            (Some((Level::Write, Source::Anywhere)), _) => {
                Some("auth.anonymous lets any client read and write under any name")
            }
            (Some((_, Source::Loopback)), false) => Some(
                "remote clients are rejected: auth.anonymous_from is \"loopback\", and no tokens or API keys are configured",
            ),
            (_, true) if !has_tls => Some(
                "there is no [tls] section: tokens are sent unencrypted, unless a proxy terminates TLS",
            ),
            _ => None,
        }
    }
}

impl Auth {
    fn jwks(&self) -> Result<Option<Endpoint>, ConfigError> {
        let Some(url) = &self.jwks_url else {
            return match self.proxy {
                Some(_) => Err(invalid(
                    "auth.proxy",
                    "applies only to jwks_url, which is not set",
                )),
                None => Ok(None),
            };
        };
        let url =
            Endpoint::parse(url).map_err(|error| invalid("auth.jwks_url", error.to_string()))?;
        let url = url.through(self.proxy.as_deref()).map(Some);
        url.map_err(|error| invalid("auth.proxy", error.to_string()))
    }

    fn check(mut self) -> Result<Auth, ConfigError> {
        within("auth.leeway_ms", self.leeway_ms, 0..=300_000)?;
        if self.token_lifetime_max_ms.is_some_and(|it| it < 60_000) {
            let reason = "must be at least 60000, which is a minute. For no limit, remove the key";
            return Err(invalid("auth.token_lifetime_max_ms", reason));
        }
        if self.jwks_url.is_some() && self.audience.is_none() {
            let reason = "is needed with jwks_url: the provider also signs tokens for other applications. If its \
                          tokens have no aud, also set audience_claim, for example to \"client_id\" or \"azp\"";
            return Err(invalid("auth.audience", reason));
        }
        if self.audience_claim != "aud" && self.audience.is_none() {
            return Err(invalid("auth.audience", "is needed with audience_claim"));
        }
        for (key, claim) in [
            ("auth.audience_claim", Some(&self.audience_claim)),
            ("auth.username_claim", Some(&self.username_claim)),
            ("auth.name_claim", self.name_claim.as_ref()),
            ("auth.rights_claim", Some(&self.rights_claim)),
        ] {
            if claim.is_some_and(String::is_empty) {
                return Err(invalid(key, "must not be empty"));
            }
        }
        if self
            .managers
            .iter()
            .any(|it| Username::parse_subject(it).is_err())
        {
            let reason = "must be user names of 1 to 255 characters";
            return Err(invalid("auth.managers", reason));
        }
        if self.hmac_second_secret_file.is_some() && self.hmac_secret_file.is_none() {
            let reason = "is needed with hmac_second_secret_file";
            return Err(invalid("auth.hmac_secret_file", reason));
        }
        let has_public = self.jwks_url.is_some() || self.public_key_file.is_some();
        let has_key = |algorithm: &Algorithm| match algorithm.is_hmac() {
            true => self.hmac_secret_file.is_some(),
            false => has_public,
        };
        if self.algorithms.is_empty() {
            self.algorithms = Algorithm::DEFAULTS.into_iter().filter(has_key).collect();
        }
        match self.algorithms.iter().find(|algorithm| !has_key(algorithm)) {
            Some(shared) if shared.is_hmac() => Err(invalid(
                "auth.algorithms",
                format!("has {shared:?}, which needs hmac_secret_file"),
            )),
            Some(public) => Err(invalid(
                "auth.algorithms",
                format!("has {public:?}, which needs jwks_url or public_key_file"),
            )),
            None => Ok(self),
        }
    }
}

impl RatesSection {
    fn proxies(&self) -> Result<Option<Proxies>, ConfigError> {
        if self.address_header.is_some() == self.trusted_proxies.is_empty() {
            let reason =
                "and rates.trusted_proxies must be set together: any client can forge the header";
            return Err(invalid("rates.address_header", reason));
        }
        let Some(header) = &self.address_header else {
            return Ok(None);
        };
        let reason = "must be the name of a header, such as X-Forwarded-For or Forwarded";
        let header =
            HeaderName::try_from(header).map_err(|_| invalid("rates.address_header", reason))?;
        let networks = self.trusted_proxies.iter().map(|text| {
            let network = text
                .parse()
                .or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
            let reason =
                format!("must be addresses, or networks such as \"10.0.0.0/8\", not {text:?}");
            network.map_err(|_| invalid("rates.trusted_proxies", reason))
        });
        Ok(Some(Proxies {
            header,
            networks: networks.collect::<Result<_, _>>()?,
        }))
    }
}

fn check_keys(sections: Vec<ApiKeySection>) -> Result<Vec<ApiKey>, ConfigError> {
    let mut keys: Vec<ApiKey> = Vec::new();
    for section in sections {
        let key = format!("api_key {:?}:", section.name);
        let name = Username::parse(section.name)
            .map_err(|_| invalid(&key, "name must have 1 to 64 characters"))?;
        let sha256 = HEXLOWER_PERMISSIVE.decode(section.sha256.trim().as_bytes());
        let Some(sha256) = sha256.ok().and_then(|bytes| bytes.try_into().ok()) else {
            let reason = "sha256 must be the 64 hexadecimal digits that `accord key new` prints, not the key";
            return Err(invalid(&key, reason));
        };
        if keys.iter().any(|known| known.sha256 == sha256) {
            return Err(invalid(&key, "sha256 duplicates that of another key"));
        }
        keys.push(ApiKey {
            name,
            sha256,
            rights: section.allow.into_iter().collect(),
        });
    }
    Ok(keys)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;

    fn parse(sections: &str) -> Result<AccessConfig, ConfigError> {
        let text =
            format!("[[node]]\nid = 1\napi = 'h:1'\npeer = 'h:2'\ndata_dir = 'd'\n{sections}");
        Config::parse(&text, "test.toml", 1, &Default::default()).map(|config| config.access)
    }

    #[test]
    fn strangers_meet_limits_and_the_check_of_origins() {
        let local = "[auth]\nanonymous = 'write'\nanonymous_from = 'loopback'\n";
        for (sections, is_guarded) in [
            ("", false),
            (local, false),
            (&format!("{local}hmac_secret_file = 's'"), true),
            ("[auth]\nanonymous = 'read'", true),
        ] {
            let config = parse(sections).unwrap();
            assert_eq!(
                [config.rates.is_some(), config.origins.is_some()],
                [is_guarded; 2],
                "{sections}"
            );
        }
    }

    #[test]
    fn anonymous_access_without_browser_checks_gets_a_warning() {
        let (write, origins) = ("[auth]\nanonymous = 'write'\n", "allowed_origins = []\n");
        for (sections, named) in [
            ("", Some("[auth] section")),
            (write, Some("auth.allowed_origins")),
            (&format!("{write}{origins}"), Some("auth.allowed_hosts")),
            (&format!("{write}{origins}allowed_hosts = ['*']"), None),
            ("[auth]\nhmac_secret_file = 's'", None),
        ] {
            let warning = parse(sections).unwrap().browser_warning();
            assert_eq!(warning.is_some(), named.is_some(), "{sections}");
            assert!(
                warning.unwrap_or("").contains(named.unwrap_or("")),
                "{warning:?}"
            );
        }
    }

    #[test]
    fn mistakes_are_named() {
        for (sections, named) in [
            ("[auth]", "rejects all clients"),
            ("[auth]\njwks_url = 'https://id.test'", "auth.audience"),
            (
                "[auth]\njwks_url = 'id.test'\naudience = 'a'",
                "absolute URL",
            ),
            (
                "[auth]\npublic_key_file = 'k'\nalgorithms = ['HS256']",
                "hmac_secret_file",
            ),
            (
                "[auth]\npublic_key_file = 'k'\nalgorithms = ['none']",
                "ES256",
            ),
            (
                "[auth]\nanonymous = 'read'\nallowed_origins = ['chat.test']",
                "https://",
            ),
            (
                "[auth]\n[[api_key]]\nname = 'b'\nsha256 = 'acc_x'\nallow = []",
                "not the key",
            ),
            (
                "[auth]\nanonymous = 'read'\nallowed_hosts = ['https://chat.test']",
                "auth.allowed_hosts",
            ),
            ("[rates]\naddress_header = 'X-Real-IP'", "trusted_proxies"),
            ("[tls]\ncert_file = 'c'", "key_file"),
            (
                "[tls.public]\ncert_file = 'c'\nkey_file = 'k'",
                "needs tls.cert_file",
            ),
            ("[auth]\nanonymous = 'read'\nproxy = 'http://a'", "jwks_url"),
            (
                "[auth]\njwks_url = 'https://a'\naudience = 'a'\nproxy = 'ftp://u:acc_x@a'",
                "auth.proxy",
            ),
            (
                "[auth]\nhmac_second_secret_file = 's'",
                "auth.hmac_secret_file",
            ),
            ("[auth]\nmanagers = ['']", "auth.managers"),
            (
                "[auth]\nanonymous = 'read'\nweb_client_id = 'p'",
                "auth.jwks_url",
            ),
            (
                "[auth]\npublic_key_file = 'k'\nweb_client_id = 'p'",
                "auth.issuer",
            ),
            (
                "[auth]\npublic_key_file = 'k'\nweb_client_id = 'p'\nissuer = 'id.test'",
                "auth.issuer",
            ),
            (
                "[auth]\npublic_key_file = 'k'\nweb_scope = 'openid'",
                "auth.web_client_id",
            ),
            (
                "[auth]\npublic_key_file = 'k'\nweb_client_id = 'p'\nissuer = 'https://a'\nweb_provider_origins = ['*']",
                "auth.web_provider_origins",
            ),
            (
                "[auth]\npublic_key_file = 'k'\nweb_client_id = 'p'\nissuer = 'https://a'\nweb_scope = 'email'",
                "auth.web_scope",
            ),
            ("[auth]\nissuer = []", "one or more strings"),
            ("[auth]\naudience = ['a', 1]", "one or more strings"),
            ("[auth]\naudience_claim = 'azp'", "auth.audience is needed"),
            ("[auth]\nrights_claim = ''", "auth.rights_claim"),
            ("[auth]\nrequired_claims = { hd = [] }", "claim \"hd\""),
            ("[auth]\nrequired_claims = { a.b = {} }", "claim \"a.b\""),
        ] {
            let error = parse(sections).unwrap_err().to_string();
            assert!(error.contains(named) && !error.contains("acc_x"), "{error}");
        }
    }
}
