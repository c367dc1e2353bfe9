//! `accord recover`: recovers from quorum loss. This module handles the whole cluster, and `channels` handles
//! single channels.

mod channels;

use std::time::Duration;
use std::time::UNIX_EPOCH;

use accord_raft::Inventory;
use accord_raft::NotReady;
use accord_raft::OpenError;
use accord_raft::RecoverError;
use accord_raft::RecoverOptions;
use accord_raft::Recoverable;
use accord_raft::Roster;

use super::members;
use super::members::Contact;
use super::probe::Probe;
use super::probe::is_tls_mismatch;
use crate::config::Config;
use accord_cli::confirm::confirm;
use accord_cli::data_owner;
use accord_cli::target::Target;

#[derive(Debug, clap::Args)]
pub struct Options {
    #[command(flatten)]
    target: Target,
    /// Repair only the channels that lost their majority, while all other nodes keep running
    #[arg(long)]
    channels: bool,
    /// Skip the confirmation prompt
    #[arg(long)]
    yes: bool,
}

/// Describes this node's copy, asks for confirmation, and makes the copy authoritative.
#[expect(
    clippy::print_stdout,
    reason = "the plan and the result are the command's output"
)]
pub fn run(options: &Options) -> Result<(), Box<dyn std::error::Error>> {
    if options.channels {
        return channels::run(&options.target, options.yes);
    }
    let (config, own) = options.target.load()?;
    let node = own.id;
    let listed = members::in_file(&config, node);
    let mut probe = Probe::new(&config);
    data_owner::switch_to_owner(&own.data_dir)?;
    let ensure_down = |probe: &Probe, nodes: &[Contact]| {
        ensure_cluster_is_down(probe, &config.cluster, nodes, node)
    };
    // Check before opening the store as well: a running node locks it, which would hide the more useful error.
    ensure_down(&probe, &listed)?;
    let recovery = RecoverOptions {
        cluster: config.cluster.clone(),
        node,
        others: listed.iter().map(|other| other.id).collect(),
        data_dir: own.data_dir.clone(),
    };
    let copy = match Recoverable::open(recovery.clone()) {
        Err(RecoverError::Open(OpenError::Damaged { file, .. })) => {
            Recoverable::check_without_mark(&recovery)?;
            println!(
                "{} is missing or damaged, so this copy may lack the newest messages that it acknowledged. If you \
                 have the intact file, put it back instead. If you continue, this node can start only after a \
                 recovery or a rejoin. The next step shows what is left.\n",
                file.display()
            );
            if !options.yes {
                confirm()?;
            }
            Recoverable::open_without_mark(recovery)?
        }
        opened => opened?,
    };
    let stored = copy.roster()?;
    let contacts = members::with_stored(listed.clone(), &stored, node);
    // The addresses in an old copy may belong to other machines by now.
    for contact in contacts.iter().filter(|it| !listed.contains(it)) {
        probe.distrust(&contact.api);
    }
    if contacts != listed {
        ensure_down(&probe, &contacts)?;
    }
    let others: Vec<u64> = contacts.iter().map(|other| other.id).collect();
    let dir = own.data_dir.display();
    println!(
        "{}",
        describe_copy(copy.inventory(), node, &dir.to_string())
    );
    println!("\n{}", describe_consequences(&others));
    print!("{}", describe_unchecked(&contacts, &stored));
    print!("{}", describe_unlisted(&config, &stored));
    if !options.yes {
        confirm()?;
        ensure_down(&probe, &contacts)?;
    }
    copy.begin()?;
    let config = options.target.file.config.display();
    let rejoins = match others.is_empty() {
        true => String::new(),
        false => format!(
            " here, and on each other node `accord rejoin --config {config} --node N`, then `accord serve`. The \
             cluster accepts writes once a majority is running. If other disks have survived, start their nodes first"
        ),
    };
    println!("\nDone. Next: `accord serve --config {config} --node {node}`{rejoins}.");
    Ok(())
}

