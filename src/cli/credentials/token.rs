//! `accord token`: signs a token with the cluster's shared secret.

use std::error::Error;
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::path::PathBuf;
use std::time::Duration;

use accord_raft::names::Username;
use serde_json::Value;
use serde_json::json;
use tokio_rustls::rustls::pki_types::UnixTime;
use uuid::Uuid;

use crate::access::ReservedNames;
use crate::access::token;
use crate::access::token::keyring::read_secret;
use crate::cli::dev::layout;
use crate::cli::init;
use crate::config::Config;
use crate::config::access::Auth;
use crate::config::rights::Right;
use crate::telemetry::logging;
use accord_cli::target::DEV_CONFIG;
use accord_cli::target::FoundConfig;

const NO_SECRET: &str = "there is no secret to sign with: set hmac_secret_file = \"token.secret\" under [auth], and this command will create the file";

#[derive(Debug, clap::Args)]
pub struct Options {
    #[command(flatten)]
    file: FoundConfig,
    /// User to issue the token for
    #[arg(long, value_name = "NAME")]
    user: String,
    /// Rights of the token, comma-separated [default: only the user's existing grants]
    #[arg(long, value_name = "RIGHTS", value_delimiter = ',', num_args = 1..)]
    allow: Vec<Right>,
    /// Limit the rights to this server
    #[arg(long, value_name = "ID", requires = "allow")]
    server: Option<Uuid>,
    /// Limit the rights to this channel of the server
    #[arg(long, value_name = "ID", requires = "server")]
    channel: Option<Uuid>,
    /// Lifetime of the token, such as 90s, 12h or 30d
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = humantime::parse_duration)]
    valid: Duration,
}

pub fn run(options: Options) -> Result<(), Box<dyn Error>> {
    let user = Username::parse_subject(options.user)?;
    let auth = prepare(&config_path(&options.file), &user)?;
    if let Some(max_ms) = auth.token_lifetime_max_ms
        && options.valid > Duration::from_millis(max_ms)
    {
        let max = humantime::format_duration(Duration::from_millis(max_ms));
        return Err(format!("--valid must be at most {max} (auth.token_lifetime_max_ms)").into());
    }
    let [server, channel] =
        [options.server, options.channel].map(|id| id.map_or("*".to_owned(), String::from));
    let grant = json!({ "server": server, "channel": channel, "allow": options.allow });
    Ok(writeln!(
        std::io::stdout(),
        "{}",
        sign(&auth, user.as_str(), grant, options.valid)?
    )?)
}

/// Chooses the configuration. That of `accord dev` takes precedence over a `cluster.toml` without a secret, such as
/// the example in a checkout.
fn config_path(file: &FoundConfig) -> PathBuf {
    let path = file.path();
    let lacks_secret = || Config::load_common(&path).is_ok_and(|config| !has_secret(&config));
    let has_other = path != Path::new(DEV_CONFIG) && Path::new(DEV_CONFIG).exists();
    match file.config.is_none() && has_other && lacks_secret() {
        true => {
            eprintln!(
                "{} has no token secret, so this token is for {DEV_CONFIG}.",
                path.display()
            );
            DEV_CONFIG.into()
        }
        false => path,
    }
}

fn has_secret(config: &Config) -> bool {
    let auth = config.access.auth.as_ref();
    auth.is_some_and(|auth| auth.hmac_secret_file.is_some())
}

/// Loads the `[auth]` section, and creates its secret if that is missing. Fails if nodes would refuse `user`.
fn prepare(path: &Path, user: &Username) -> Result<Auth, Box<dyn Error>> {
    let mut config = Config::load_common(path).map_err(init::explain)?;
    ReservedNames::new(&config).check(user.as_str())?;
    let mut edited = None;
    if !has_secret(&config)
        && let Some(text) = layout::with_token_secret(&crate::config::read(path)?)
    {
        config = Config::parse_common(&text, path)?;
        edited = Some(text);
    }
    let no_secret = || format!("{}: {NO_SECRET}", path.display());
    let auth = config.access.auth.ok_or_else(no_secret)?;
    let secret = auth.hmac_secret_file.as_ref().ok_or_else(no_secret)?;
    let is_new = !secret.try_exists()?;
    if is_new {
        super::write(
            secret,
            &accord_cli::secrets::random_secret()?,
            super::PRIVATE,
        )?;
    }
    // The secret must exist first, because a node does not start without it.
    if let Some(text) = edited {
        super::write(path, &text, path.metadata()?.permissions().mode())?;
        logging::write_line(&format!(
            "accord: enabled tokens in {}, which also enables the rate limits. If `accord dev` is running, restart \
             it, so that the nodes accept this token",
            path.display()
        ));
    } else if is_new {
        logging::write_line(&format!(
            "accord: created the secret {}; copy this file to every node",
            secret.display()
        ));
    }
    Ok(auth)
}

/// Signs a token that nodes with this `auth` configuration accept.
pub fn sign(
    auth: &Auth,
    user: &str,
    grant: Value,
    valid: Duration,
) -> Result<String, Box<dyn Error>> {
    let secret = read_secret(auth.hmac_secret_file.as_ref().ok_or(NO_SECRET)?)?;
    let now = UnixTime::now().as_secs();
    let max_ms = auth.token_lifetime_max_ms.unwrap_or(u64::MAX);
    let valid = valid.min(Duration::from_millis(max_ms));
    let mut claims = json!({ "iat": now, "exp": now.saturating_add(valid.as_secs()) });
    // A node tries a claim's exact name first, so a dotted path needs no nesting.
    for (name, accepted) in auth.required_claims.iter() {
        claims[name] = accepted[0].clone();
    }
    for (name, accepted) in [
        ("iss", &auth.issuer),
        (&auth.audience_claim, &auth.audience),
    ] {
        if let Some(accepted) = accepted {
            claims[name] = accepted.first().into();
        }
    }
    claims[&auth.username_claim] = user.into();
    claims[&auth.rights_claim] = json!([grant]);
    let token = auth
        .algorithms
        .iter()
        .find_map(|algorithm| token::sign(&claims, *algorithm, &secret));
    Ok(token.ok_or("auth.algorithms lacks HS256, so the nodes would reject the token")?)
}
