//! Reloads token secrets, API keys and rate limits on SIGHUP (docs/operate/security.md).
//!
//! Invariant: a reload applies all of these settings, or none.

use std::sync::Arc;

use accord_raft::Controller;
use accord_raft::Next;
use accord_raft::ReadError;
use accord_raft::lock;
use tokio::signal::unix::Signal;

use super::check;
use crate::access::TrustedKeys;
use crate::config::Config;
use crate::config::error::ConfigError;
use crate::config::error::invalid;
use crate::config::source::LoadedConfig;
use crate::ops::app::App;

/// The keys that [`with_reloadable_keys`] takes from the new file, besides the limits in `[rates]`.
const CREDENTIAL_KEYS: [&str; 5] = [
    "api_key",
    "auth.algorithms",
    "auth.hmac_secret_file",
    "auth.hmac_second_secret_file",
    "auth.public_key_file",
];
/// The prefixes of the keys that restrict the tokens of a trusted key.
const CLAIM_KEYS: [&str; 3] = ["auth.issuer", "auth.audience", "auth.required_claims"];
/// These keys of `[rates]` also decide who counts as a local client.
const PROXY_KEYS: [&str; 2] = ["rates.address_header", "rates.trusted_proxies"];

struct Reload {
    config: Config,
    keys: TrustedKeys,
    restart_keys: Vec<String>,
}

/// Reloads the configuration on each signal.
pub struct OnHangup {
    app: Arc<App>,
    hangups: Signal,
    /// The configuration with which the node started.
    started: Arc<LoadedConfig>,
    is_requested: bool,
}

impl OnHangup {
    pub fn new(app: &Arc<App>, hangups: Signal, started: &Arc<LoadedConfig>) -> OnHangup {
        OnHangup {
            app: Arc::clone(app),
            hangups,
            started: Arc::clone(started),
            is_requested: false,
        }
    }
}

impl Controller for OnHangup {
    const NAME: &'static str = "reload";

    async fn step(&mut self) -> Result<Next, ReadError> {
        if !std::mem::take(&mut self.is_requested) {
            return Ok(Next::Event);
        }
        let (app, started) = (&self.app, Arc::clone(&self.started));
        let result = match accord_raft::blocking(move || read(&started)).await {
            Ok(result) => result.map_err(|error| error.to_string()),
            Err(error) => Err(error.to_string()),
        };
        let mut reloads = lock(&app.reloads);
        reloads.count += 1;
        reloads.failure = result.as_ref().err().cloned();
        if let Ok(reload) = result {
            app.access
                .reload(reload.keys, reload.config.access.rates.clone());
            super::profile::publish(app, &reload.config);
            reloads.restart_keys = reload.restart_keys;
            tracing::info!("reloaded the token secrets, API keys and rate limits");
        }
        for (_, problem) in reloads.problems() {
            tracing::warn!("{problem}");
        }
        Ok(Next::Event)
    }

    async fn event(&mut self) {
        match self.hangups.recv().await {
            Some(()) => self.is_requested = true,
            None => std::future::pending().await,
        }
    }
}

/// Keeps the node from restarting for a repair while its files would not let it start again.
pub fn guard_restarts(app: &Arc<App>, started: Arc<LoadedConfig>, join: bool) {
    let weak = Arc::downgrade(app);
    app.node.restart_only_if(move || {
        let obstacle = match load(&started) {
            Ok(file) => check::files(&file.config, &file.own, join).errors.pop(),
            Err(error) => Some(error.to_string()),
        };
        if let Some(error) = &obstacle {
            tracing::error!(%error, "a repair needs a restart, which waits for a valid configuration");
        }
        let may_restart = obstacle.is_none();
        if let Some(app) = weak.upgrade() {
            lock(&app.reloads).restart_obstacle = obstacle;
        }
        may_restart
    });
}

fn load(started: &LoadedConfig) -> Result<LoadedConfig, ConfigError> {
    let path = &started.source.path;
    // Reading a pipe again would never return.
    if path.metadata().is_ok_and(|metadata| !metadata.is_file()) {
        let path = path.display().to_string();
        return Err(invalid(&path, "is not a regular file"));
    }
    started.source.load()
}

fn read(started: &LoadedConfig) -> Result<Reload, ConfigError> {
    let file = load(started)?;
    check_independent(started, &file)?;
    let config = with_reloadable_keys(&started.config, &file.config);
    Ok(Reload {
        keys: TrustedKeys::load(&config)?,
        restart_keys: restart_keys(started, &file),
        config,
    })
}

