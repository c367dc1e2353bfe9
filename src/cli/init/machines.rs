//! `accord init --hosts`: writes one folder per machine, with a configuration, certificates and a token secret.
//!
//! Invariants:
//! - No file is replaced, and a failed run removes what it wrote.
//! - A machine's folder holds neither the CA's key nor another node's key.

use std::error::Error;
use std::fmt::Write as _;
use std::fs;
use std::io::Write as _;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;
use std::path::PathBuf;

use super::host::Host;
use crate::cli::credentials;
use crate::cli::credentials::PRIVATE;
use crate::cli::credentials::PUBLIC;
use crate::cli::credentials::cert;
use crate::config::Config;
use crate::config::node::suggested_api_listen;
use crate::config::path;

/// The file with the node's id and the cluster's URLs. The systemd units read it.
pub const NODE_ENV: &str = "node.env";
pub const PRIVATE_DIRECTORY: u32 = 0o700;
pub const INSTALL_COMMANDS: &str = "sudo install -g accord -m 640 -t /etc/accord ./*\n  \
    sudo systemctl enable --now --no-block accord";

/// The sections after the nodes.
const ACCESS: &str = r#"
# Every client needs a token or an API key: see `accord token` and `accord key new`.
[auth]
anonymous = "none"
hmac_secret_file = "${ACCORD_CONFIG_DIR}/token.secret"
# Refuses a token whose user is named like an API key or an agent.
reserve_names = true
# Refuses a token that expires over ten years ahead, as one with its times in milliseconds does.
token_lifetime_max_ms = 315576000000
# The other sites whose pages may use the nodes from a browser.
# allowed_origins = ["https://app.example.org"]

# The commands, backups and your proxy verify this certificate with ca.pem.
[tls]
cert_file = "${ACCORD_CONFIG_DIR}/node-${ACCORD_NODE}.pem"
key_file = "${ACCORD_CONFIG_DIR}/node-${ACCORD_NODE}.key"

# Browsers do not trust ca.pem. If they connect without a proxy, add a public certificate.
# [tls.public]
# cert_file = "/etc/letsencrypt/live/chat.example.org/fullchain.pem"
# key_file = "/etc/letsencrypt/live/chat.example.org/privkey.pem"

[tls.peer]
cert_file = "${ACCORD_CONFIG_DIR}/node-${ACCORD_NODE}.pem"
key_file = "${ACCORD_CONFIG_DIR}/node-${ACCORD_NODE}.key"
ca_file = "${ACCORD_CONFIG_DIR}/ca.pem"

[limits]
name_chars_min = 1

[[agent]]
name = "accord"
kind = "builtin"
"#;

#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Several machines")]
#[group(id = "machines")]
pub struct Options {
    /// Write one folder for each of these machines: host names or IP addresses, comma-separated
    #[arg(long, value_name = "HOST", value_delimiter = ',', num_args = 1.., value_parser = Host::parse)]
    pub hosts: Vec<Host>,
    /// Write the folder of one new node, with the id from `accord cluster add`. Uses the CA in --out, and adds
    /// the node to --config
    #[arg(long, requires = "hosts", conflicts_with = "name", value_name = "ID")]
    pub join: Option<u64>,
    /// Directory to create for the folders and the certificate authority (CA)
    #[arg(long, requires = "hosts", value_name = "DIR", default_value = "cluster", value_parser = path::parser())]
    pub out: PathBuf,
    /// The cluster's name
    #[arg(long, requires = "hosts", default_value = "accord")]
    name: String,
    /// Port for clients, on every machine [default: 8081, or with --join the member's]
    #[arg(long, requires = "hosts", value_name = "PORT")]
    api_port: Option<u16>,
    /// Port for the other nodes, on every machine [default: 9081, or with --join the member's]
    #[arg(long, requires = "hosts", value_name = "PORT")]
    peer_port: Option<u16>,
    /// Directory on each machine in which node N keeps its data, as node-N. A relative path starts at the
    /// machine's folder [default: /var/lib/accord, or with --join the member's]
    #[arg(long, requires = "hosts", value_name = "DIR")]
    data_dir: Option<String>,
}

pub fn run(options: &Options) -> Result<(), Box<dyn Error>> {
    let (hosts, out) = (&options.hosts, &options.out);
    if let Some((_, host)) =
        (hosts.iter().enumerate()).find(|(at, host)| hosts[..*at].iter().any(|it| it.is_same(host)))
    {
        return Err(format!(
            "--hosts lists {host} twice. For several nodes on one machine, use `accord dev`"
        )
        .into());
    }
    if let Some(host) = hosts.iter().find(|host| host.is_loopback())
        && !hosts.iter().all(Host::is_loopback)
    {
        return Err(format!(
            "the other machines cannot reach {host}, because it is a loopback address"
        )
        .into());
    }
    let existed = out.symlink_metadata().is_ok();
    if existed && !fs::read_dir(out).is_ok_and(|mut entries| entries.next().is_none()) {
        let out = out.display();
        return Err(format!("{out} exists and was not changed: choose another --out").into());
    }
    let text = configuration(options);
    // Variables in `data_dir` are for the machines, and need not be set here.
    let config = Config::parse_common(&text, Path::new("cluster.toml"))?;

    if let Err(error) = write_all(out, hosts, &config, &text) {
        remove_all(out, hosts, existed);
        return Err(format!("cannot create {}: {error}", out.display()).into());
    }
    Ok(std::io::stdout().write_all(next_steps(options, &config).as_bytes())?)
}