fn describe_consequences(others: &[u64]) -> String {
    if others.is_empty() {
        return "If you continue, a new era begins: subscribers are notified that sequence numbers may be reused.".into();
    }
    let listed: Vec<_> = others.iter().map(u64::to_string).collect();
    format!(
        "If you continue, this copy becomes authoritative. The cluster rejects the nodes {} until you reset \
         each with `accord rejoin`. A node whose disk has survived then adds what this copy lacks, so rejoin and start \
         all such nodes before you start this one. Any other data that only those nodes hold is lost. Continue only if \
         too few of them can return: a majority that still has its data needs no recovery.",
        listed.join(", ")
    )
}

/// Warns of each node that has another address in the stored roster than in the file.
fn describe_unchecked(contacts: &[Contact], stored: &Roster) -> String {
    let warnings = contacts.iter().filter_map(|Contact { id, api }| {
        let recorded = &stored.nodes.get(id).filter(|it| it.api != *api)?.api;
        Some(format!(
            "Node {id} was checked at {api}, as in the file, but this copy last knew it at {recorded:?}. Unless this \
             is a drill, make sure that it does not run there.\n"
        ))
    });
    warnings.collect()
}

/// Warns of each node that only the stored roster lists.
fn describe_unlisted(config: &Config, stored: &Roster) -> String {
    let is_unlisted = |id: &u64| config.nodes.iter().all(|node| node.id != *id);
    let unlisted = stored.nodes.iter().filter(|(id, _)| is_unlisted(id));
    let warnings = unlisted.map(|(id, member)| {
        format!(
            "Node {id} is not in the file, so this node will connect to it at {:?}. If this is a drill, first list it \
             with another address.\n",
            member.peer
        )
    });
    warnings.collect()
}

/// Fails if one of the nodes serves requests, or a member that they know of.
fn ensure_cluster_is_down(
    probe: &Probe,
    cluster: &str,
    nodes: &[Contact],
    own: u64,
) -> Result<(), Box<dyn std::error::Error>> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(async {
        let nodes = match members::newest_overview(probe, nodes, cluster).await {
            Some(overview) => overview.update(nodes.to_vec(), own),
            None => nodes.to_vec(),
        };
        let requests = nodes.iter().map(|node| check_not_serving(probe, node));
        futures_util::future::try_join_all(requests).await
    })?;
    Ok(())
}

/// Fails if the node sees a majority and a directory leader, or if it runs and that cannot be determined.
async fn check_not_serving(probe: &Probe, node: &Contact) -> Result<(), String> {
    let Contact { id, api } = node;
    let serves = |evidence: &str| {
        Err(format!(
            "the cluster still serves requests: node {id} at {api} {evidence}. Nothing was changed. For a lost disk use \
             `accord rejoin`, and for channels that lost their majority `accord recover --channels`. To test a backup, \
             use a configuration with different addresses for all nodes. To replace the cluster's data, stop all nodes first"
        ))
    };
    let reason = match probe.get(api, "/readyz").await {
        Ok((200, _)) => return serves("is ready"),
        // A node that is not ready, or a proxy whose node is down. A draining node is never ready.
        Ok((500.., body)) => {
            let body = String::from_utf8_lossy(&body);
            let drains = [NotReady::Draining, NotReady::Leaving];
            if !drains.iter().any(|it| body.contains(&it.to_string())) {
                return Ok(());
            }
            match members::overview(probe, node).await {
                Some(overview) if overview.has_quorum() => return serves("reaches a majority"),
                Some(_) => return Ok(()),
                None => "it is draining, and /api/cluster cannot be read".to_owned(),
            }
        }
        Ok((status, _)) => format!("/readyz returned {status}"),
        Err(error) if is_tls_mismatch(&error) => error.to_string(),
        Err(_) => return Ok(()),
    };
    Err(format!(
        "cannot determine whether node {id} at {api} still serves: {reason}. Nothing was changed. Stop that node first"
    ))
}

fn describe_copy(inventory: &Inventory, node: u64, dir: &str) -> String {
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
    text += ". It lacks any messages that the other nodes acknowledged after this node stopped.";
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
            "\n{missing} channels have no replica on this node: {}{more}. Each waits until all its nodes have \
             rejoined, and will be empty if none of their disks has survived. If a majority of all \
             nodes still has its data, use `accord recover --channels` instead, which keeps them.",
            names.join(", ")
        );
    }
    text
}
