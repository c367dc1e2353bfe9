//! `accord init --hosts HOST --join ID`: writes the folder of a node that joins a running cluster.
//!
//! Invariants:
//! - The CA and the token secrets are those of the cluster. The command never creates them.
//! - A failed run changes nothing.

use std::error::Error;
use std::fs;
use std::io::Write as _;
use std::os::unix::fs::DirBuilderExt as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use super::machines;
use super::machines::Options;
use crate::cli::credentials;
use crate::cli::credentials::PUBLIC;
use crate::cli::credentials::cert;
use crate::config::Config;
use crate::config::node::NodeConfig;
use crate::config::node::host_of;
use crate::config::read;

/// Writes the folder of node `id`, and adds the node to `source`, the configuration in a member's folder.
pub fn run(options: &Options, id: u64, source: &Path) -> Result<(), Box<dyn Error>> {
    let [host] = options.hosts.as_slice() else {
        return Err("--join takes one machine in --hosts".into());
    };
    if machines::node_of_folder(source).is_none() {
        return Err(
            "--join needs --config with the cluster.toml in a folder from `accord init --hosts`"
                .into(),
        );
    }
    let mut text = read(source)?;
    if Config::parse_common(&text, source)?.node(id).is_none() {
        let file: toml::Table = text.parse()?;
        let member = file.get("node").and_then(|nodes| nodes.get(0));
        text += &machines::node_section(options, id, host, member);
    }
    let config = Config::parse_common(&text, source)?;
    let node = config.node(id).expect("the text has the node's section");
    if host_of(&node.api) != host_of(&host.with_port(0)) {
        return Err(format!(
            "{} already has node {id}, at {}",
            source.display(),
            node.api
        )
        .into());
    }
    cert::check_single(&config, id, &options.out)?;
    if !read(&source.with_file_name("ca.pem"))?.contains(&read(&options.out.join("ca.pem"))?) {
        let out = options.out.display();
        return Err(
            format!("the cluster does not trust the CA in {out}: choose another --out").into(),
        );
    }

    let folder = options.out.join(host.folder());
    let mode = source.metadata()?.permissions().mode();
    fs::DirBuilder::new()
        .mode(machines::PRIVATE_DIRECTORY)
        .create(&folder)
        .map_err(|error| format!("cannot create {}: {error}", folder.display()))?;
    let write = || -> Result<(), Box<dyn Error>> {
        copy_shared_files(&config, source, &folder)?;
        write_own_files(&config, node, &options.out, &folder)?;
        credentials::write(&folder.join("cluster.toml"), &text, mode)?;
        // `accord cert new` renews the certificates of the nodes in this file.
        Ok(credentials::write(source, &text, mode)?)
    };
    write().inspect_err(|_| _ = fs::remove_dir_all(&folder))?;
    Ok(write!(
        std::io::stdout(),
        "Wrote {folder} for node {id}, and listed the node in {source}.\n\
         Its machine also needs any other files that the configuration names, such as agents' secrets.\n\n\
         After `accord cluster add`, copy the folder to the machine, and start the node in it. With the Debian package:\n  \
         {install}\n\
         Without it:\n  \
         accord serve --node {id} --join\n",
        folder = folder.display(),
        source = source.display(),
        install = machines::INSTALL_COMMANDS,
    )?)
}

/// Copies the CA's certificate, and the token secrets that the configuration expects beside `source`.
fn copy_shared_files(config: &Config, source: &Path, folder: &Path) -> Result<(), Box<dyn Error>> {
    let member = std::path::absolute(source)?.with_file_name("");
    let secrets = (config.access.auth.iter())
        .flat_map(|auth| [&auth.hmac_secret_file, &auth.hmac_second_secret_file])
        .filter_map(|path| {
            path.as_deref()
                .filter(|path| path.parent() == Some(&member))?
                .file_name()
        });
    for name in secrets.chain(["ca.pem".as_ref()]) {
        let file = member.join(name);
        fs::copy(&file, folder.join(name))
            .map_err(|error| format!("cannot copy {}: {error}", file.display()))?;
    }
    Ok(())
}

fn write_own_files(
    config: &Config,
    node: &NodeConfig,
    ca_dir: &Path,
    folder: &Path,
) -> Result<(), Box<dyn Error>> {
    cert::issue(
        &cert::authority(ca_dir)?,
        node,
        &[],
        cert::NODE_DAYS,
        folder,
    )?;
    let variables = machines::variables(config, node.id) + "ACCORD_JOIN=true\n";
    Ok(credentials::write(
        &folder.join(machines::NODE_ENV),
        &variables,
        PUBLIC,
    )?)
}
