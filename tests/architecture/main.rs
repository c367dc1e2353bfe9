//! Checks the invariants of `docs/internals/architecture.md` that can be read off the text of the tree.
//!
//! The page states them as absences ("only X names Y"), because an absence is what erodes
//! unnoticed: one convenient `use` in the wrong crate compiles. Each [`RULES`] entry carries the
//! page's sentence word for word, and one test compares the two, so neither can change alone.
//!
//! Comments and string literals are blanked out before a file is looked at, so prose may mention
//! what code may not use. What a text check cannot see (a re-export under another name) is left
//! to review; the dependency tables of the manifests are read too, which leaves little room.

mod circles;
mod layers;
mod manifest;
mod planted;
mod rust_text;

use std::collections::HashSet;
use std::fs;
use std::path::Path;

use manifest::{dependencies, settings};
use rust_text::{blank_out_prose, blank_out_test_modules, identifiers, is_test_file};

/// One invariant.
struct Rule {
    /// The sentence of `docs/internals/architecture.md`.
    statement: &'static str,
    /// Identifiers that must not appear in code.
    words: &'static [&'static str],
    /// Packages that must not appear in a manifest's dependency tables.
    packages: &'static [&'static str],
    /// Paths (from the workspace root, `/` between parts) in which they must not.
    forbidden_in: fn(&str) -> bool,
    /// Whether code and dependencies of tests are held to it as well.
    tests_too: bool,
}

