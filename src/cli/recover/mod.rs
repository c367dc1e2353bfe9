//! `accord recover`: recovers from the loss of a majority, of all nodes here and of single channels in `channels`.

mod channels;
mod confirm;

use std::time::Duration;
use std::time::UNIX_EPOCH;

use accord_raft::Inventory;
use accord_raft::RecoverOptions;
use accord_raft::Recoverable;

use super::data_owner;
use super::probe::Probe;
use super::target::Target;
use crate::config::node::NodeConfig;
use confirm::confirm;

#[derive(Debug, clap::Args)]
pub struct Options {
    #[command(flatten)]
    target: Target,
    /// Repair only the channels that lost their majority, while all other nodes run
    #[arg(long)]
    channels: bool,
    /// Do it without asking
    #[arg(long)]
    yes: bool,
}

/// Shows what the copy holds, asks, and makes it the one that counts.
#[expect(
    clippy::print_stdout,
    reason = "the plan and what was done are the command's output"
)]
pub fn run(options: &Options) -> Result<(), Box<dyn std::error::Error>> {
    if options.channels {
        return channels::run(&options.target, options.yes);
    }
    let node = options.target.node;
    let (config, own) = options.target.load()?;
    let others: Vec<u64> = config.nodes.iter().map(|node| node.id).collect();
    let others: Vec<u64> = others.into_iter().filter(|other| *other != node).collect();
    let probe = Probe::new(&config);
    data_owner::assume(&own.data_dir)?;
    refuse_while_serving(&probe, &config.nodes, node)?;
    let copy = Recoverable::open(RecoverOptions {
        cluster: config.cluster.clone(),
        node,
        others: others.clone(),
        data_dir: own.data_dir.clone(),
    })?;
    let dir = own.data_dir.display();
    println!("{}", described(copy.inventory(), node, &dir.to_string()));
    println!("\n{}", consequence(&others));
    if !options.yes {
        confirm()?;
        refuse_while_serving(&probe, &config.nodes, node)?;
    }
    copy.begin()?;
    let config = options.target.file.config.display();
    let rejoins = match others.is_empty() {
        true => String::new(),
        false => format!(
            " here, and on each other node `accord rejoin --config {config} --node N`, then `accord serve`. The \
             cluster takes writes when a majority is there"
        ),
    };
    println!("\nDone. Next: `accord serve --config {config} --node {node}`{rejoins}.");
    Ok(())
}

fn consequence(others: &[u64]) -> String {
    if others.is_empty() {
        return "If you go on, a new era begins: listeners are told that sequence numbers may be reused.".into();
    }
    let listed: Vec<_> = others.iter().map(u64::to_string).collect();
    format!(
        "If you go on, this copy is the only one that counts. What the nodes {} hold and this one does not is \
         lost, and they are refused until each has given up its data with `accord rejoin`. Go on only if they \
         cannot be brought back: a majority that still has its data needs no recovery.",
        listed.join(", ")
    )
}

/// Fails if another node is ready, which it is only while it sees a majority and a leader of the directory.
fn refuse_while_serving(
    probe: &Probe,
    nodes: &[NodeConfig],
    own: u64,
) -> Result<(), Box<dyn std::error::Error>> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let others = nodes.iter().filter(|node| node.id != own);
    let asked = others.map(|node| async move {
        matches!(probe.get(node, "/readyz").await, Ok((200, _))).then_some(node)
    });
    let answers = runtime.block_on(futures_util::future::join_all(asked));
    match answers.into_iter().flatten().next() {
        None => Ok(()),
        Some(NodeConfig { id, api, .. }) => Err(format!(
            "the cluster still serves: node {id} at {api} is ready. Nothing was changed. For a lost disk use `accord \
             rejoin`, and for channels that lost their majority `accord recover --channels`. To test a backup, give \
             it a configuration with addresses of its own. To replace the cluster's data, stop all nodes first"
        )
        .into()),
    }
}

fn described(inventory: &Inventory, node: u64, dir: &str) -> String {
    let Inventory {
        channels,
        messages,
        newest_ms,
        missing,
        missing_names,
    } = inventory;
    let mut text = format!(
        "The copy of node {node} in {dir} holds {channels} channels with {messages} messages"
    );
    if let Some(newest) = newest_ms {
        let newest = UNIX_EPOCH + Duration::from_millis(*newest);
        text += &format!(", the newest written {}", httpdate::fmt_http_date(newest));
    }
    text += ". Messages that the others acknowledged after this node had stopped are not in it.";
    if *missing > 0 {
        let names: Vec<_> = missing_names
            .iter()
            .map(|name| format!("{name:?}"))
            .collect();
        let more = if *missing > names.len() as u64 {
            ", …"
        } else {
            ""
        };
        text += &format!(
            "\n{missing} channels were never kept on this node and will be empty: {}{more}. If a majority of all \
             nodes still has its data, use `accord recover --channels` instead, which keeps them.",
            names.join(", ")
        );
    }
    text
}
