//! `accord cert new`: creates a certificate authority (CA) for the cluster and issues a certificate for each
//! node.

use std::collections::BTreeSet;
use std::error::Error;
use std::io::Write as _;
use std::path::Path;
use std::path::PathBuf;
use std::time::Duration;
use std::time::UNIX_EPOCH;

use data_encoding::HEXLOWER;
use rcgen::BasicConstraints;
use rcgen::CertificateParams;
use rcgen::DnType;
use rcgen::ExtendedKeyUsagePurpose;
use rcgen::IsCa;
use rcgen::Issuer;
use rcgen::KeyPair;
use rcgen::KeyUsagePurpose;
use sha2::Digest as _;
use sha2::Sha256;
use tokio_rustls::rustls::pki_types::UnixTime;

use super::PRIVATE;
use super::PUBLIC;
use super::write;
use crate::config::Config;
use crate::config::node::NodeConfig;
use crate::config::node::host_of;
use crate::config::node::is_wildcard;
use crate::config::path;
use crate::config::read;
use crate::net::tls::certificates;
use crate::telemetry::logging;
use accord_cli::target::ConfigFile;

/// P-256. Every handshake needs a signature, and ring signs many times faster with P-256 than with P-384.
const CURVE: &rcgen::SignatureAlgorithm = &rcgen::PKCS_ECDSA_P256_SHA256;
const DAY: Duration = Duration::from_secs(86_400);
const AUTHORITY_DAYS: u32 = 20 * 365;
/// The default validity of a node's certificate.
pub const NODE_DAYS: u32 = 2 * 365;
/// Certificates are backdated, so that machines with slow clocks accept them.
const BACKDATED_DAYS: u32 = 2;

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Create a certificate and key for each node, and a certificate authority (CA) if there is none.
    ///
    /// Prints the TLS sections that cluster.toml lacks. To renew the certificates, run the command again with the
    /// same flags. Running nodes reload the files automatically.
    New(Options),
}

#[derive(Debug, clap::Args)]
pub struct Options {
    #[command(flatten)]
    file: ConfigFile,
    /// Issue a certificate only for this node of the file, from the existing CA in --out
    #[arg(long, value_name = "ID")]
    node: Option<u64>,
    /// Directory to write the files to
    #[arg(long, value_name = "DIR", default_value = "tls", value_parser = path::parser())]
    out: PathBuf,
    /// Additional host names or IP addresses that clients use to reach the nodes, comma-separated
    #[arg(long, value_name = "HOST", value_delimiter = ',')]
    host: Vec<String>,
    /// Validity of the node certificates, in days
    #[arg(long, default_value_t = NODE_DAYS, value_parser = clap::value_parser!(u32).range(1..=3_650))]
    days: u32,
}

pub fn run(Command::New(options): Command) -> Result<(), Box<dyn Error>> {
    let config = options.file.load()?;
    let out = std::path::absolute(&options.out)?;
    if let Some(id) = options.node {
        check_single(&config, id, &out)?;
    }
    let authority = authority(&out)?;
    let is_selected = |node: &&NodeConfig| options.node.is_none_or(|id| id == node.id);
    for node in config.nodes.iter().filter(is_selected) {
        issue(&authority, node, &options.host, options.days, &out)?;
    }
    print_sections(&options.file.config, &out)
}

/// Writes a node's key and certificate to `out`. The certificate names the node's hosts and `more_hosts`.
pub fn issue(
    authority: &Issuer<'_, KeyPair>,
    node: &NodeConfig,
    more_hosts: &[String],
    days: u32,
    out: &Path,
) -> Result<(), Box<dyn Error>> {
    let name = format!("Accord node {}", node.id);
    let mut params = params(hosts(node, more_hosts), &name, days)?;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![
        ExtendedKeyUsagePurpose::ServerAuth,
        ExtendedKeyUsagePurpose::ClientAuth,
    ];
    params.use_authority_key_identifier_extension = true;
    let key = KeyPair::generate_for(CURVE)?;
    let certificate = params.signed_by(&key, authority)?;
    let path = |extension| out.join(format!("node-{}.{extension}", node.id));
    write(&path("key"), &key.serialize_pem(), PRIVATE)?;
    Ok(write(&path("pem"), &certificate.pem(), PUBLIC)?)
}