const RULES: &[Rule] = &[
    Rule {
        statement: "Only `raft/consensus/src/openraft` names openraft.",
        words: &["openraft"],
        packages: &["openraft"],
        forbidden_in: |path| {
            !path.starts_with("raft/consensus/src/openraft/") && path != "raft/consensus/Cargo.toml"
        },
        tests_too: true,
    },
    Rule {
        statement: "The core of the fast path names no store, link, lock, clock or task.",
        words: &[
            "Store",
            "Group",
            "Peer",
            "sync",
            "Instant",
            "SystemTime",
            "accord_runtime",
            "accord_storage",
            "accord_transport",
            "tokio",
            "async",
            "thread",
            "rand",
            "HashMap",
            "HashSet",
        ],
        packages: &[],
        forbidden_in: |path| path.starts_with("raft/consensus/src/core/"),
        tests_too: false,
    },
    Rule {
        statement: "`raft/consensus` names no application command.",
        // Code needs one of these to decode, encode or inspect a command.
        words: &[
            "Command",
            "EncodedCommand",
            "ToCommand",
            "Operation",
            "ChannelOp",
            "DirectoryOp",
        ],
        packages: &[],
        // The suite is compiled only for tests.
        forbidden_in: |path| {
            path.starts_with("raft/consensus/src/") && !path.ends_with("/openraft/suite.rs")
        },
        tests_too: false,
    },
    Rule {
        statement: "Only `storage` names RocksDB.",
        words: &["rocksdb", "librocksdb_sys"],
        packages: &["rocksdb", "librocksdb-sys"],
        forbidden_in: |path| !path.starts_with("storage/"),
        tests_too: true,
    },
    Rule {
        statement: "Only the node names axum, hyper, tungstenite and rustls.",
        words: &[
            "axum",
            "hyper",
            "reqwest",
            "tungstenite",
            "tokio_tungstenite",
            "rustls",
            "tokio_rustls",
        ],
        packages: &[
            "axum",
            "hyper",
            "reqwest",
            "tungstenite",
            "tokio-tungstenite",
            "rustls",
            "tokio-rustls",
            "rustls-native-certs",
        ],
        forbidden_in: |path| path.starts_with("raft/") || path.starts_with("storage/"),
        tests_too: false,
    },
    Rule {
        statement: "The state machines name no clock, no randomness and no I/O.",
        words: &[
            // clocks
            "Instant",
            "SystemTime",
            "now_v7",
            // randomness, and the random iteration order of std's hash tables
            "rand",
            "getrandom",
            "new_v4",
            "HashMap",
            "HashSet",
            "RandomState",
            // I/O, tasks and the surroundings of the process
            "tokio",
            "async",
            "await",
            "fs",
            "net",
            // Not "thread", which is also the replies to a message.
            "spawn",
            "sleep",
            "thread_local",
            "process",
            "env",
            "File",
        ],
        packages: &["tokio", "rand", "accord-runtime", "accord-transport"],
        forbidden_in: |path| {
            path.starts_with("raft/machine/src") || path == "raft/machine/Cargo.toml"
        },
        tests_too: false,
    },
    Rule {
        statement: "`storage` knows nothing of Raft's implementation, channels or messages.",
        words: &[
            "accord_raft",
            "accord_raft_groups",
            "accord_consensus",
            "accord_machine",
            "openraft",
        ],
        packages: &[
            "accord",
            "accord-cli",
            "accord-common",
            "accord-raft",
            "accord-raft-groups",
            "accord-consensus",
            "accord-machine",
            "openraft",
        ],
        forbidden_in: |path| path.starts_with("storage/"),
        tests_too: true,
    },
    Rule {
        statement: "`types`, `runtime`, `transport` and `machine` build without RocksDB.",
        words: &[],
        packages: &[
            "accord-storage",
            "accord-consensus",
            "accord-raft",
            "accord-raft-groups",
        ],
        forbidden_in: |path| {
            [
                "types/",
                "raft/runtime/",
                "raft/transport/",
                "raft/machine/",
            ]
            .iter()
            .any(|folder| path.starts_with(folder))
        },
        tests_too: true,
    },
    Rule {
        statement: "`raft` knows nothing of the node.",
        words: &[],
        packages: &["accord", "accord-cli", "accord-common"],
        forbidden_in: |path| path.starts_with("raft/"),
        tests_too: true,
    },
    Rule {
        statement: "Only `node` of `raft/cluster` names `Services`.",
        words: &["Services"],
        packages: &[],
        forbidden_in: |path| {
            let path = path.strip_prefix("raft/cluster/src/");
            path.is_some_and(|path| !path.starts_with("node/") && path != "fuzzing.rs")
        },
        tests_too: false,
    },
    Rule {
        statement: "`jepsen-tests` knows the product only by its sockets.",
        words: &[
            "accord_raft",
            "accord_raft_groups",
            "accord_machine",
            "accord_storage",
        ],
        packages: &[
            "accord",
            "accord-cli",
            "accord-common",
            "accord-raft",
            "accord-raft-groups",
            "accord-machine",
            "accord-storage",
            "accord-os",
        ],
        forbidden_in: |path| path.starts_with("jepsen-tests/"),
        tests_too: true,
    },
    Rule {
        statement: "`benches/load` links nothing of `raft` or `storage`.",
        words: &[],
        packages: &[
            "accord-cli",
            "accord-common",
            "accord-raft",
            "accord-raft-groups",
            "accord-consensus",
            "accord-machine",
            "accord-runtime",
            "accord-transport",
            "accord-storage",
        ],
        forbidden_in: |path| path.starts_with("benches/load/"),
        tests_too: true,
    },
    Rule {
        statement: "In a running node, only `groups/stored.rs` and the scrub read the rows of a channel's closed replica.",
        words: &["state_row", "snapshot_by_id"],
        packages: &[],
        forbidden_in: |path| {
            let is_in = |places: &[&str]| places.iter().any(|it| path.starts_with(it));
            is_in(&["raft/groups/src/", "raft/cluster/src/"])
                && !is_in(&[
                    "raft/groups/src/groups/stored.rs",
                    "raft/cluster/src/controllers/scrub/",
                    "raft/cluster/src/offline/",
                ])
        },
        tests_too: false,
    },
    Rule {
        statement: "Only modules named `codec` call bincode's encoders and decoders.",
        words: &[
            "encode_to_vec",
            "encode_into_slice",
            "encode_into_std_write",
            "encode_into_writer",
            "decode_from_slice",
            "decode_from_std_read",
            "decode_from_reader",
            "borrow_decode_from_slice",
        ],
        packages: &[],
        forbidden_in: |path| !path.ends_with("/codec.rs"),
        tests_too: false,
    },
    Rule {
        statement: "`unsafe` appears only in `benches/load/src/bench/receive.rs`, `storage/src/mark.rs` and `jepsen-tests/src/world/ioctl.rs`.",
        words: &["unsafe"],
        packages: &[],
        forbidden_in: |path| {
            ![
                "benches/load/src/bench/receive.rs",
                "storage/src/mark.rs",
                "jepsen-tests/src/world/ioctl.rs",
            ]
            .contains(&path)
        },
        tests_too: true,
    },
];

