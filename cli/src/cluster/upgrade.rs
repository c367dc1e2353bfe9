//! `accord cluster upgrade`: finalizes an upgrade.

use reqwest::Method;
use serde::Deserialize;
use serde::Serialize;

use super::change::Mode;
use super::goal::Goal;
use super::view::View;
use super::wait;
use crate::error::Error;
use crate::http::Request;
use crate::nodes::Nodes;
use crate::output::Output;

#[derive(Deserialize, Serialize)]
struct Level {
    #[serde(skip_deserializing)]
    dry_run: bool,
    feature_level: u32,
}

pub async fn run(nodes: &Nodes, output: Output, mode: Mode) -> Result<(), Error> {
    if mode.dry_run {
        return preview(nodes, output).await;
    }
    let watch = wait::Watch::begin_if(mode.wait, nodes).await?;
    let request = Request::write(Method::POST, "api/cluster/upgrade");
    let level: Level = nodes.fetch(&request).await?.into_body();
    let reached = level.feature_level;
    let printed = output.print(&level, || {
        format!("The upgrade is finalized. The feature level is {reached}.")
    });
    wait::finish(watch, Goal::Level(reached)).await.and(printed)
}

/// Only reads, because a node of an older version would ignore `?dry_run=true` and finalize the upgrade.
async fn preview(nodes: &Nodes, output: Output) -> Result<(), Error> {
    let level = Level {
        dry_run: true,
        ..nodes.fetch(&View::request()).await?.into_body()
    };
    output.print(&level, || {
        format!(
            "The feature level is {}. Would raise it to the highest that all nodes support. Nothing was changed.",
            level.feature_level
        )
    })
}
