//! `accord cert new`: an authority of the cluster's own, and a certificate of it for each node.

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
use crate::cli::target::ConfigFile;
use crate::config::node::NodeConfig;
use crate::config::node::host_of;
use crate::config::node::is_everywhere;
use crate::config::path;
use crate::config::read;
use crate::net::tls::certificates;

/// Each handshake signs with it, and ring is many times faster at this curve than at the larger one.
const CURVE: &rcgen::SignatureAlgorithm = &rcgen::PKCS_ECDSA_P256_SHA256;
const DAY: Duration = Duration::from_secs(86_400);
const AUTHORITY_DAYS: u32 = 20 * 365;
/// A certificate begins so long ago, for machines whose clocks are behind.
const BACKDATED_DAYS: u32 = 2;

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Write a certificate and a key for each node, and their authority if the folder has none.
    ///
    /// Run it again to renew them: running nodes take the new files up by themselves.
    New(Options),
}

#[derive(Debug, clap::Args)]
pub struct Options {
    #[command(flatten)]
    file: ConfigFile,
    /// The folder for the files
    #[arg(long, value_name = "DIR", default_value = "tls", value_parser = path::parser())]
    out: PathBuf,
    /// More names or addresses under which clients reach the nodes, with commas
    #[arg(long, value_name = "HOST", value_delimiter = ',')]
    host: Vec<String>,
    /// How long the nodes' certificates are valid
    #[arg(long, default_value_t = 730, value_parser = clap::value_parser!(u32).range(1..=3_650))]
    days: u32,
}

pub fn run(Command::New(options): Command) -> Result<(), Box<dyn Error>> {
    let config = options.file.load()?;
    let out = std::path::absolute(&options.out)?;
    let authority = authority(&out)?;
    for node in &config.nodes {
        let mut params = params(
            hosts(node, &options.host),
            &format!("Accord node {}", node.id),
            options.days,
        )?;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        params.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate_for(CURVE)?;
        let certificate = params.signed_by(&key, &authority)?;
        write(
            &out.join(format!("node-{}.key", node.id)),
            &key.serialize_pem(),
            PRIVATE,
        )?;
        write(
            &out.join(format!("node-{}.pem", node.id)),
            &certificate.pem(),
            PUBLIC,
        )?;
    }
    let [cert, key, ca] = [
        "node-${ACCORD_NODE}.pem",
        "node-${ACCORD_NODE}.key",
        "ca.pem",
    ]
    .map(|name| toml::Value::from(out.join(name).display().to_string()));
    Ok(writeln!(
        std::io::stdout(),
        "\n# Each node needs ca.pem and its own two files. Keep ca.key away from them: it only renews.\n\
         [tls]\ncert_file = {cert}\nkey_file = {key}\n\n\
         [tls.peer]\ncert_file = {cert}\nkey_file = {key}\nca_file = {ca}"
    )?)
}

/// The folder's authority, or a new one. Its name follows from its key, so that two can be trusted side by side.
fn authority(out: &Path) -> Result<Issuer<'static, KeyPair>, Box<dyn Error>> {
    let (cert_path, key_path) = (out.join("ca.pem"), out.join("ca.key"));
    let foreign = || {
        format!(
            "{} holds an authority that this command did not make: choose another --out",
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

/// Loopback is among them for probes on the node's own machine.
fn hosts(node: &NodeConfig, more: &[String]) -> Vec<String> {
    let own = [&node.api, &node.peer]
        .into_iter()
        .filter(|address| !is_everywhere(address));
    let mut hosts = BTreeSet::from(["localhost", "127.0.0.1", "::1"]);
    hosts.extend(
        own.map(|address| host_of(address))
            .chain(more.iter().map(|host| host.trim())),
    );
    hosts.into_iter().map(str::to_owned).collect()
}
