//! The result of the latest reload of the configuration, for `/api/cluster` and `/metrics`.

use accord_raft::ProblemCode;

/// The default is the state of a node that has not reloaded.
#[derive(Clone, Debug, Default)]
pub struct Reloads {
    /// The number of reloads, including failed ones.
    pub count: u64,
    /// The reason why the latest reload changed nothing.
    pub failure: Option<String>,
    /// The keys that the last valid file has changed, and that apply only after a restart.
    pub restart_keys: Vec<String>,
    /// The reason why the node would not start again, if a repair is waiting for that.
    pub restart_obstacle: Option<String>,
}

impl Reloads {
    pub fn problems(&self) -> Vec<(ProblemCode, String)> {
        let failure = self.failure.iter().map(|why| {
            let message =
                "this node could not reload its configuration, and keeps the previous one";
            (ProblemCode::ReloadFailed, format!("{message}: {why}"))
        });
        let restart = (!self.restart_keys.is_empty()).then(|| {
            let keys = self.restart_keys.join(", ");
            let message =
                format!("this node needs a restart to apply its changed settings: {keys}");
            (ProblemCode::RestartNeeded, message)
        });
        let obstacle = self.restart_obstacle.iter().map(|why| {
            let message = format!("this node cannot restart to repair damaged files: {why}");
            (ProblemCode::RepairBlocked, message)
        });
        failure.chain(restart).chain(obstacle).collect()
    }
}
