//! Checks that each folder of the largest crates uses only the layers below it.

use crate::TextFile;
use crate::circles::imports;

/// The sentence of `docs/internals/architecture.md`.
pub const STATEMENT: &str =
    "A folder of `src/`, `common`, `raft/cluster` or `raft/groups` uses only the layers below it.";

/// Layers from top to bottom. Folders of one layer may not use each other.
type Layers = &'static [&'static [&'static str]];

pub const CRATES: [(&str, Layers); 4] = [
    ("src/", NODE),
    ("common/src/", COMMON),
    ("raft/cluster/src/", CLUSTER),
    ("raft/groups/src/", GROUPS),
];

const CLUSTER: Layers = &[
    &["fuzzing", "sim"],
    &["node"],
    &["offline"],
    &["controllers"],
];

const GROUPS: Layers = &[
    &["groups"],
    &["witness"],
    &["context"],
    &["health", "roster", "rpc"],
    &["api", "budget", "fair", "planted", "planted_membership"],
];

const COMMON: Layers = &[&["command", "net", "part"], &["backup", "config", "data"]];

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
