//! `accord cluster resume`: ends the pause after a restore.

use reqwest::Method;
use serde_json::json;

use crate::cli::client::error::Error;
use crate::cli::client::http::Request;
use crate::cli::client::nodes::Nodes;
use crate::cli::client::output::Output;

pub async fn run(nodes: &Nodes, output: Output) -> Result<(), Error> {
    nodes
        .fetch::<()>(&Request::write(Method::POST, "api/cluster/resume"))
        .await?;
    output.print(&json!({ "paused": false }), || {
        "Jobs, schedules and retention are running.".to_owned()
    })
}
