//! Collects this node's problems. `/api/cluster` and `/metrics` report the same list.

use accord_raft::HealthProblem;
use accord_raft::ProblemCode;
use accord_raft::Status;

use super::app::App;

pub fn problems(app: &App, status: &Status) -> Vec<HealthProblem> {
    let provider = app.access.keyring.problem().into_iter();
    let names = app.access.trusted().reserved_names.problems().into_iter();
    let reloads = accord_raft::lock(&app.reloads).problems();
    let own = provider
        .map(|message| (ProblemCode::ProviderUnreachable, message))
        .chain(names.map(|message| (ProblemCode::ReservedName, message)))
        .chain(reloads)
        .chain(app.tls.problems())
        .map(|(code, message)| code.of_node(status.node, message));
    status.problems.iter().cloned().chain(own).collect()
}
