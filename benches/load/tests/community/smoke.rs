//! The benchmark at a tiny size: every step runs, and the nodes accept what the users send. No time is checked.

use std::process::Command;

use accord_jepsen::binary_under_test;
use serde_json::Value;

/// Runs the benchmark, and returns its tables and figures. A busy machine may cause errors, and so exit code 1.
fn run(arguments: &str) -> Option<(String, Value)> {
    let (binary, json) = (
        binary_under_test()?,
        tempfile::NamedTempFile::new().unwrap(),
    );
    let output = Command::new(env!("CARGO_BIN_EXE_accord-load"))
        .args("community --users 40 --servers 3 --rate 5 --browsers 10 --storm-users 4".split(' '))
        .args(arguments.split(' ').map(|word| match word {
            "PROGRAM" => binary.as_os_str(),
            word => word.as_ref(),
        }))
        .arg("--json")
        .arg(json.path())
        .output()
        .unwrap();
    let log = String::from_utf8_lossy(&output.stderr);
    assert!(matches!(output.status.code(), Some(0 | 1)), "{log}");
    let figures = serde_json::from_reader(json).unwrap();
    assert_no_mistakes(&figures);
    Some((String::from_utf8(output.stdout).unwrap(), figures))
}

/// Accepts the errors of an overloaded machine, but none that blames the request.
fn assert_no_mistakes(figures: &Value) {
    let labels = figures["errors"]
        .as_object()
        .into_iter()
        .flat_map(|errors| errors.keys());
    for label in labels {
        let mistakes = [
            ": 40",
            ": 41",
            ": 422",
            ": 501",
            "malformed",
            "out of order",
        ];
        assert!(!mistakes.iter().any(|it| label.contains(it)), "{label}");
    }
    let items = figures.as_array().into_iter().flatten();
    let fields = figures
        .as_object()
        .into_iter()
        .flat_map(|object| object.values());
    items.chain(fields).for_each(assert_no_mistakes);
}

fn count(seen: &Value, operation: &str) -> u64 {
    seen["operations"][operation]["count"].as_u64().unwrap_or(0)
}

#[test]
fn costs_are_compared_with_a_base_and_a_larger_cluster() {
    let arguments =
        "--binary PROGRAM --base PROGRAM --nodes 3,4 --steps community --seconds 8 --settle 0";
    let Some((tables, figures)) = run(arguments) else {
        return;
    };
    assert!(
        tables.contains("3 nodes / base") && tables.contains("4 nodes / 3 nodes"),
        "{tables}"
    );
    let periods = [
        &figures["base_community"],
        &figures["community"][0],
        &figures["community"][1],
    ];
    for (period, nodes) in periods.into_iter().zip([3, 3, 4]) {
        assert_eq!(period["nodes"].as_array().unwrap().len(), nodes);
        assert!(
            period["nodes"][0]["fsyncs"].as_f64().unwrap() > 0.0,
            "{period}"
        );
        assert!(count(&period["seen"], "post") > 0, "{period}");
    }
}

#[test]
fn every_neighbor_runs_beside_the_community() {
    let arguments = "--binary PROGRAM --steps community --neighbor all --seconds 1 --settle 0";
    let Some((tables, figures)) = run(arguments) else {
        return;
    };
    let neighbors = figures["neighbors"].as_array().unwrap();
    assert_eq!(neighbors.len(), 9);
    for neighbor in neighbors {
        let heading = format!("## Neighbor: {}", neighbor["kind"].as_str().unwrap());
        assert!(tables.contains(&heading), "{tables}");
    }
    assert!(
        neighbors
            .iter()
            .any(|it| count(&it["beside"], "delivery") > 0)
    );
    assert!(neighbors.iter().any(|it| it["neighbor"]["requests"] != 0));
}

#[test]
fn a_subscription_follows_the_community_and_its_visitors() {
    let arguments =
        "--binary PROGRAM --steps community --subscription --visitors 1 --seconds 3 --settle 0";
    let Some((tables, figures)) = run(arguments) else {
        return;
    };
    assert!(tables.contains("subscribed / before"), "{tables}");
    let run = &figures["subscription"];
    assert!(run["events"].as_u64().unwrap() > 0, "{run}");
    assert!(count(&figures["visitors"][0], "accept") > 0, "{tables}");
}

#[test]
fn idle_browsers_connect_and_a_storm_rejoins_every_channel() {
    let Some((tables, figures)) = run("--binary PROGRAM --steps idle,storm --seconds 1 --settle 0")
    else {
        return;
    };
    assert!(tables.contains("10 browsers made"), "{tables}");
    let storm = &figures["storm"]["period"]["seen"];
    assert!(
        count(storm, "start") >= 4 && count(storm, "join") >= 4 * 30,
        "{storm}"
    );
}
