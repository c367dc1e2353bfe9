//! Collects this node's problems.

use accord_raft::HealthProblem;
use accord_raft::ProblemCode;
use accord_raft::Status;

use super::app::App;

/// Returns one problem for each cause.
pub fn problems(app: &App, status: &Status) -> Vec<HealthProblem> {
    let mut problems = collect(app, status);
    ProblemCode::keep_causes(&mut problems, |it| Some((it.code, it.node)));
    problems
}

/// Includes the consequences, so that an alert on one code does not end when another problem explains it.
pub fn problems_and_effects(app: &App, status: &Status) -> Vec<HealthProblem> {
    let mut problems = collect(app, status);
    ProblemCode::remove_repeats(&mut problems, |it| Some((it.code, it.node)));
    problems
}

fn collect(app: &App, status: &Status) -> Vec<HealthProblem> {
    let provider = app.access.keyring.problem().into_iter();
    let names = app.access.trusted().reserved_names.problems().into_iter();
    let mut reloads = accord_raft::lock(&app.reloads).problems();
    // The obstacle is checked only while a repair is due, and a compaction may have removed the damage since.
    let scrub = app.node.scrub_status(status.node);
    let is_damaged = scrub.is_some_and(|it| it.files_damaged + it.replicas_damaged > 0);
    reloads.retain(|it| is_damaged || it.0 != ProblemCode::RepairBlocked);
    let own = provider
        .map(|message| (ProblemCode::ProviderUnreachable, message))
        .chain(names.map(|message| (ProblemCode::ReservedName, message)))
        .chain(reloads)
        .chain(app.tls.problems())
        .map(|(code, message)| code.of_node(status.node, message));
    status.problems.iter().cloned().chain(own).collect()
}