/// The sentence about circles; it is checked by [`circles::between_folders`].
const CIRCLES: &str = "No import cycle in `src/` or `raft/` spans two folders of a crate.";

/// The sentence about lints; it is checked by [`lint_violations`] instead of a [`Rule`].
const LINTS: &str = "Every crate inherits the workspace's lints.";

const FOLDER_CIRCLES: &str =
    "In `raft/cluster` and `raft/groups`, no folder at any depth is part of an import cycle.";
/// The sentence about planted bugs; it is checked by [`planted_violations`].
const PLANTED: &str = "A planted bug is compiled only with the feature `planted-bugs`.";
/// Stands on the line before whatever has to do with one.
const PLANTED_FEATURE: &str = "#[cfg(feature = \"planted-bugs\")]";

#[test]
fn the_tree_keeps_its_invariants() {
    let tree = read_tree(Path::new(env!("CARGO_MANIFEST_DIR")));
    for crate_dir in [
        "src/",
        "raft/cluster/src/",
        "storage/src/",
        "jepsen-tests/src/",
        "benches/load/src/",
    ] {
        assert!(
            tree.iter().any(|file| file.path.starts_with(crate_dir)),
            "no source file was found under {crate_dir}: this test looks in the wrong place"
        );
    }
    let found = violations(&tree);
    assert!(
        found.is_empty(),
        "docs/internals/architecture.md is contradicted:\n{}",
        found.join("\n")
    );
}

#[test]
fn features_are_layers() {
    let tree = read_tree(Path::new(env!("CARGO_MANIFEST_DIR")));
    let raft = [
        "runtime",
        "machine",
        "transport",
        "consensus",
        "groups",
        "cluster",
    ];
    let raft = raft.map(|part| format!("raft/{part}/src/"));
    for source in raft.into_iter().chain(["src/".to_owned()]) {
        assert!(tree.iter().any(|file| file.path.starts_with(&source)));
        let circles = circles::between_folders(&tree, &source);
        assert!(circles.is_empty(), "{CIRCLES} In {source}: {circles:?}");
    }
}

#[test]
fn dependencies_point_down() {
    let tree = read_tree(Path::new(env!("CARGO_MANIFEST_DIR")));
    for (source, layers) in layers::CRATES {
        let found = layers::violations(&tree, source, layers).join("\n");
        assert!(
            found.is_empty(),
            "{}\nIn {source}:\n{found}",
            layers::STATEMENT
        );
    }
}

#[test]
fn no_folder_of_the_cluster_crates_is_in_a_cycle() {
    let tree = read_tree(Path::new(env!("CARGO_MANIFEST_DIR")));
    for source in ["raft/cluster/src/", "raft/groups/src/"] {
        let circles = circles::of_folders(&tree, source);
        assert!(circles.is_empty(), "{FOLDER_CIRCLES} {circles:?}");
    }
}

#[test]
fn the_page_states_every_rule() {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/internals/architecture.md");
    let text = fs::read_to_string(&page).expect("the page is part of the repository");
    for statement in RULES.iter().map(|rule| rule.statement).chain([
        CIRCLES,
        FOLDER_CIRCLES,
        layers::STATEMENT,
        LINTS,
        PLANTED,
    ]) {
        assert!(
            text.contains(statement),
            "docs/internals/architecture.md does not say: {statement}"
        );
    }
}

/// A text file of the tree: a `.rs` file or a `Cargo.toml`.
struct TextFile {
    path: String,
    text: String,
}

/// Every contradiction, as a sentence that begins with file and line.
fn violations(tree: &[TextFile]) -> Vec<String> {
    let mut found = Vec::new();
    for file in tree {
        if file.path.ends_with("Cargo.toml") {
            found.extend(manifest_violations(file));
            found.extend(lint_violations(file));
        } else {
            found.extend(code_violations(file));
            found.extend(planted_violations(file));
        }
    }
    found
}

