//! `accord check`: validates a configuration and its files without starting a node.

use std::error::Error;
use std::io::Write as _;
use std::path::Path;

use super::init;
use crate::config::Config;
use crate::config::Overrides;
use crate::server::check;
use crate::telemetry::logging;
use accord_cli::target::FoundConfig;
use accord_cli::target::NodeChoice;

#[derive(Debug, clap::Args)]
pub struct Options {
    #[command(flatten)]
    file: FoundConfig,
    /// The node to check, or "hostname" [default: the one in node.env beside the file, or else all nodes]
    #[arg(long, env = "ACCORD_NODE", value_name = "ID", value_parser = NodeChoice::parse)]
    node: Option<NodeChoice>,
    /// Check for a start with `accord serve --join`
    #[arg(long, env = "ACCORD_JOIN", value_parser = clap::builder::BoolishValueParser::new())]
    join: bool,
    /// Also fail on warnings
    #[arg(long)]
    strict: bool,
    #[command(flatten)]
    overrides: Overrides,
}

/// Distinct messages in order, each with the nodes that it applies to.
#[derive(Debug, Default)]
struct Messages(Vec<(String, Vec<u64>)>);

pub fn run(options: &Options) -> Result<(), Box<dyn Error>> {
    let path = options.file.path();
    let chosen = options.node.map(|node| node.resolve(&path)).transpose();
    let chosen = chosen.map_err(init::explain)?;
    let ids = match chosen.or_else(|| init::node_of_folder(&path)) {
        Some(id) => vec![id],
        None => all_nodes(&path)?,
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let _entered = runtime.enter();
    let (mut errors, mut warnings) = (Messages::default(), Messages::default());
    for &id in &ids {
        let config = Config::load(&path, id, &options.overrides).map_err(init::explain)?;
        let own = config
            .node(id)
            .expect("loading checks that the node exists");
        let mut found = check::files(&config, own, options.join);
        found.errors.extend(check::store(&config, own));
        errors.add(id, found.errors);
        warnings.add(id, found.warnings);
        // Several nodes need not be on this machine.
        if ids.len() == 1 {
            warnings.add(id, runtime.block_on(check::machine(&config, own)));
        }
    }
    errors.print("error", &ids);
    warnings.print("warning", &ids);

    let subject = format!("{} of {}", accord_raft::nodes_named(&ids), path.display());
    let counts = format!("{}, {}", errors.count("error"), warnings.count("warning"));
    let summary = format!("{subject}: {counts}");
    if errors.0.iter().any(|(_, nodes)| nodes.len() < ids.len()) {
        return Err(format!("{summary}. To check only this machine's node, pass --node").into());
    }
    if !errors.0.is_empty() || options.strict && !warnings.0.is_empty() {
        return Err(summary.into());
    }
    Ok(writeln!(std::io::stdout(), "Checked {summary}")?)
}

fn all_nodes(path: &Path) -> Result<Vec<u64>, String> {
    let config = Config::load_common(path).map_err(init::explain)?;
    Ok(config.nodes.iter().map(|node| node.id).collect())
}

impl Messages {
    fn add(&mut self, node: u64, texts: Vec<String>) {
        for text in texts {
            match self.0.iter_mut().find(|(known, _)| *known == text) {
                Some((_, nodes)) if nodes.contains(&node) => {}
                Some((_, nodes)) => nodes.push(node),
                None => self.0.push((text, vec![node])),
            }
        }
    }

    /// Prints each message, and names its nodes unless it applies to all that were checked.
    fn print(&self, kind: &str, checked: &[u64]) {
        for (text, nodes) in &self.0 {
            logging::write_line(&match nodes == checked {
                true => format!("{kind}: {text}"),
                false => format!("{kind}: {}: {text}", accord_raft::nodes_named(nodes)),
            });
        }
    }

    fn count(&self, kind: &str) -> String {
        match self.0.len() {
            0 => format!("no {kind}s"),
            1 => format!("1 {kind}"),
            count => format!("{count} {kind}s"),
        }
    }
}