/// Rejects a file of which a reload would apply a permission, but not the restriction that comes with it.
fn check_independent(started: &LoadedConfig, file: &LoadedConfig) -> Result<(), ConfigError> {
    let changed = started.changed_keys(file);
    let find = |keys: &[&str]| {
        changed
            .iter()
            .find(|it| keys.iter().any(|key| it.starts_with(key)))
    };
    // The file of public keys may have new contents under its old name.
    let auth = file.config.access.auth.as_ref();
    let may_trust_more = find(&CREDENTIAL_KEYS[1..]).is_some()
        || auth.is_some_and(|it| it.public_key_file.is_some());
    if let Some(key) = find(&CLAIM_KEYS).filter(|_| may_trust_more) {
        return Err(invalid(
            key,
            "needs a restart, and the token keys cannot be reloaded without it",
        ));
    }
    let has_other_rates = changed
        .iter()
        .any(|it| it.starts_with("rates.") && !PROXY_KEYS.contains(&it.as_str()));
    match find(&PROXY_KEYS).filter(|_| has_other_rates) {
        Some(key) => Err(invalid(
            key,
            "needs a restart, and the rates cannot be reloaded without it",
        )),
        None => Ok(()),
    }
}

/// Returns the configuration that is in effect after a reload.
///
/// A node that started without any credentials takes none: it does not follow grants and bans, or check origins.
fn with_reloadable_keys(started: &Config, file: &Config) -> Config {
    let mut config = started.clone();
    config.access.rates.clone_from(&file.access.rates);
    if started.access.has_credentials()
        && let Some(auth) = &mut config.access.auth
    {
        let new = file.access.auth.clone().unwrap_or_default();
        auth.algorithms = new.algorithms;
        auth.hmac_secret_file = new.hmac_secret_file;
        auth.hmac_second_secret_file = new.hmac_second_secret_file;
        auth.public_key_file = new.public_key_file;
        config.access.api_keys.clone_from(&file.access.api_keys);
    }
    config
}

/// Names the changed keys that a reload does not apply.
fn restart_keys(started: &LoadedConfig, file: &LoadedConfig) -> Vec<String> {
    // A flag may override the changed key, or the file may now state a default.
    if with_reloadable_keys(&started.config, &file.config) == file.config {
        return Vec::new();
    }
    let is_applied = |key: &str| match key.starts_with("rates.") {
        true => !PROXY_KEYS.contains(&key),
        false => started.config.access.has_credentials() && CREDENTIAL_KEYS.contains(&key),
    };
    let mut keys = started.changed_keys(file);
    keys.retain(|key| !is_applied(key));
    keys
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::source::ConfigSource;

    const SECRET: &str = "[auth]\nhmac_secret_file = 'a'\n";

    fn parse(before: &str, after: &str) -> [LoadedConfig; 2] {
        let source = ConfigSource {
            path: "test.toml".into(),
            node: 1,
            overrides: Default::default(),
        };
        let node = "[[node]]\nid = 1\napi = 'h:1'\npeer = 'h:2'\ndata_dir = 'd'\n";
        [before, after].map(|text| source.parse(&format!("{node}{text}")).unwrap())
    }

    #[track_caller]
    fn check(before: &str, after: &str, expected: &[&str]) {
        let [before, after] = parse(before, after);
        assert_eq!(restart_keys(&before, &after), expected);
    }

    #[test]
    fn only_keys_that_were_not_applied_are_named() {
        let rotated = "[auth]\nhmac_secret_file = 'b'\nhmac_second_secret_file = 'a'\n";
        check(SECRET, rotated, &[]);
        check(SECRET, &format!("{SECRET}leeway_ms = 10000"), &[]);
        check(
            SECRET,
            &format!(
                "{rotated}issuer = 'i'\n[limits]\nsockets_max = 5\n[rates]\nenabled = false\n\
                 [[agent]]\nname = 'a'\nkind = 'builtin'"
            ),
            &["agent", "auth.issuer", "limits.sockets_max"],
        );
        check(
            "",
            "[rates]\naddress_header = 'X-Real-IP'\ntrusted_proxies = ['::1']",
            &PROXY_KEYS,
        );
    }

    #[test]
    fn a_permission_is_not_reloaded_without_its_restriction() {
        let proxy = "[rates]\naddress_header = 'X-Real-IP'\ntrusted_proxies = ['::1']\n";
        for (more, is_accepted) in [
            ("issuer = 'i'", true),
            ("hmac_second_secret_file = 'b'", true),
            ("hmac_second_secret_file = 'b'\naudience = 'a'", false),
            (proxy, true),
            (&format!("{proxy}enabled = true"), false),
        ] {
            let [before, after] = parse(SECRET, &format!("{SECRET}{more}"));
            assert_eq!(
                check_independent(&before, &after).is_ok(),
                is_accepted,
                "{more}"
            );
        }
    }

    #[test]
    fn the_first_credential_needs_a_restart() {
        check("", SECRET, &["auth.hmac_secret_file"]);
    }
}