fn code_violations(file: &TextFile) -> Vec<String> {
    // The adapter's folder has the name of the library.
    let code = blank_out_prose(&file.text)
        .replace("crate::openraft", "")
        .replace("mod openraft;", "")
        // Of the methods with this name, only the store's takes an argument.
        .replace(".snapshot()", "")
        .replace(".snapshot(", ".snapshot_by_id(");
    let words: HashSet<&str> = identifiers(&code).map(|(_, word)| word).collect();
    let product = blank_out_test_modules(&code);
    let mut found = Vec::new();
    for rule in RULES.iter().filter(|rule| (rule.forbidden_in)(&file.path)) {
        let text = match (rule.tests_too, is_test_file(&file.path)) {
            (true, _) => &code,
            (false, false) => &product,
            (false, true) => continue,
        };
        // Splitting every file for every rule takes too long without optimisation.
        let is_named = |word: &&str| words.contains(word);
        if !rule.words.iter().any(is_named) {
            continue;
        }
        for (line, word) in identifiers(text) {
            if rule.words.contains(&word) {
                found.push(format!(
                    "{}:{line} names `{word}`. {}",
                    file.path, rule.statement
                ));
            }
        }
    }
    found
}

fn manifest_violations(file: &TextFile) -> Vec<String> {
    let mut found = Vec::new();
    for dependency in dependencies(&file.text) {
        for rule in RULES.iter().filter(|rule| (rule.forbidden_in)(&file.path)) {
            if (rule.tests_too || !dependency.dev) && rule.packages.contains(&dependency.package) {
                found.push(format!(
                    "{}:{} depends on `{}`. {}",
                    file.path, dependency.line, dependency.package, rule.statement
                ));
            }
        }
    }
    found
}

/// Names of the module `planted` that the feature does not guard.
fn planted_violations(file: &TextFile) -> Vec<String> {
    if is_test_file(&file.path) || file.path.ends_with("/planted.rs") {
        return Vec::new();
    }
    let code = blank_out_test_modules(&blank_out_prose(&file.text));
    let lines: Vec<&str> = file.text.lines().collect();
    let guarded = |line: usize| {
        let before = line.checked_sub(2).and_then(|index| lines.get(index));
        before.is_some_and(|before| before.trim() == PLANTED_FEATURE)
    };
    identifiers(&code)
        .filter(|(line, word)| *word == "planted" && !guarded(*line))
        .map(|(line, word)| format!("{}:{line} names `{word}`. {PLANTED}", file.path))
        .collect()
}

/// A crate that does not inherit the workspace's lints is held to none of them, silently.
fn lint_violations(file: &TextFile) -> Vec<String> {
    let settings = settings(&file.text);
    let has = |section: &str, key: &str, value: &str| {
        settings
            .iter()
            .any(|s| s.section == section && s.key == key && s.value == value)
    };
    let mut found = Vec::new();
    let inherits = has("lints", "workspace", "true") || has("", "lints.workspace", "true");
    if settings.iter().any(|s| s.section == "package") && !inherits {
        found.push(format!(
            "{}:1 has no `[lints] workspace = true`. {LINTS}",
            file.path
        ));
    }
    let denies = |level| has("workspace.lints.rust", "unsafe_code", level);
    if settings.iter().any(|s| s.section == "workspace")
        && !denies("\"deny\"")
        && !denies("\"forbid\"")
    {
        found.push(format!(
            "{}:1 does not deny unsafe_code. There is no other `unsafe`.",
            file.path
        ));
    }
    found
}

/// Every `.rs` file and every `Cargo.toml` under `root`, ordered by path.
fn read_tree(root: &Path) -> Vec<TextFile> {
    let mut files = Vec::new();
    let mut folders = vec![root.to_path_buf()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(&folder).expect("the checkout can be listed") {
            let path = entry.expect("the checkout can be listed").path();
            let name = path
                .file_name()
                .unwrap_or_default()
                .to_string_lossy()
                .into_owned();
            if path.is_dir() {
                // Neither build output, nor hidden folders, nor a development cluster's data.
                if !name.starts_with('.') && name != "target" && name != "data" {
                    folders.push(path);
                }
            } else if name.ends_with(".rs") || name == "Cargo.toml" {
                let text = fs::read_to_string(&path).expect("source files are UTF-8");
                let path = path
                    .strip_prefix(root)
                    .expect("it was found under the root");
                let path = path.to_string_lossy().replace('\\', "/");
                files.push(TextFile { path, text });
            }
        }
    }
    files.sort_by(|a, b| a.path.cmp(&b.path));
    files
}
