//! Destroys two of a channel's three stores, and follows "Recovering from quorum loss" in the manual.
//!
//! A recovery begins new eras, which the history's checker forbids. So this runs once the history is complete.

use std::fs;

use super::{LOOK_EVERY, STEP_WITHIN, wait_ok};
use crate::client::api::{Api, Consistency};
use crate::client::wire::Message;
use crate::cluster::Cluster;
use crate::cluster::members::Standing;
use crate::rng::Rng;
use crate::run::Say;
use crate::run::settings::Settings;
use crate::run::upgrade::Failure;
use crate::wait::{moment, wait_until};
use crate::workload::context::Context;

/// Checks that the run's channels keep all their messages. Their copies must be equal beforehand.
pub async fn check_last_copy(
    cluster: &Cluster,
    context: &Context,
    settings: &Settings,
    say: Say<'_>,
) {
    // A run that has failed keeps its stores as evidence.
    if settings.time.is_zero() || settings.is_large() || !context.oddities().first.is_empty() {
        return;
    }
    match Box::pin(survive(cluster, context, Rng::new(settings.seed))).await {
        Ok(report) => say(&report),
        Err(error) => context.odd(format!("after the loss of two stores: {error}")),
    }
}

async fn survive(cluster: &Cluster, context: &Context, mut rng: Rng) -> Result<String, Failure> {
    let api = cluster.api(cluster.ids()[0]);
    let before = Box::pin(read(&api, context)).await?;
    let channel = &rng.pick(&context.channels).channel;
    let mut lost = rng.shuffled(&api.channel_view(channel).await?.replicas);
    lost.truncate(2);
    lost.extend(cluster.ids_in(&[Standing::Dead]));
    let nodes = api.cluster().await?.nodes;
    let source = nodes.iter().find(|it| it.voter && !lost.contains(&it.id));
    let source = source.ok_or("no voter would be left")?.id;

    cluster.kill_all()?;
    for &node in &lost {
        fs::remove_dir_all(cluster.data_dir(node))?;
        fs::create_dir(cluster.data_dir(node))?;
        cluster.set_standing(node, Standing::Member);
    }
    command(cluster, source, "recover", &["--yes"])?;
    let others = cluster.others(source);
    for &node in &others {
        command(cluster, node, "rejoin", &[])?;
    }
    for node in others.into_iter().chain([source]) {
        cluster.start_node(node)?;
        Box::pin(wait_ok(&cluster.api(node), "/livez", STEP_WITHIN)).await?;
    }
    for api in cluster.apis(&cluster.ids()) {
        Box::pin(wait_ok(&api, "/readyz", STEP_WITHIN)).await?;
    }

    let after = Box::pin(read(&api, context)).await?;
    for ((old, new), channel) in before.iter().zip(&after).zip(&context.channels) {
        if old != new {
            let (id, old, new) = (&channel.channel, old.len(), new.len());
            return Err(
                format!("channel {id} had {old} messages, and has {new} different ones").into(),
            );
        }
    }
    let count: usize = after.iter().map(Vec::len).sum();
    Ok(format!(
        "nodes {lost:?} lost their stores, and a recovery kept all {count} messages"
    ))
}

fn command(cluster: &Cluster, node: u64, name: &str, flags: &[&str]) -> Result<(), Failure> {
    let output = cluster.run_command(node, name, flags)?;
    match output.status.success() {
        true => Ok(()),
        false => Err(format!("`accord {name}` failed on node {node}: {output:?}").into()),
    }
}

async fn read(api: &Api, context: &Context) -> Result<Vec<Vec<Message>>, Failure> {
    let mut all = Vec::new();
    for channel in &context.channels {
        let messages = wait_until("a channel's messages", STEP_WITHIN, || async {
            moment(LOOK_EVERY).await;
            let messages = api.read_all(channel, Consistency::Linearizable).await;
            messages.map_err(|error| error.to_string())
        });
        all.push(Box::pin(messages).await?);
    }
    Ok(all)
}
