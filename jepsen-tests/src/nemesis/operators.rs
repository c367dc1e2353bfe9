//! What operators do: they put an old copy of a node's data back, and name other nodes in the configuration.

use std::fs;
use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use crate::cluster::Oddity;
use crate::cluster::ports::free_address;
use crate::wait::{moment, wait_until};
use crate::world::LOOK_MAX;

use super::disks::rejoined;
use super::strike::{Strike, StrikeError, Struck, judged};

/// How long a fault waits for the turn of another one, or for whole links.
const TURN_WITHIN: Duration = Duration::from_secs(30);
/// A node must have refused by then.
const REFUSAL_WITHIN: Duration = Duration::from_secs(30);
/// In which nodes report to each other how far their disks are.
const REPORTED_WITHIN: Duration = Duration::from_secs(1);
/// The id of a node that nobody has added.
const STRANGER: u64 = 99;

/// A node's data is copied while it is down, and put back after it has gone on. It must refuse to go on with
/// that; then it rejoins.
pub async fn restore_copy(strike: &mut Strike<'_>) -> Result<Struck, StrikeError> {
    let _membership = strike.world.membership_turn().await;
    let _turn = strike.world.disk_turn(TURN_WITHIN).await?;
    let (world, cluster) = (strike.world, strike.world.cluster());
    let node = strike.member();
    let data_dir = cluster.data_dir(node);
    let copy = cluster.directory().join(format!("copy-{node}"));
    strike.begin();
    strike.take_down(node)?;
    copy_all(data_dir, &copy)?;
    strike.up(node)?;
    strike.last(strike.step.lasts / 2).await;
    // A node that was up then has to be up when the copy comes back: that is what the product promises.
    wait_until("whole links and ready nodes", TURN_WITHIN, || async {
        if !world.rules().are_none() {
            return Err("links are broken".to_owned());
        }
        for node in world.operator().members() {
            if !world.caught_up(node, LOOK_MAX).await {
                return Err(format!("node {node} is not ready"));
            }
        }
        Ok(())
    })
    .await?;
    moment(REPORTED_WITHIN).await;
    strike.take_down(node)?;
    world.mark_damaged(node);
    clear(data_dir)?;
    copy_all(&copy, data_dir)?;
    fs::remove_dir_all(&copy)?;
    let said_before = cluster.log(node).len();
    let started = Instant::now();
    cluster.start_node(node)?;
    let ended = cluster.wait_ended(node, started, REFUSAL_WITHIN).await;
    let log = cluster.log(node);
    let names_it = log
        .get(said_before..)
        .unwrap_or_default()
        .contains("older copy");
    cluster.kill(node)?;
    world.rejoin(node)?;
    strike.up(node)?;
    let outcome = rejoined(strike, node).await?;
    let refusal = match &ended {
        Ok(ended) => format!(
            "it ended {:?} after its start, {}",
            ended.took, ended.status
        ),
        Err(_) => "it RAN ON with the old copy".to_owned(),
    };
    Ok(Struck {
        detail: format!("node {node} was put back to an older copy of its data"),
        nodes: vec![node],
        bite: judged(ended.is_ok() && names_it, format!("{refusal}; {outcome}")),
    })
}

/// A node is started with a configuration that names one node more. The directory owns the membership, so the node
/// must run on and ignore the other one.
pub async fn regrow(strike: &mut Strike<'_>) -> Result<Struck, StrikeError> {
    let _membership = strike.world.membership_turn().await;
    let cluster = strike.world.cluster();
    let node = strike.member();
    let (api, peer) = (free_address()?, free_address()?);
    let odd = Oddity {
        extra: format!(
            "\n[[node]]\nid = {STRANGER}\napi = \"{api}\"\npeer = \"{peer}\"\ndata_dir = \"stranger\"\n"
        ),
        ..Oddity::default()
    };
    strike.begin();
    strike.take_down(node)?;
    cluster.start_odd(node, &odd)?;
    strike.last(strike.step.lasts).await;
    let api = cluster.api(node);
    let view = wait_until("the node's status", REFUSAL_WITHIN, || async {
        api.cluster().await.map_err(|error| error.to_string())
    });
    let view = Box::pin(view).await;
    cluster.kill(node)?;
    cluster.update_config(node)?;
    strike.up(node)?;
    let listed: Vec<u64> = view?.nodes.iter().map(|node| node.id).collect();
    Ok(Struck {
        detail: format!("node {node} was started with one node more in its configuration"),
        nodes: vec![node],
        bite: judged(
            !listed.contains(&STRANGER),
            format!("it ran on, with the nodes {listed:?}"),
        ),
    })
}

/// The directory itself may be where a disk is mounted.
fn clear(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            fs::remove_dir_all(entry.path())?;
        } else {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

fn copy_all(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let to = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy_all(&entry.path(), &to)?;
        } else {
            fs::copy(entry.path(), to)?;
        }
    }
    Ok(())
}
