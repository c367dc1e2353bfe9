//! `accord recover --channels`: repairs the channels that lost their quorum, while the other nodes keep
//! running.
//!
//! The command starts the stopped node without its client port, and connects to the other nodes as their
//! peer.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use accord_raft::LostChannel;
use accord_raft::NoClients;
use accord_raft::NoExecutor;
use accord_raft::Node;
use accord_raft::OpenError;
use accord_raft::RecoverError;
use accord_raft::RepairError;
use accord_raft::StartError;
use accord_raft::check_data_dir;
use accord_raft::nodes_named;
use accord_raft::pause;
use tokio::time::Instant;
use uuid::Uuid;

use crate::cli::members;
use crate::cli::probe::Probe;
use crate::cli::rejoin::consult;
use crate::config::Config;
use crate::config::node::NodeConfig;
use crate::net::tls::Tls;
use crate::server::listen::address;
use crate::telemetry::logging;
use crate::telemetry::logging::LogFormat;
use accord_cli::confirm::confirm;
use accord_cli::data_owner;
use accord_cli::target::Target;

/// The timeout for the other nodes to connect, and later to store the repair.
const WAIT_MAX: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The maximum number of channels whose messages the plan counts, since counting wakes a channel. The rest
/// are only listed.
const COUNTED_MAX: usize = 100;

pub fn run(target: &Target, yes: bool) -> Result<(), Box<dyn Error>> {
    let (config, own) = target.load()?;
    let tls = Tls::load(&config.tls, &own)?;
    let probe = Probe::new(&config);
    data_owner::switch_to_owner(&own.data_dir)?;
    if !check_data_dir(&own.data_dir, &config.cluster, own.id)? {
        return Err(RecoverError::Nothing(own.data_dir).into());
    }
    // Log errors, in case the node has to exit. Silence the recovery module: on a rejoining node it would
    // recommend this same command.
    let filter =
        "error,accord_raft_groups::groups::recovery=off,accord_raft::controllers::recovery=off";
    logging::start(LogFormat::Human, Some(filter))?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()?;
    let result = runtime.block_on(async {
        let others = members::in_file(&config, own.id);
        if let Some(witness) = consult::connected_to(&probe, &others, &config.cluster, own.id).await {
            let id = own.id;
            return Err(format!("node {witness} is connected to node {id}. Stop node {id}, and only this node, first").into());
        }
        let node = start(&config, &own, &tls).await?;
        let result = repair(&node, yes).await;
        node.drain().await;
        node.stop().await;
        result
    });
    runtime.shutdown_background();
    result
}

async fn start(config: &Config, own: &NodeConfig, tls: &Tls) -> Result<Node, Box<dyn Error>> {
    let listen = address::for_peers(config, own).await?;
    let options = config.node_options(own, listen, &config.memory(own), tls.peer_encryption());
    match Node::start(options, Arc::new(NoClients), Arc::new(NoExecutor)).await {
        Err(error @ StartError::Storage(OpenError::Locked { .. })) => {
            Err(format!("{error}. Stop node {}, and only this node, first", own.id).into())
        }
        started => Ok(started?),
    }
}

#[expect(
    clippy::print_stdout,
    reason = "the plan and the result are the command's output"
)]
async fn repair(node: &Node, yes: bool) -> Result<(), Box<dyn Error>> {
    let plan = plan(node).await?;
    let next = format!("Start node {} again with `accord serve`.", node.id());
    if plan.is_empty() {
        println!("No channel has lost its majority, so nothing was changed. {next}");
        return Ok(());
    }
    println!(
        "Channels that lost the majority of their replicas: {}",
        plan.len()
    );
    for (index, lost) in plan.iter().enumerate() {
        let kept = match lost.has_copy && index < COUNTED_MAX {
            true => node.messages_kept(lost).await,
            false => None,
        };
        println!("  {}", describe(lost, kept));
    }
    println!(
        "\nIf you continue, messages that were only on the lost disks are lost permanently, and the subscribers of \
         these channels are notified. No other channel changes."
    );
    if !yes {
        confirm()?;
    }
    node.repair(&plan).await?;
    let deadline = Instant::now() + WAIT_MAX;
    while !node.unaware_of_repairs().is_empty() && Instant::now() < deadline {
        pause(POLL_INTERVAL).await;
    }
    match node.unaware_of_repairs().as_slice() {
        [] => println!("\nDone. {next} The repair is complete when all nodes are ready."),
        unaware => println!(
            "\nThe repair is recorded, but has not reached {}. It starts when all nodes are running. {next}",
            nodes_named(unaware)
        ),
    }
    Ok(())
}

/// Plans the repair, retrying until the newly started node reaches its peers.
async fn plan(node: &Node) -> Result<Vec<LostChannel>, RepairError> {
    let deadline = Instant::now() + WAIT_MAX;
    loop {
        match node.plan_repair().await {
            Err(RepairError::Down(_) | RepairError::Directory(_) | RepairError::Read(_))
                if Instant::now() < deadline => {}
            planned => return planned,
        }
        pause(POLL_INTERVAL).await;
    }
}

fn describe(lost: &LostChannel, kept: Option<u64>) -> String {
    let (id, name) = (Uuid::from_bytes(lost.channel.id), &lost.channel.name);
    let source = lost.source;
    match kept {
        _ if !lost.has_copy => format!("{id} {name:?}: NO COPY IS LEFT, it will be empty"),
        Some(kept) => format!("{id} {name:?}: from node {source}, with at least {kept} messages"),
        None => format!("{id} {name:?}: from node {source}"),
    }
}
