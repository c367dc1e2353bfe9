//! The response to `GET /api/cluster`. Fields that older nodes lack are optional.

use accord_raft::HealthProblem;
use serde::Deserialize;
use serde::Serialize;

use crate::http::Request;

#[derive(Deserialize)]
pub struct View {
    pub cluster: String,
    pub node: u64,
    pub nodes: Vec<Member>,
    pub groups: Groups,
    pub directory: Directory,
    pub problems: Vec<String>,
    pub problem_details: Option<Vec<Problem>>,
    pub version: Option<String>,
    pub feature_level: Option<u32>,
    pub replication: Option<u64>,
    pub moves_pending: Option<u64>,
    pub usage: Option<Usage>,
    #[serde(flatten)]
    pub scrubs: Option<Scrubs>,
}

/// An older node reports only the message.
#[derive(Clone, Default, Deserialize, Serialize)]
pub struct Problem {
    pub code: Option<String>,
    pub node: Option<u64>,
    pub message: String,
    pub action: Option<String>,
}

#[derive(Clone, Deserialize, Serialize)]
pub struct Member {
    pub id: u64,
    pub api: Option<String>,
    pub zone: Option<String>,
    pub up: bool,
    pub version: Option<String>,
    /// `joining`, `active`, `draining` or `leaving`.
    pub state: Option<String>,
    pub replicas: Option<u64>,
    /// `blocked`, `moving` or `done`.
    pub replacement: Option<String>,
    pub scrub: Option<NodeScrub>,
}

#[derive(Clone, Copy, Deserialize, Serialize)]
pub struct Scrubs {
    pub scrubs_pending: u64,
    pub last_scrub: Option<u64>,
    pub replicas_damaged: u64,
    pub replicas_diverged: u64,
    pub channels_without_copy: u64,
}

#[derive(Clone, Copy, Deserialize, Serialize)]
pub struct NodeScrub {
    pub last: Option<u64>,
    pub files_damaged: u64,
    pub replicas_damaged: u64,
    pub files_repaired: u64,
    pub replicas_repaired: u64,
}

#[derive(Clone, Copy, Deserialize, Serialize)]
pub struct Groups {
    pub open: u64,
    pub leading: u64,
}

#[derive(Deserialize)]
pub struct Directory {
    pub leader: Option<u64>,
    #[serde(default)]
    pub applied: u64,
}

#[derive(Clone, Copy, Deserialize)]
pub struct Usage {
    pub sockets: u64,
}

impl View {
    pub fn request() -> Request {
        Request::get("api/cluster")
    }

    pub fn member(&self, id: u64) -> Option<&Member> {
        self.nodes.iter().find(|member| member.id == id)
    }
}

impl From<HealthProblem> for Problem {
    fn from(problem: HealthProblem) -> Problem {
        Problem {
            code: Some(problem.code.name().to_owned()),
            node: problem.node,
            action: Some(problem.action()),
            message: problem.message,
        }
    }
}

impl Member {
    pub fn is(&self, state: &str) -> bool {
        self.state.as_deref() == Some(state)
    }
}
