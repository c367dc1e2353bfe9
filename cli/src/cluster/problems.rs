//! Merges the problems that the nodes report, so that each appears once.

use super::view::Problem;
use super::view::View;

/// Takes the view of each node that has answered, and whether that node is ready.
pub fn merge(answers: &[(&View, bool)]) -> Vec<Problem> {
    let mut merged: Vec<Problem> = Vec::new();
    for (view, is_ready) in answers {
        let mut problems = of_view(view);
        // A node that answers is not down. If either end of the lost link is not ready, it reports the cause itself.
        problems.retain(|problem| {
            let subject = answers.iter().find(|it| Some(it.0.node) == problem.node);
            problem.code.as_deref() != Some("node-down")
                || subject.is_none_or(|it| it.1 && *is_ready)
        });
        // One node can have two problems of a kind, so only the reports of other nodes count as repetitions.
        problems.retain(|new| !merged.iter().any(|known| is_same(known, new)));
        merged.extend(problems);
    }
    merged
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

    #[test]
    fn each_problem_appears_once_and_names_its_node() {
        let view = |node: u64, details: Value| -> View {
            let view = json!({
                "cluster": "c", "node": node, "nodes": [], "groups": { "open": 0, "leading": 0 }, "directory": {},
                "problems": ["no leader"], "problem_details": details,
            });
            serde_json::from_value(view).unwrap()
        };
        let of = |code, node: Option<u64>, message| json!({ "code": code, "node": node, "message": message });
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
                    of("node-down", Some(3), "node 3 is down"),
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
