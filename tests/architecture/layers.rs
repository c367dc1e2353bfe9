//! Checks that each folder of `src/` and of `raft/cluster/src/` uses only the layers below it.

use crate::TextFile;
use crate::circles::imports;

/// The sentence of `docs/internals/architecture.md`.
pub const STATEMENT: &str =
    "A folder of `src/` or of `raft/cluster/src/` uses only the layers below it.";

/// Layers from top to bottom. Folders of one layer may not use each other.
type Layers = &'static [&'static [&'static str]];

pub const CRATES: [(&str, Layers); 2] = [("src/", NODE), ("raft/cluster/src/", CLUSTER)];

const CLUSTER: Layers = &[
    &["fuzzing", "sim"],
    &["node"],
    &["offline"],
    &["controllers"],
    &["groups"],
    &["witness"],
    &["context"],
    &["health", "roster", "rpc"],
    &["api", "budget", "fair", "planted", "planted_membership"],
];

const NODE: Layers = &[
    &["main", "fuzzing"],
    &["cli"],
    &["server"],
    &["api", "socket"],
    &["ops"],
    &["protocol"],
    &["access"],
    &["delivery"],
    &["presence"],
    &["agents"],
    &["net"],
    &["config"],
    &["telemetry"],
    &["parse", "json"],
];

/// Returns every dependency that does not point down, and every module outside the layers.
pub fn violations(tree: &[TextFile], source: &str, layers: Layers) -> Vec<String> {
    let depth = |folder: &String| {
        layers
            .iter()
            .position(|layer| layer.contains(&folder.as_str()))
    };
    let mut found = Vec::new();
    for (module, used) in imports(tree, source) {
        let name = module.join("::");
        let Some(own_depth) = depth(&module[0]) else {
            found.push(format!("{name} is in no layer"));
            continue;
        };
        let not_below = used
            .iter()
            .filter(|other| other[0] != module[0] && depth(&other[0]) <= Some(own_depth));
        found.extend(not_below.map(|other| format!("{name} uses {}", other.join("::"))));
    }
    found
}

#[test]
fn upward_and_sideways_dependencies_are_found() {
    let files = [
        (
            "api/mod.rs",
            "use crate::ops::App;\nuse crate::socket::Socket;",
        ),
        ("socket/mod.rs", "use crate::ops::App;"),
        ("ops/mod.rs", "fn f(_: crate::api::Json) {}"),
        ("stray.rs", ""),
    ];
    let tree = files.map(|(path, text)| TextFile {
        path: format!("src/{path}"),
        text: text.to_owned(),
    });
    assert_eq!(
        violations(&tree, "src/", NODE),
        ["api uses socket", "ops uses api", "stray is in no layer"]
    );
}
