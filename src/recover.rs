//! `accord recover`: what an operator gives when the other nodes' data is gone for good.

use std::io;
use std::io::IsTerminal as _;
use std::time::Duration;
use std::time::UNIX_EPOCH;

use accord_raft::Inventory;
use accord_raft::RecoverOptions;
use accord_raft::Recoverable;

use crate::target::Target;

/// What is typed to go on.
const YES: &str = "yes";

#[derive(Debug, clap::Args)]
pub struct Options {
    #[command(flatten)]
    target: Target,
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
    let node = options.target.node;
    let (config, own) = options.target.load()?;
    let others: Vec<u64> = config.nodes.iter().map(|node| node.id).collect();
    let others: Vec<u64> = others.into_iter().filter(|other| *other != node).collect();
    if others.is_empty() {
        return Err("a cluster of one node has no other copy: there is nothing to decide".into());
    }
    let copy = Recoverable::open(RecoverOptions {
        cluster: config.cluster.clone(),
        node,
        others: others.clone(),
        data_dir: own.data_dir.clone(),
    })?;
    let dir = own.data_dir.display();
    println!("{}", described(copy.inventory(), node, &dir.to_string()));
    let listed: Vec<_> = others.iter().map(u64::to_string).collect();
    let listed = listed.join(", ");
    println!(
        "\nIf you go on, this copy is the only one that counts. What the nodes {listed} hold and this one \
         does not is lost, and they are refused until each has given up its data with `accord rejoin`. Go on \
         only if they cannot be brought back: a majority that still has its data needs no recovery."
    );
    if !options.yes && !confirmed()? {
        return Err("nothing was changed".into());
    }
    copy.begin()?;
    let config = options.target.file.config.display();
    println!(
        "\nDone. Next: `accord serve --config {config} --node {node}` here, and on each other node `accord rejoin \
         --config {config} --node N`, then `accord serve`. The cluster takes writes when a majority is there."
    );
    Ok(())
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
            "\n{missing} channels were never kept on this node and will be empty: {}{more}.",
            names.join(", ")
        );
    }
    text
}

/// Whether the operator at a terminal says yes.
#[expect(clippy::print_stdout, reason = "a question on the terminal")]
fn confirmed() -> io::Result<bool> {
    if !io::stdin().is_terminal() {
        println!("\nNobody can be asked here: give --yes to go on.");
        return Ok(false);
    }
    println!("\nType \"{YES}\" to go on:");
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    Ok(answer.trim() == YES)
}
