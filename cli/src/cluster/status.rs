//! `accord status` and `accord cluster status`: combine the nodes' views of the cluster into one table.

use accord_raft::ProblemCode;
use futures_util::future::join_all;
use serde::Serialize;
use serde::de::IgnoredAny;

use super::counted;
use super::or_dash;
use super::view::Groups;
use super::view::Member;
use super::view::Problem;
use super::view::Scrubs;
use super::view::View;
use crate::error::Error;
use crate::http::Node;
use crate::http::Request;
use crate::nodes::Nodes;
use crate::nodes::none_reachable;
use crate::output::Output;
use crate::output::note;
use crate::output::printable;
use crate::output::table;

struct Answer {
    view: View,
    not_ready: Option<Error>,
}

#[derive(Serialize)]
struct Report<'a> {
    cluster: &'a str,
    health: &'static str,
    directory_leader: Option<u64>,
    replication: Option<u64>,
    moves_pending: Option<u64>,
    #[serde(flatten)]
    scrubs: Option<Scrubs>,
    nodes: Vec<Row>,
    /// The problems as each node reports them.
    problems: Vec<String>,
    problem_details: Vec<Problem>,
}

/// A row of the table. `ready` and `groups` are known only for nodes that responded.
#[derive(Serialize)]
struct Row {
    #[serde(flatten)]
    member: Member,
    ready: Option<bool>,
    groups: Option<Groups>,
}

pub async fn run(nodes: &Nodes, output: Output) -> Result<(), Error> {
    show(nodes, output, |report| report.node_table()).await
}

pub async fn with_membership(nodes: &Nodes, output: Output) -> Result<(), Error> {
    show(nodes, output, |report| report.membership_table()).await
}

