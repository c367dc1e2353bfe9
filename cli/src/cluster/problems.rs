//! Merges the problems that the nodes report, so that each appears once.

use accord_raft::ProblemCode;

use super::view::Problem;
use super::view::View;

/// Takes the view of each node that has answered, and whether that node is ready.
pub fn merge(answers: &[(&View, bool)]) -> Vec<Problem> {
    let mut answers = answers.to_vec();
    // The first report of a problem stays, and a node that is cut off blames all others.
    let reached = |view: &View| view.nodes.iter().filter(|it| it.up).count();
    answers.sort_by_key(|(view, is_ready)| std::cmp::Reverse((*is_ready, reached(view))));
    let is_running = |node: &u64| {
        let mut views = answers.iter().map(|it| it.0);
        views.any(|view| view.node == *node || view.member(*node).is_some_and(|it| it.up))
    };
    let mut merged: Vec<Problem> = Vec::new();
    for (view, _) in &answers {
        let unreached = Some((ProblemCode::NodeUnreached, Some(view.node)));
        let is_unreached = merged.iter().any(|it| identify(it) == unreached);
        let mut problems = of_view(view);
        problems.retain_mut(|problem| match identify(problem) {
            Some((ProblemCode::NodeDown, Some(node))) if is_running(&node) => {
                let state = format!("runs, but node {} has not reached it", view.node);
                let message = problem.message.replacen("has been down", &state, 1);
                *problem = ProblemCode::NodeUnreached.of_node(node, message).into();
                // Both ends report a lost link.
                !is_unreached
            }
            _ => true,
        });
        // One node can have two problems of a kind, so only the reports of other nodes count as repetitions.
        problems.retain(|new| !merged.iter().any(|known| is_same(known, new)));
        merged.extend(problems);
    }
    ProblemCode::keep_causes(&mut merged, identify);
    merged
}

fn identify(problem: &Problem) -> Option<(ProblemCode, Option<u64>)> {
    Some((ProblemCode::named(problem.code.as_ref()?)?, problem.node))
}

fn is_same(one: &Problem, other: &Problem) -> bool {
    one.message == other.message
        || one.node.is_some() && (one.node, &one.code) == (other.node, &other.code)
}

/// Returns a node's problems, in words that do not depend on the reporting node.
fn of_view(view: &View) -> Vec<Problem> {
    let plain = view.problems.iter().map(|message| Problem {
        message: message.clone(),
        ..Problem::default()
    });
    let mut problems = view
        .problem_details
        .clone()
        .unwrap_or_else(|| plain.collect());
    let name = format!("node {}", view.node);
    for problem in &mut problems {
        problem.message = problem.message.replace("this node", &name);
        let may_be_own = problem.code.is_none() || problem.node == Some(view.node);
        if may_be_own && !problem.message.contains(&name) {
            problem.message = format!("{name}: {}", problem.message);
        }
    }
    problems
}

#[cfg(test)]
mod tests {
    use serde_json::Value;
    use serde_json::json;

    use super::*;

    fn view(node: u64, details: Value) -> View {
        let view = json!({
            "cluster": "c", "node": node, "nodes": [], "groups": { "open": 0, "leading": 0 }, "directory": {},
            "problems": ["no leader"], "problem_details": details,
        });
        serde_json::from_value(view).unwrap()
    }

    fn of(code: &str, node: Option<u64>, message: &str) -> Value {
        json!({ "code": code, "node": node, "message": message })
    }

    #[test]
    fn a_node_that_is_cut_off_is_one_problem_and_is_not_down() {
        let down = |node| of("node-down", Some(node), &format!("node {node} is down"));
        for (own, expected) in [
            ("no-majority", ProblemCode::NodeUnreached),
            ("node-emptied", ProblemCode::NodeEmptied),
        ] {
            let views = [
                view(1, json!([of(own, Some(1), "alone"), down(2), down(3)])),
                view(2, json!([down(1)])),
                view(3, json!([down(1)])),
            ];
            let merged = merge(&views.each_ref().map(|it| (it, it.node != 1)));
            let merged = Vec::from_iter(merged.iter().map(identify));
            assert_eq!(merged, [Some((expected, Some(1)))]);
        }
    }

    #[test]
    fn each_problem_appears_once_and_names_its_node() {
        let paused = of("restore-paused", None, "paused");
        let views = [
            view(
                1,
                json!([of("node-down", Some(4), "node 4 is down"), paused]),
            ),
            view(
                2,
                json!([
                    of("node-down", Some(4), "node 4 went down later"),
                    of("certificate", Some(2), "this node's port"),
                    of("certificate", Some(2), "another port"),
                    paused
                ]),
            ),
            view(3, Value::Null),
        ];
        assert_eq!(
            Vec::from_iter(
                merge(&views.each_ref().map(|it| (it, it.node != 3)))
                    .into_iter()
                    .map(|it| it.message)
            ),
            [
                "node 4 is down",
                "paused",
                "node 2's port",
                "node 2: another port",
                "node 3: no leader"
            ]
        );
    }
}
