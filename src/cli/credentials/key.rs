//! `accord key new`: generates an API key and its `[[api_key]]` section for `cluster.toml`.

use std::error::Error;
use std::io::Write as _;

use accord_raft::names::Username;
use data_encoding::HEXLOWER;
use sha2::Digest as _;
use sha2::Sha256;

use crate::config::access::API_KEY_PREFIX;
use crate::config::rights::Right;

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Generate an API key.
    ///
    /// Prints the key once, followed by a section to add to cluster.toml. The section contains only the key's
    /// hash.
    New {
        /// Name of the key, used in the audit log and as the username of its messages
        #[arg(long, default_value = "backend")]
        name: String,
        /// Rights of the key, comma-separated
        #[arg(long, value_name = "RIGHTS", value_delimiter = ',', num_args = 1.., default_value = "read,write")]
        allow: Vec<Right>,
    },
}

pub fn run(Command::New { name, allow }: Command) -> Result<(), Box<dyn Error>> {
    let name = toml::Value::from(Username::parse(name)?.as_str());
    let allow = toml::Value::try_from(allow)?;
    let key = format!("{API_KEY_PREFIX}{}", accord_cli::secrets::random_secret()?);
    let sha256 = HEXLOWER.encode(&Sha256::digest(&key));
    Ok(writeln!(
        std::io::stdout(),
        "{key}\n\n\
         # The key above is not shown again. Add this to cluster.toml, and send each node SIGHUP. A node that has no key or\n\
         # token secret yet needs a restart instead.\n\
         [[api_key]]\nname = {name}\nsha256 = \"{sha256}\"\nallow = {allow}"
    )?)
}
