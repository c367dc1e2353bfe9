//! `accord cluster resume`: ends the pause after a restore.

use reqwest::Method;
use serde_json::json;

use crate::error::Error;
use crate::http::Request;
use crate::nodes::Nodes;
use crate::output::Output;

pub async fn run(nodes: &Nodes, output: Output) -> Result<(), Error> {
    nodes
        .fetch::<()>(&Request::write(Method::POST, "api/cluster/resume"))
        .await?;
    output.print(&json!({ "paused": false }), || {
        "Jobs, schedules and retention are running.".to_owned()
    })
}
