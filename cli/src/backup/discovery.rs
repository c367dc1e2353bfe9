//! Lets a scheduled backup reach the nodes that have joined since its `--urls` were written.
//!
//! These nodes get the token, so their addresses come only from files that the user names, never from a backup.

use std::fs;
use std::fs::File;
use std::fs::Permissions;
use std::io;
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::path::PathBuf;

use serde::Deserialize;
use uuid::Uuid;

use crate::error::Error;
use crate::http::Request;
use crate::nodes::Nodes;
use crate::output::note;
use accord_common::config::Config;
use accord_common::config::path;

/// Marks a file as ours, so that a mistyped path overwrites nothing.
const FIRST_LINE: &str = "# The nodes at the last `accord backup create`.\n";

#[derive(Debug, clap::Args)]
pub struct Discovery {
    /// Keep the cluster's current addresses in this file, and try them if --urls fail
    #[arg(long, value_name = "FILE", value_parser = path::parser())]
    remember_nodes: Option<PathBuf>,
    /// Try the nodes in this cluster.toml if --urls fail
    #[arg(long, value_name = "FILE", value_parser = path::parser())]
    nodes_from: Option<PathBuf>,
}

#[derive(Deserialize)]
struct Roster {
    nodes: Vec<Member>,
}

#[derive(Deserialize)]
struct Member {
    api: String,
}

/// No failure here stops the backup, because `--urls` may be enough.
impl Discovery {
    pub fn addresses(&self) -> Vec<String> {
        let mut addresses = Vec::new();
        if let Some(path) = &self.remember_nodes {
            match read(path) {
                Ok(remembered) => addresses = remembered,
                Err(error) => note(&format!("cannot read {}: {error}", path.display())),
            }
        }
        match self.nodes_from.as_deref().map(Config::load_common) {
            Some(Ok(config)) => {
                addresses.extend(config.nodes.iter().map(|node| node.api.to_string()))
            }
            Some(Err(error)) => note(&format!("--nodes-from: {error}")),
            None => {}
        }
        addresses
    }

    pub async fn remember(&self, nodes: &Nodes) {
        if let Some(path) = &self.remember_nodes
            && let Err(error) = update(path, nodes).await
        {
            note(&format!(
                "cannot remember the nodes in {}: {error}",
                path.display()
            ));
        }
    }
}

fn read(path: &Path) -> io::Result<Vec<String>> {
    let text = match fs::read_to_string(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
        text => text?,
    };
    match text.is_empty() || text.starts_with(FIRST_LINE) {
        true => Ok(text.lines().skip(1).map(str::to_owned).collect()),
        false => Err(io::Error::other("--remember-nodes did not write this file")),
    }
}

async fn update(path: &Path, nodes: &Nodes) -> Result<(), Error> {
    let roster: Roster = nodes.fetch(&Request::get("api/cluster")).await?.into_body();
    let addresses: Vec<String> = roster.nodes.into_iter().map(|node| node.api).collect();
    if read(path)? == addresses {
        return Ok(());
    }
    let staged = path.with_extension(Uuid::now_v7().simple().to_string());
    let mut file = File::create_new(&staged)?;
    // The service's user must be able to read the file after a run as root.
    let written = file
        .set_permissions(Permissions::from_mode(0o644))
        .and_then(|()| writeln!(file, "{FIRST_LINE}{}", addresses.join("\n")))
        .and_then(|()| file.sync_all())
        .and_then(|()| fs::rename(&staged, path));
    Ok(written.inspect_err(|_| drop(fs::remove_file(&staged)))?)
}
