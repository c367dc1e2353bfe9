//! `accord key new`: an API key, and the section of `cluster.toml` that lets it in.

use std::error::Error;
use std::io::Write as _;

use accord_raft::names::Username;
use data_encoding::HEXLOWER;
use sha2::Digest as _;
use sha2::Sha256;

use crate::access::API_KEY_PREFIX;
use crate::config::rights::Right;

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Print a new key, once, and the lines for cluster.toml, which hold only its hash.
    New {
        /// What the audit log calls it, and under which name it writes
        #[arg(long, default_value = "backend")]
        name: String,
        /// Its rights, with commas
        #[arg(long, value_name = "RIGHTS", value_delimiter = ',', num_args = 1.., default_value = "read,write")]
        allow: Vec<Right>,
    },
}

pub fn run(Command::New { name, allow }: Command) -> Result<(), Box<dyn Error>> {
    let name = toml::Value::from(Username::parse(name)?.as_str());
    let allow = toml::Value::try_from(allow)?;
    let key = format!("{API_KEY_PREFIX}{}", super::random_text()?);
    let sha256 = HEXLOWER.encode(&Sha256::digest(&key));
    Ok(writeln!(
        std::io::stdout(),
        "{key}\n\n\
         # The key above is not shown again. Add this to cluster.toml, and restart the nodes one by one:\n\
         [[api_key]]\nname = {name}\nsha256 = \"{sha256}\"\nallow = {allow}"
    )?)
}