/// Prints the sections that the configuration lacks, so that the output can always be appended to it.
fn print_sections(config: &Path, out: &Path) -> Result<(), Box<dyn Error>> {
    let out = relocatable(out, config)?;
    let [cert, key, ca] = [
        "node-${ACCORD_NODE}.pem",
        "node-${ACCORD_NODE}.key",
        "ca.pem",
    ]
    .map(|name| toml::Value::from(out.join(name).display().to_string()));
    let (existing, mut missing) = (read(config)?, String::new());
    for (name, more) in [
        ("tls", String::new()),
        ("tls.peer", format!("ca_file = {ca}\n")),
    ] {
        let section = format!("\n[{name}]\ncert_file = {cert}\nkey_file = {key}\n{more}");
        match format!("{existing}{section}").parse::<toml::Table>() {
            Ok(_) => missing.push_str(&section),
            Err(_) => logging::write_line(&format!(
                "accord: {} already has [{name}]; the new certificates are {cert}",
                config.display()
            )),
        }
    }
    if missing.is_empty() {
        return Ok(());
    }
    Ok(write!(
        std::io::stdout(),
        "\n# Each node needs ca.pem and its own two files. Keep ca.key off the nodes: only this command needs it.{missing}"
    )?)
}

/// Writes `out` relative to the configuration's directory if it lies inside, so that the directory can be
/// copied to another place or machine.
fn relocatable(out: &Path, config: &Path) -> std::io::Result<PathBuf> {
    let directory = std::path::absolute(config)?
        .with_file_name("")
        .canonicalize()?;
    Ok(match out.canonicalize()?.strip_prefix(directory) {
        Ok(inside) => Path::new(&format!("${{{}}}", path::CONFIG_DIR)).join(inside),
        Err(_) => out.to_owned(),
    })
}

/// Checks that a certificate can be issued for one node. The other nodes would not trust a new CA.
pub fn check_single(config: &Config, id: u64, out: &Path) -> Result<(), Box<dyn Error>> {
    if config.node(id).is_none() {
        return Err(format!("the file has no node {id}: add its [[node]] section first").into());
    }
    if !out.join("ca.key").try_exists()? {
        let out = out.display();
        return Err(
            format!("{out} has no ca.key: set --out to the directory of the cluster's CA").into(),
        );
    }
    Ok(())
}

/// Loads the CA in `out`, or creates one. Its name is derived from its key, so that nodes can trust two CAs
/// during a rotation.
pub fn authority(out: &Path) -> Result<Issuer<'static, KeyPair>, Box<dyn Error>> {
    let (cert_path, key_path) = (out.join("ca.pem"), out.join("ca.key"));
    let foreign = || {
        format!(
            "{} contains a CA that this command did not create: choose another --out",
            out.display()
        )
    };
    let is_new = !cert_path.try_exists()? && !key_path.try_exists()?;
    let key = match is_new {
        true => KeyPair::generate_for(CURVE)?,
        false => KeyPair::from_pem(&read(&key_path)?).map_err(|_| foreign())?,
    };
    let name = format!(
        "Accord authority {}",
        HEXLOWER.encode(&Sha256::digest(key.public_key_raw())[..8])
    );
    let mut params = params(Vec::new(), &name, AUTHORITY_DAYS)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    if is_new {
        write(&key_path, &key.serialize_pem(), PRIVATE)?;
        write(&cert_path, &params.self_signed(&key)?.pem(), PUBLIC)?;
    }
    match certificates(&cert_path)?
        .iter()
        .any(|der| memchr::memmem::find(der, name.as_bytes()).is_some())
    {
        true => Ok(Issuer::new(params, key)),
        false => Err(foreign().into()),
    }
}

fn params(hosts: Vec<String>, name: &str, days: u32) -> Result<CertificateParams, rcgen::Error> {
    let now = UNIX_EPOCH + Duration::from_secs(UnixTime::now().as_secs());
    let mut params = CertificateParams::new(hosts)?;
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_before = (now - DAY * BACKDATED_DAYS).into();
    params.not_after = (now + DAY * days).into();
    Ok(params)
}

/// Returns a node's subject alternative names. They include loopback, for local health checks, and `accord`,
/// because nginx verifies all servers of an upstream against one name.
fn hosts(node: &NodeConfig, more: &[String]) -> Vec<String> {
    let own = [&node.api, &node.peer]
        .into_iter()
        .filter(|address| !is_wildcard(address));
    let mut hosts = BTreeSet::from(["accord", "localhost", "127.0.0.1", "::1"]);
    hosts.extend(
        own.map(|address| host_of(address))
            .chain(more.iter().map(|host| host.trim())),
    );
    hosts.into_iter().map(str::to_owned).collect()
}
