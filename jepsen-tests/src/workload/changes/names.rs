//! Reads of the names of servers and channels.

use serde::Deserialize;

use super::Target;
use super::link::violation;
use super::requests::{Failure, Request, Requests};
use crate::history::changes::{Event, NameRead};
use crate::workload::context::{Context, NodeAddress};

#[derive(Deserialize)]
struct Named {
    id: String,
    name: String,
}

/// Reads the server or channel at `path`, and records its name. Reports a rejection, which breaks the contract.
pub async fn read(
    context: &Context,
    requests: &Requests,
    target: &Target,
    node: NodeAddress,
    path: &str,
) -> Result<(), Failure> {
    let invoked = context.clock.now();
    let response = requests.send(node, &Request::get(path.to_owned())).await;
    let named = response.and_then(|it| it.json().map_err(|error| violation(error.to_string())));
    let Named { id, name } = named.inspect_err(|failure| {
        if failure.status().is_some() {
            context.odd(format!("node {}: {path}: {failure:?}", node.id));
        }
    })?;
    let read = NameRead {
        node: node.id,
        id,
        name,
        invoked,
        returned: context.clock.now(),
    };
    context.recorder.change(target.entry(Event::NameRead(read)));
    Ok(())
}