async fn show(nodes: &Nodes, output: Output, body: fn(&Report<'_>) -> String) -> Result<(), Error> {
    let (answers, refusal) = fetch_answers(nodes).await?;
    // Prefer a ready node: a partitioned one reports all others as down.
    let ready = answers.iter().find(|answer| answer.not_ready.is_none());
    let best = &ready.unwrap_or(&answers[0]).view;
    let problems: Vec<_> = answers.iter().flat_map(Answer::problems).collect();
    let (health, verdict) = if ready.is_none() {
        (
            "unavailable",
            Err(Error::Unavailable("no node is ready".to_owned())),
        )
    } else if problems.is_empty() && best.nodes.iter().all(|member| member.up) {
        // No problem explains why only some nodes accept the token.
        refusal.map_or(Ok(()), Err)?;
        ("healthy", Ok(()))
    } else {
        ("degraded", Err(Error::Degraded))
    };
    let rows = best.nodes.iter().map(|member| {
        let own = answers.iter().find(|it| it.view.node == member.id);
        Row {
            member: Member {
                // An older node reports only its own version.
                version: own.map_or(&member.version, |it| &it.view.version).clone(),
                ..member.clone()
            },
            ready: own.map(|answer| answer.not_ready.is_none()),
            groups: own.map(|answer| answer.view.groups),
        }
    });
    let views = answers.iter().map(|it| (&it.view, it.not_ready.is_none()));
    let report = Report {
        cluster: &best.cluster,
        health,
        directory_leader: best.directory.leader,
        replication: best.replication,
        moves_pending: best.moves_pending,
        scrubs: best.scrubs,
        nodes: rows.collect(),
        problems,
        problem_details: super::problems::merge(&Vec::from_iter(views)),
    };
    let printed = output.print(&report, || report.to_text(&body(&report)));
    verdict.and(printed)
}

/// Returns at least one answer, and the error of a node that has refused the token. Does not retry, because the
/// command reports the current state.
async fn fetch_answers(nodes: &Nodes) -> Result<(Vec<Answer>, Option<Error>), Error> {
    let responses = join_all(nodes.all().iter().map(fetch_answer)).await;
    let has_answer = responses.iter().any(Result::is_ok);
    let (mut answers, mut refusal, mut failure) = (Vec::new(), None, none_reachable());
    for (node, response) in nodes.all().iter().zip(responses) {
        match response {
            Ok(answer) => answers.push(answer),
            Err(error) if is_refusal(&error) && !has_answer => return Err(error),
            Err(error) => {
                note(&format!("{}: {error}", node.url));
                if is_refusal(&error) {
                    refusal = Some(error);
                } else if !matches!(error, Error::Unreachable(_)) {
                    failure = Error::Unavailable("no node reported its status".to_owned());
                }
            }
        }
    }
    has_answer.then_some((answers, refusal)).ok_or(failure)
}

fn is_refusal(error: &Error) -> bool {
    matches!(error.status(), Some(401 | 403))
}

async fn fetch_answer(node: &Node) -> Result<Answer, Error> {
    let mut view: View = node.fetch(&View::request()).await?.into_body();
    let readiness = node.fetch::<IgnoredAny>(&Request::get("readyz")).await;
    // The view has the reason, unless it arose between the two requests.
    if let Err(error) = &readiness
        && view.problems.is_empty()
    {
        let message = format!("this node is not ready: {error}");
        let problem = ProblemCode::NotReady.of_node(view.node, message);
        view.problem_details = Some(vec![problem.into()]);
    }
    Ok(Answer {
        view,
        not_ready: readiness.err(),
    })
}

impl Answer {
    fn problems(&self) -> impl Iterator<Item = String> {
        let (node, problems) = (self.view.node, self.view.problems.iter());
        let not_ready = self.not_ready.as_ref();
        problems
            .map(move |problem| format!("node {node}: {problem}"))
            .chain(not_ready.map(|error| format!("node {node} is not ready: {error}")))
    }
}

impl Report<'_> {
    fn node_table(&self) -> String {
        let header = [
            "NODE",
            "STATE",
            "ADDRESS",
            "GROUPS AWAKE",
            "LEADING",
            "ZONE",
            "VERSION",
        ];
        table(header, self.nodes.iter().map(Row::cells))
    }

    fn membership_table(&self) -> String {
        let header = [
            "NODE", "STATE", "HEALTH", "ADDRESS", "REPLICAS", "LEADING", "ZONE", "VERSION",
        ];
        let rows = self.nodes.iter().map(|row| {
            let [id, health, address, _, leading, zone, version] = row.cells();
            let (state, replicas) = (
                or_dash(row.member.state.as_ref()),
                or_dash(row.member.replicas),
            );
            [id, state, health, address, replicas, leading, zone, version]
        });
        let mut text = table(header, rows);
        if let Some((replicas, pending)) = self.replication.zip(self.moves_pending) {
            let (replicas, moves) = (counted(replicas, "replica"), counted(pending, "move"));
            text += &format!("\n\n{replicas} of each channel, {moves} pending.");
        }
        text
    }

    fn to_text(&self, nodes: &str) -> String {
        let mut text = format!(
            "Cluster \"{}\" is {}.\n\n{nodes}",
            printable(self.cluster),
            self.health
        );
        if let Some(scrubs) = self.scrubs {
            let members = self.nodes.iter().map(|row| &row.member);
            text += &format!("\n\n{}", super::scrub::summary(scrubs, members));
        }
        if !self.problem_details.is_empty() {
            text.push_str("\n\nProblems:");
        }
        for problem in &self.problem_details {
            text += &format!("\n- {}", printable(&problem.message));
            if let Some(action) = &problem.action {
                text += &format!("\n  Next: {}", printable(action));
            }
        }
        text
    }
}

impl Row {
    fn cells(&self) -> [String; 7] {
        let state = match (self.ready, self.member.up) {
            (Some(true), _) => "ready",
            (Some(false), _) => "not ready",
            (None, true) => "up",
            (None, false) => match self.member.replacement.as_deref() {
                Some("moving") => "down, being replaced",
                Some("done") => "down, replaced",
                _ => "down",
            },
        };
        [
            self.member.id.to_string(),
            state.to_owned(),
            or_dash(self.member.api.as_ref()),
            or_dash(self.groups.map(|groups| groups.open)),
            or_dash(self.groups.map(|groups| groups.leading)),
            or_dash(self.member.zone.as_ref()),
            or_dash(self.member.version.as_ref()),
        ]
    }
}
