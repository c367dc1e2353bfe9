//! Certificates and a token for a cluster, made by the product's commands as an operator would.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use super::config::quoted;
use super::{Cluster, ClusterError, Oddity, io_error};
use crate::client::access::Access;
use crate::rng::Rng;

impl Cluster {
    /// Rewrites the cluster files so that the nodes ask for TLS and a token, and gives clients both.
    pub(super) fn secure(&mut self) -> Result<(), ClusterError> {
        let tls = self.directory.join("tls");
        let secret_file = self.token_secret_file();
        let mut rng = Rng::fresh();
        let secret = [(); 4].map(|()| format!("{:016x}", rng.next_u64()));
        std::fs::write(&secret_file, secret.concat())
            .map_err(|source| io_error("writing the secret of tokens", source))?;
        self.secure_sections = sections(&secret_file, &tls, &self.options.auth_keys);
        // The spares need certificates too.
        let all_nodes = self.directory.join("all-nodes.toml");
        let file = self.config_file(&self.slot_ids(), &Oddity::default());
        std::fs::write(&all_nodes, file.to_toml())
            .map_err(|source| io_error("writing a cluster file", source))?;
        output_of(
            self.command(&["cert", "new"], &all_nodes)
                .arg("--out")
                .arg(&tls),
        )?;
        self.write_configs()?;
        let token = self.mint_token("jepsen", "read,write,manage,impersonate")?;
        self.client_environment = vec![
            ("ACCORD_TOKEN", token.as_str().into()),
            ("ACCORD_CA_FILE", self.ca_file().into()),
        ];
        self.access = Access::default()
            .with_token(Some(&token))
            .trusting(&self.ca_file())
            .map_err(|source| io_error("reading the cluster's authority", source))?;
        Ok(())
    }

    /// Returns an `[auth]` section without tokens that has this cluster's further keys, or nothing if it has none.
    pub(crate) fn open_auth_section(&self) -> String {
        match self.options.auth_keys.as_str() {
            "" => String::new(),
            keys => format!("\n[auth]\nanonymous = \"write\"\n{keys}"),
        }
    }

    /// The authority of a secure cluster's certificates.
    pub fn ca_file(&self) -> PathBuf {
        self.directory.join("tls/ca.pem")
    }

    /// The HMAC secret of a secure cluster's tokens.
    pub fn token_secret_file(&self) -> PathBuf {
        self.directory.join("token.secret")
    }

    /// Returns the credentials of an ordinary user, who may read and write. Only a secure cluster has tokens.
    pub fn user_access(&self, user: &str) -> Result<Access, ClusterError> {
        if self.secure_sections.is_empty() {
            return Ok(self.access.clone());
        }
        let token = self.mint_token(user, "read,write")?;
        Ok(self.access.with_token(Some(&token)))
    }

    fn mint_token(&self, user: &str, rights: &str) -> Result<String, ClusterError> {
        let mut command = self.command(&["token"], self.config_path(1));
        let token = output_of(command.args(["--user", user, "--allow", rights, "--valid", "30d"]))?;
        Ok(token.trim_end().to_owned())
    }

    fn command(&self, words: &[&str], config: &Path) -> Command {
        let mut command = Command::new(&self.binary);
        command
            .args(words)
            .arg("--config")
            .arg(config)
            .envs(self.options.environment.iter().cloned())
            .stdin(Stdio::null());
        command
    }
}

fn output_of(command: &mut Command) -> Result<String, ClusterError> {
    let output = command.output().and_then(|output| {
        if output.status.success() {
            return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
        }
        let said = String::from_utf8_lossy(&output.stderr);
        Err(std::io::Error::other(format!("{}: {said}", output.status)))
    });
    output.map_err(|source| io_error(&format!("running {command:?}"), source))
}

/// Rates are off, since all clients of a test share one token.
fn sections(secret_file: &Path, tls: &Path, auth_keys: &str) -> String {
    let secret_file = quoted(&secret_file.to_string_lossy());
    let [cert, key, ca] = [
        "node-${ACCORD_NODE}.pem",
        "node-${ACCORD_NODE}.key",
        "ca.pem",
    ]
    .map(|name| quoted(&tls.join(name).to_string_lossy()));
    format!(
        r#"
[auth]
anonymous = "none"
hmac_secret_file = {secret_file}
{auth_keys}
[rates]
enabled = false

[tls]
cert_file = {cert}
key_file = {key}

[tls.peer]
cert_file = {cert}
key_file = {key}
ca_file = {ca}
"#
    )
}
