//! Tells the peers this node's version, and digests of the settings that must be equal on all nodes.
//!
//! A setting belongs here if a difference makes one node accept what another refuses. Paths, proxies, rates and
//! sizes of caches may differ. Other versions compare these digests too, so a new encoding needs a new name.

use std::collections::BTreeMap;

use accord_raft::Profile;
use serde_json::Value;
use serde_json::json;
use sha2::Digest as _;
use sha2::Sha256;

use crate::access::TrustedKeys;
use crate::config::Config;
use crate::ops::app::App;

/// Publishes the profile. `config` is the configuration that is in effect.
pub fn publish(app: &App, config: &Config) {
    let mut settings = shared_settings(config, &app.access.trusted());
    let agents = app.agents.secrets().map(|it| ("agent", it));
    let endpoints = app.endpoints.secrets().map(|it| ("endpoint", it));
    for (section, (name, secret)) in agents.chain(endpoints) {
        let name = format!("the secret of the {section} \"{name}\"");
        let salted = json!({ "cluster": config.cluster, "name": name, "secret": secret.expose() });
        settings.insert(name, digest(&salted));
    }
    app.node.publish_profile(Profile {
        version: env!("ACCORD_VERSION").to_owned(),
        settings,
    });
}

fn shared_settings(config: &Config, keys: &TrustedKeys) -> BTreeMap<String, u64> {
    let (access, limits) = (&config.access, &config.limits);
    let api_keys = access.api_keys.iter().map(|key| {
        let hash = data_encoding::HEXLOWER.encode(&key.sha256);
        json!({ "name": key.name.as_str(), "sha256": hash, "allow": key.rights.0 })
    });
    let agents = config.agents.iter().map(|agent| {
        let mut settings = json!({
            "name": agent.name, "kind": agent.kind.name(), "serial": agent.kind.is_serial(),
            "stream": agent.is_streamed, "shared": agent.is_shared, "state": agent.kind.has_state(),
            "command": agent.triggers.command, "reply": agent.triggers.reply, "direct": agent.triggers.direct,
        });
        // Without the setting, the hash must equal that of a released node.
        if agent.has_parts {
            settings["parts"] = true.into();
        }
        settings
    });
    let others = json!({
        "[auth]": access.auth.is_some(),
        "the set of token secrets": keys.token_key_hashes(true),
        "the keys in auth.public_key_file": keys.token_key_hashes(false),
        "[[api_key]]": Value::from_iter(api_keys),
        "[[agent]]": Value::from_iter(agents),
        "[[endpoint]]": Value::from_iter(config.endpoints.iter().map(|it| it.name.as_str())),
        "limits.name_chars_min": limits.name_chars_min,
        "limits.message_bytes_max": limits.message_bytes_max,
        "limits.request_bytes_max": limits.request_bytes_max,
    });
    let mut settings = BTreeMap::new();
    for (prefix, values) in [("", others), ("auth.", json!(access.auth))] {
        for (name, value) in values.as_object().into_iter().flatten() {
            settings.insert(format!("{prefix}{name}"), digest(value));
        }
    }
    settings
}

/// Hashes a value. A list counts as a set, so its order and its repetitions do not matter.
fn digest(value: &Value) -> u64 {
    let mut parts: Vec<String> = match value {
        Value::Array(items) => items.iter().map(|it| digest(it).to_string()).collect(),
        Value::Object(fields) => fields
            .iter()
            .map(|(name, it)| format!("{name}={}", digest(it)))
            .collect(),
        scalar => vec![scalar.to_string()],
    };
    parts.sort();
    parts.dedup();
    let hash = Sha256::digest(format!("accord setting {}", parts.join(",")));
    u64::from_le_bytes(*hash.first_chunk().expect("SHA-256 has 32 bytes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_settings_with_another_effect_differ() {
        let dir = tempfile::tempdir().unwrap();
        let (a, b) = ("a".repeat(32), "b".repeat(32));
        for (name, text) in [("copy", format!("{a}\r\n")), ("a", a), ("b", b)] {
            std::fs::write(dir.path().join(name), text).unwrap();
        }
        let base = "[[node]]\nid = 1\napi = 'h:1'\npeer = 'h:2'\ndata_dir = 'd'\n[auth]\n\
                    hmac_secret_file = '$ACCORD_CONFIG_DIR/a'\nmanagers = ['x', 'y']\n#";
        let settings = |text: &str| {
            let config = Config::parse_common(text, &dir.path().join("cluster.toml")).unwrap();
            shared_settings(&config, &TrustedKeys::load(&config).unwrap())
        };
        let before = settings(base);
        for (from, to, expected) in [
            ("/a'", "/copy'", ""),
            ("'x', 'y'", "'y', 'x'", ""),
            ("#", "leeway_ms = 10000\n[limits]\nsockets_max = 9", ""),
            ("/a'", "/b'", "the set of token secrets"),
            ("'y'", "'z'", "auth.managers"),
            ("#", "[[agent]]\nname = 'a'\nkind = 'worker'", "[[agent]]"),
        ] {
            let mut after = settings(&base.replace(from, to));
            after.retain(|name, digest| before[name] != *digest);
            assert_eq!(String::from_iter(after.into_keys()), expected, "{to}");
        }
    }

    #[test]
    fn golden() {
        assert_eq!(digest(&json!([{ "a": "b" }])), 16_633_191_150_905_253_990);
    }
}
