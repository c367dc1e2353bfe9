//! Tells the program which commit it is built from, for `accord --version`, and lists the files that it serves to
//! browsers.
//!
//! A source without a repository of its own, such as an unpacked archive, has the version alone.

use std::fs;
use std::hash::DefaultHasher;
use std::hash::Hasher as _;
use std::io;
use std::path::Path;
use std::path::PathBuf;
use std::process::Command;

/// Served besides the pages in `web/`.
const FILES: [&str; 3] = [
    "clients/js/accord.js",
    "clients/js/accord.d.ts",
    "docs/openapi.json",
];

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-changed=build.rs");
    let mut version = env!("CARGO_PKG_VERSION").to_owned();
    if Path::new(".git").exists()
        && let Some(commit) = git(&["rev-parse", "--short", "HEAD"])
    {
        version = format!("{version} ({commit})");
        // Each commit, checkout and merge adds a line to it. What is built for trying may name the one before: it
        // would be built anew for nothing else.
        if std::env::var_os("OPT_LEVEL").is_some_and(|level| level == "3")
            && let Some(log) = git(&["rev-parse", "--git-path", "logs/HEAD"])
        {
            println!("cargo::rerun-if-changed={log}");
        }
    }
    println!("cargo::rustc-env=ACCORD_VERSION={version}");
    embed()
}

/// Writes the table that `src/api/web/files.rs` includes.
fn embed() -> io::Result<()> {
    for watched in ["web"].iter().chain(&FILES) {
        println!("cargo::rerun-if-changed={watched}");
    }
    let mut paths = Vec::from(FILES.map(PathBuf::from));
    find_assets(Path::new("web"), &mut paths)?;
    paths.sort();
    let mut rows = Vec::new();
    for path in paths {
        let mut hasher = DefaultHasher::new();
        hasher.write(&fs::read(&path)?);
        let content =
            format!(r#"include_bytes!(concat!(env!("CARGO_MANIFEST_DIR"), "/", {path:?}))"#);
        rows.push(format!(
            r#"({path:?}, "{:016x}", {content})"#,
            hasher.finish()
        ));
    }
    let out = PathBuf::from(std::env::var_os("OUT_DIR").expect("cargo sets it"));
    fs::write(out.join("embedded.rs"), format!("&[{}]", rows.join(",\n")))
}

/// What a browser loads: no tests, tools, or hidden files of editors.
fn find_assets(dir: &Path, found: &mut Vec<PathBuf>) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if name.starts_with('.') || name == "test" || name == "node_modules" {
            continue;
        }
        if path.is_dir() {
            find_assets(&path, found)?;
        } else if matches!(name.rsplit('.').next(), Some("html" | "js" | "css" | "svg")) {
            found.push(path);
        }
    }
    Ok(())
}

/// What git answers, unless it cannot.
fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}