/// Returns the id of the node whose folder holds this configuration file.
pub fn node_of_folder(config: &Path) -> Option<u64> {
    let text = fs::read_to_string(config.with_file_name(NODE_ENV)).ok()?;
    let id = text
        .lines()
        .find_map(|line| line.strip_prefix("ACCORD_NODE="));
    id?.trim().parse().ok()
}

fn configuration(options: &Options) -> String {
    let mut text = format!(
        "# Generated by `accord init --hosts`. All machines have the same file.\n\
         # `accord init --config FILE` writes an example that explains every setting.\n\
         [cluster]\nname = {}\nreplace_dead_after_ms = 900000\n",
        toml::Value::from(options.name.as_str())
    );
    for (id, host) in (1..).zip(&options.hosts) {
        text += &node_section(options, id, host, None);
    }
    text + ACCESS
}

/// Returns a node's section. Settings without a flag come from `member`, another section as the file has it.
pub fn node_section(
    options: &Options,
    id: u64,
    host: &Host,
    member: Option<&toml::Value>,
) -> String {
    let written = |key: &str| member?.get(key)?.as_str();
    let address = |flag: Option<u16>, key, default| {
        let inherited = || written(key)?.rsplit_once(':')?.1.parse().ok();
        host.with_port(flag.or_else(inherited).unwrap_or(default))
    };
    let api = address(options.api_port, "api", 8081);
    let peer = address(options.peer_port, "peer", 9081);
    let inherited = written("data_dir").map(|it| it.rsplit_once("/node-").map_or(it, |it| it.0));
    let data = options.data_dir.as_deref().or(inherited);
    let data = match data.unwrap_or("/var/lib/accord") {
        data if data.starts_with(['/', '~', '$']) => PathBuf::from(data),
        data => Path::new(&format!("${{{}}}", path::CONFIG_DIR)).join(data),
    };
    let mut text = format!("\n[[node]]\nid = {id}\napi = \"{api}\"\n");
    if let Some(address) = suggested_api_listen(&api) {
        text += &format!("api_listen = \"{address}\"\n");
    }
    let data_dir = toml::Value::from(data.join(format!("node-{id}")).display().to_string());
    text + &format!("peer = \"{peer}\"\ndata_dir = {data_dir}\n")
}

/// Returns the text of a node's [`NODE_ENV`].
pub fn variables(config: &Config, id: u64) -> String {
    format!("ACCORD_NODE={id}\nACCORD_URLS={}\n", urls(config))
}

fn write_all(
    dir: &Path,
    hosts: &[Host],
    config: &Config,
    text: &str,
) -> Result<(), Box<dyn Error>> {
    let mut private = fs::DirBuilder::new();
    private.mode(PRIVATE_DIRECTORY).recursive(true);
    private.create(dir)?;
    let authority = cert::authority(dir)?;
    let ca = fs::read_to_string(dir.join("ca.pem"))?;
    let secret = accord_cli::secrets::random_secret()?;
    for (host, node) in hosts.iter().zip(&config.nodes) {
        let folder = dir.join(host.folder());
        private.create(&folder)?;
        cert::issue(&authority, node, &[], cert::NODE_DAYS, &folder)?;
        let variables = variables(config, node.id);
        for (name, content, mode) in [
            ("cluster.toml", text, PUBLIC),
            (NODE_ENV, variables.as_str(), PUBLIC),
            ("ca.pem", ca.as_str(), PUBLIC),
            ("token.secret", secret.as_str(), PRIVATE),
        ] {
            credentials::write(&folder.join(name), content, mode)?;
        }
    }
    Ok(())
}

/// Removes the files of a failed run. `dir` was empty or missing before it.
fn remove_all(dir: &Path, hosts: &[Host], keep_dir: bool) {
    for host in hosts {
        let _ = fs::remove_dir_all(dir.join(host.folder()));
    }
    for name in ["ca.pem", "ca.key"] {
        let _ = fs::remove_file(dir.join(name));
    }
    if !keep_dir {
        let _ = fs::remove_dir(dir);
    }
}

fn urls(config: &Config) -> String {
    let urls = config
        .nodes
        .iter()
        .map(|node| format!("https://{}", node.api));
    urls.collect::<Vec<_>>().join(",")
}

fn next_steps(options: &Options, config: &Config) -> String {
    let folder = |host: &Host| options.out.join(host.folder());
    let mut text = String::from("Wrote one folder per machine, with TLS and tokens enabled:\n");
    for (host, node) in options.hosts.iter().zip(&config.nodes) {
        let _ = writeln!(text, "  {}  (node {})", folder(host).display(), node.id);
    }
    if options.hosts.len() < 3 {
        text += "A cluster needs three machines to survive the loss of one.\n";
    }
    let [key, ca, first] = [
        options.out.join("ca.key"),
        options.out.join("ca.pem"),
        folder(&options.hosts[0]).join("cluster.toml"),
    ]
    .map(|path| quoted(&path));
    text + &format!(
        "Keep {key} off the machines. You need it to renew certificates and to add nodes.\n\n\
         Copy each folder to its machine, and start the node in that folder. With the Debian package:\n  \
         {INSTALL_COMMANDS}\n\
         Without it:\n  \
         accord serve --node ID\n\n\
         When all nodes run, check the cluster from here:\n  \
         export ACCORD_TOKEN=$(accord token --config {first} --user admin --allow manage)\n  \
         accord status --ca-file {ca} --urls {urls}\n",
        urls = quoted(Path::new(&urls(config))),
    )
}

/// Quotes a word for a shell, if necessary.
fn quoted(word: &Path) -> String {
    let word = word.display().to_string();
    let is_plain = |c: char| c.is_alphanumeric() || "/._-:,".contains(c);
    match word.chars().all(is_plain) {
        true => word,
        false => format!("'{}'", word.replace('\'', r"'\''")),
    }
}
