//! Checks a node's configuration and the files that it names, without starting the node.
//!
//! Invariant: a check writes no file and listens on no port, so it is safe beside a running node.

use std::fmt::Display;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use rustix::fs::Access;

use super::listen::address;
use super::roster;
use crate::access::TrustedKeys;
use crate::agents::Agents;
use crate::agents::webhook::push::PushEndpoints;
use crate::config::Config;
use crate::config::node::NodeConfig;
use crate::config::node::is_loopback;
use crate::config::node::is_wildcard;
use crate::config::tls::TlsConfig;
use crate::net::tls::Tls;

/// The results of a check. An error prevents the node from starting.
#[derive(Debug, Default)]
pub struct Findings {
    pub errors: Vec<String>,
    pub warnings: Vec<String>,
}

/// Whether each port of a node accepts connections from other machines.
#[derive(Clone, Copy, Debug)]
pub struct Exposure {
    pub api: bool,
    pub peer: bool,
}

/// Checks the settings, keys, certificates and existing data of a node.
pub fn files(config: &Config, own: &NodeConfig, join: bool) -> Findings {
    let mut found = Findings::default();
    let data = accord_raft::check_data_dir(&own.data_dir, &config.cluster, own.id);
    if found.record(data).is_some() {
        found.record(roster::check_start(config, own, join));
    }
    found.record(TrustedKeys::load(config));
    for agent in &config.agents {
        found.record(Agents::start(vec![agent.clone()], false));
    }
    for endpoint in config.endpoints.chunks(1) {
        found.record(PushEndpoints::start(endpoint));
    }
    // Load the ports separately, so that an error in one does not hide an error in the other.
    let (mut api, mut peer) = (config.tls.clone(), TlsConfig::default());
    peer.peer = api.peer.take();
    for port in [api, peer] {
        if let Some(tls) = found.record(Tls::load(&port, own)) {
            let problems = tls.problems().into_iter().map(|it| it.1);
            found.warnings.extend(problems);
            found.warnings.extend(uncovered_api(&tls, own));
        }
    }
    if let Some(file) = &config.access.audit_file {
        let writable = check_appendable(file);
        found.record(
            writable.map_err(|error| {
                format!("audit.file {} cannot be written: {error}", file.display())
            }),
        );
    }
    if let Some(dir) = config.web.dir.as_ref().filter(|dir| !dir.is_dir()) {
        let warning = format!("web.dir {} is not a directory", dir.display());
        found.warnings.push(warning);
    }
    let exposure = Exposure {
        api: !is_loopback(own.api_listens_at()),
        peer: !is_loopback(own.peer_listens_at()),
    };
    found.warnings.extend(security_warnings(config, exposure));
    found.warnings.extend(readable_secrets(config));
    found
}

/// Returns the reason why a stopped node would refuse its store. [`files`] reports a store of another node.
pub fn store(config: &Config, own: &NodeConfig) -> Option<String> {
    let (dir, cluster) = (&own.data_dir, &config.cluster);
    let exists = accord_raft::check_data_dir(dir, cluster, own.id).ok()?;
    let checked = exists.then(|| accord_raft::check_store(dir, cluster, own.id))?;
    checked.err().map(|error| error.to_string())
}

/// Returns the reasons why the node would not work on this machine, as the current user. They are only warnings,
/// because a configuration may be checked before it is copied to its machine.
pub async fn machine(config: &Config, own: &NodeConfig) -> Vec<String> {
    let unusable = address::check(own).await;
    let mut warnings: Vec<_> = unusable.iter().map(ToString::to_string).collect();
    for other in config.nodes.iter().filter(|other| other.id != own.id) {
        if let Err(error) = tokio::net::lookup_host(&other.peer).await {
            let (id, peer) = (other.id, &other.peer);
            warnings.push(format!(
                "cannot resolve {peer}, the peer address of node {id}: {error}"
            ));
        }
    }
    let existing = own.data_dir.ancestors().find(|dir| dir.exists());
    if let Some(Err(error)) = existing.map(check_writable) {
        let dir = own.data_dir.display();
        warnings.push(format!("this user cannot write to data_dir {dir}: {error}"));
    }
    warnings
}

/// Returns the unsafe settings of a configuration. A node logs them at startup.
pub fn security_warnings(config: &Config, exposure: Exposure) -> Vec<String> {
    let (access, mut warnings) = (&config.access, Vec::new());
    let has_tls = config.tls.cert_file.is_some();
    if let Some(warning) = access.exposure_warning(has_tls).filter(|_| exposure.api) {
        warnings.push(format!("this node listens beyond loopback, and {warning}"));
    }
    warnings.extend(access.browser_warning().map(str::to_owned));
    if access.has_credentials() && config.tls.peer.is_none() && exposure.peer {
        warnings.push(
            "there is no [tls.peer] section: a client that reaches the peer port needs no token"
                .to_owned(),
        );
    }
    let jwks = access.jwks.as_ref();
    if jwks.is_some_and(|url| !url.tls && !url.is_loopback()) {
        warnings.push(
            "auth.jwks_url is not https: an attacker who can modify its responses can impersonate any user"
                .to_owned(),
        );
    }
    let with_reference = |warning| format!("{warning} (docs/operate/security.md)");
    warnings.into_iter().map(with_reference).collect()
}

impl Findings {
    fn record<T>(&mut self, result: Result<T, impl Display>) -> Option<T> {
        result
            .inspect_err(|error| self.errors.push(error.to_string()))
            .ok()
    }
}

/// Returns a warning if the commands would reject the node's certificate at its `api` address.
fn uncovered_api(tls: &Tls, own: &NodeConfig) -> Option<String> {
    let is_covered = is_wildcard(&own.api) || tls.clients.as_ref()?.covers(&own.api);
    (!is_covered).then(|| {
        format!(
            "tls.cert_file does not cover this node's api address {}, so commands and backups cannot connect to it. \
             Put a certificate from `accord cert new` in [tls], and a public one in [tls.public] \
             (docs/operate/network.md)",
            own.api
        )
    })
}

/// Returns a warning for each key or token secret that every user of the machine may read.
fn readable_secrets(config: &Config) -> impl Iterator<Item = String> {
    const OTHERS_READ: u32 = 0o004;
    let auth = config.access.auth.as_ref();
    let secrets = [
        auth.and_then(|auth| auth.hmac_secret_file.as_ref()),
        auth.and_then(|auth| auth.hmac_second_secret_file.as_ref()),
        config.tls.key_file.as_ref(),
        config.tls.public.as_ref().map(|public| &public.key_file),
        config.tls.peer.as_ref().map(|peer| &peer.key_file),
    ];
    secrets.into_iter().flatten().filter_map(|path| {
        let mode = path.metadata().ok()?.permissions().mode();
        (mode & OTHERS_READ != 0)
            .then(|| format!("all users may read {}: run chmod o-r on it", path.display()))
    })
}

/// Checks that this user can append to a file, or create it.
fn check_appendable(file: &Path) -> io::Result<()> {
    match file.metadata() {
        Ok(metadata) if metadata.is_dir() => Err(io::ErrorKind::IsADirectory.into()),
        Ok(_) => check_writable(file),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            check_writable(&std::path::absolute(file)?.with_file_name(""))
        }
        Err(error) => Err(error),
    }
}

fn check_writable(path: &Path) -> io::Result<()> {
    Ok(rustix::fs::access(path, Access::WRITE_OK)?)
}
