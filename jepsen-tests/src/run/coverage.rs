//! Finds what an episode was asked to exercise and did not. The checkers accept an empty history.

use std::time::Duration;

use super::settings::Settings;
use crate::checker::Report;
use crate::workload::Workload;
use crate::workload::context::Context;

/// An episode of this length must also reach the cases that a short one may miss by chance.
const LONG: Duration = Duration::from_secs(300);

/// Describes each workload whose setup never succeeded.
pub fn absent_workloads(settings: &Settings, context: &Context, has_members: bool) -> Vec<String> {
    let describe = |workload: &Workload| {
        let step = match workload {
            Workload::State(kind) if context.state.channel(*kind).is_none() => "use channel state",
            Workload::Members if !has_members => "create private channels",
            Workload::Quota if context.quota.channels().is_empty() => "set a quota",
            Workload::Workers if context.workers.channels().is_empty() => "add an agent",
            Workload::Subscriptions if context.subscriptions.subscriptions().is_empty() => {
                "subscribe"
            }
            _ => return None,
        };
        Some(format!(
            "the {workload} workload did not run: it could not {step}"
        ))
    };
    settings.workloads.iter().filter_map(describe).collect()
}

/// Describes the cases that a long episode has missed. `calls` counts the commands that reached the agent's server,
/// if there is one.
pub fn gaps(settings: &Settings, report: &Report, calls: Option<usize>) -> Vec<String> {
    let mut gaps = Vec::new();
    if settings.time < LONG {
        return gaps;
    }
    let has = |operation: &str| report.figures.operations.contains_key(operation);
    if has("members_remove") && !has("members_refuse_former") {
        gaps.push("P28 was not checked: no removed user tried again after the bound".to_owned());
    }
    if calls == Some(0) && settings.commands > 0 {
        gaps.push("P15 was not checked: no command reached the agent's server".to_owned());
    }
    gaps
}

#[cfg(test)]
mod tests {
    use tokio::sync::watch;

    use super::*;
    use crate::client::access::Access;
    use crate::history::{Recorder, RunClock};
    use crate::workload::Phase;

    #[test]
    fn a_workload_without_its_setup_is_absent() {
        let mut settings = Settings::with_companion(1, String::new());
        settings.workloads = [Workload::Members, Workload::Quota].into();
        let (recorder, (_, phase)) = (
            Recorder::new(RunClock::start()),
            watch::channel(Phase::Running),
        );
        let context = Context::new(recorder, Vec::new(), Access::default(), Vec::new(), phase);
        assert_eq!(absent_workloads(&settings, &context, false).len(), 2);
        assert_eq!(
            absent_workloads(&settings, &context, true),
            ["the quota workload did not run: it could not set a quota"]
        );
    }

    #[test]
    fn a_long_episode_needs_a_refused_former_member_and_a_command() {
        let mut settings = Settings::with_companion(1, String::new());
        let mut report = Report::default();
        let operations = &mut report.figures.operations;
        operations.entry("members_remove".into()).or_default().ok = 1;
        settings.time = LONG / 2;
        assert!(gaps(&settings, &report, Some(0)).is_empty());
        settings.time = LONG;
        assert_eq!(gaps(&settings, &report, Some(0)).len(), 2);
        let operations = &mut report.figures.operations;
        let refusals = operations.entry("members_refuse_former".into());
        refusals.or_default().ok = 1;
        assert!(gaps(&settings, &report, Some(1)).is_empty());
    }
}
