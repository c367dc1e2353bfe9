//! Finds files that import each other in a circle.
//!
//! What counts is what stands in the text: `use` and paths that begin at `crate`, `self` or `super`, or with a module
//! of the same file. A module's own `mod` lines count for nothing.

use std::collections::BTreeMap;
use std::collections::BTreeSet;

use crate::TextFile;
use crate::rust_text::blank_out_prose;
use crate::rust_text::blank_out_test_modules;
use crate::rust_text::is_test_file;

/// A module's place in its crate, from the root on.
type Module = Vec<String>;

/// Returns each set of files that import each other and lie in more than one top-level folder. `source` is the folder
/// of the crate's `lib.rs`, with a slash.
pub fn between_folders(tree: &[TextFile], source: &str) -> Vec<Vec<String>> {
    let mut found = circles(&imports(tree, source));
    found.retain(|circle| circle.iter().any(|module| module[0] != circle[0][0]));
    names(found)
}

/// Returns each set of entries of one folder that import each other and include a subfolder. A subfolder counts as one
/// entry, so this finds cycles in which no single file takes part.
pub fn of_folders(tree: &[TextFile], source: &str) -> Vec<Vec<String>> {
    let imports = imports(tree, source);
    let folders: BTreeSet<&[String]> = imports.keys().map(|it| &it[..it.len() - 1]).collect();
    let mut found = Vec::new();
    for folder in &folders {
        let entry = |module: &Module| {
            let entry = module.iter().take(folder.len() + 1).cloned();
            module
                .starts_with(folder)
                .then(|| entry.collect::<Module>())
        };
        let mut between = BTreeMap::<Module, BTreeSet<Module>>::new();
        for (from, used) in imports
            .iter()
            .filter_map(|(from, used)| Some((entry(from)?, used)))
        {
            let others = used.iter().filter_map(entry).filter(|to| *to != from);
            between.entry(from.clone()).or_default().extend(others);
        }
        let is_subfolder = |it: &Module| it.len() > folder.len() && folders.contains(&it[..]);
        found.extend(
            circles(&between)
                .into_iter()
                .filter(|it| it.iter().any(is_subfolder)),
        );
    }
    names(found)
}

/// Returns the strongly connected components that have more than one module.
fn circles(imports: &BTreeMap<Module, BTreeSet<Module>>) -> Vec<Vec<Module>> {
    let reached: BTreeMap<&Module, BTreeSet<&Module>> = imports
        .keys()
        .map(|module| (module, reached(imports, module)))
        .collect();
    let circle = |(module, from): (&&Module, &BTreeSet<&Module>)| -> Vec<Module> {
        let others = from
            .iter()
            .filter(|other| reached[**other].contains(module));
        others.map(|other| (*other).clone()).collect()
    };
    let circles: BTreeSet<_> = reached.iter().map(circle).collect();
    circles.into_iter().filter(|it| it.len() > 1).collect()
}

fn names(circles: Vec<Vec<Module>>) -> Vec<Vec<String>> {
    let names = |circle: Vec<Module>| circle.iter().map(|it| it.join("::")).collect();
    circles.into_iter().map(names).collect()
}

/// Returns the modules that each module of a crate uses.
pub fn imports(tree: &[TextFile], source: &str) -> BTreeMap<Module, BTreeSet<Module>> {
    let files: BTreeMap<Module, &TextFile> = tree
        .iter()
        .filter(|file| !is_test_file(&file.path))
        .filter_map(|file| Some((module(file.path.strip_prefix(source)?)?, file)))
        .collect();
    let known: BTreeSet<&Module> = files.keys().collect();
    let root = tree
        .iter()
        .find(|file| file.path == format!("{source}lib.rs"));
    let root = root
        .map(|file| blank_out_prose(&file.text))
        .unwrap_or_default();
    let exports = paths(&root);
    let imports = files.iter().map(|(module, file)| {
        let code = blank_out_test_modules(&blank_out_prose(&file.text));
        let paths = paths(&code)
            .into_iter()
            .map(|path| original(&exports, path));
        let paths = paths.filter_map(|path| resolve(&known, module, &path));
        (module.clone(), paths.filter(|to| to != module).collect())
    });
    imports.collect()
}

/// Replaces `crate::Name` with the path from which the crate's root exports that name.
fn original<'a>(exports: &[Vec<&'a str>], path: Vec<&'a str>) -> Vec<&'a str> {
    let is_export = |export: &&Vec<&str>| path[0] == "crate" && export.last() == Some(&path[1]);
    let is_type = path[1].starts_with(char::is_uppercase);
    match exports.iter().find(is_export).filter(|_| is_type) {
        Some(export) if export[0] == "crate" => export.clone(),
        Some(export) => [&["crate"], &export[..]].concat(),
        None => path,
    }
}

/// `None` for the crate's root, which only lists what others may use.
fn module(path: &str) -> Option<Module> {
    let path = path.strip_suffix(".rs")?;
    let path = path.strip_suffix("/mod").unwrap_or(path);
    (path != "lib").then(|| path.split('/').map(str::to_owned).collect())
}

/// Returns all paths with more than one part, with the prefixes of their braces. That of `use super::*` has one:
/// modules within a file begin so.
fn paths(code: &str) -> Vec<Vec<&str>> {
    let is_part = |c: char| c.is_alphanumeric() || c == '_' || c == ':';
    let (mut paths, mut prefixes) = (Vec::new(), Vec::<Vec<&str>>::new());
    for word in code.split_inclusive(|c| !is_part(c)) {
        let parts = word.trim_end_matches(|c| !is_part(c)).split("::");
        let mut path = prefixes.last().cloned().unwrap_or_default();
        let prefix_parts = path.len();
        path.extend(parts.filter(|part| !part.is_empty()));
        if word.ends_with("::{") {
            prefixes.push(path);
            continue;
        }
        if path.len() > prefix_parts.max(1) {
            paths.push(path);
        }
        if word.ends_with('}') {
            prefixes.pop();
        }
    }
    paths
}

/// The file that a path leads to; `None` if it leads out of the crate or to its root.
fn resolve(known: &BTreeSet<&Module>, from: &Module, path: &[&str]) -> Option<Module> {
    let mut place = match path.first()? {
        &"crate" => Vec::new(),
        &"super" => from[..from.len() - 1].to_vec(),
        &"self" => from.clone(),
        child => {
            let mut place = from.clone();
            place.push((*child).to_owned());
            place
        }
    };
    for part in &path[1..] {
        match *part {
            "super" => drop(place.pop()),
            part => place.push(part.to_owned()),
        }
    }
    let is_own = matches!(path[0], "crate" | "super" | "self");
    let least = if is_own { 1 } else { from.len() + 1 };
    while place.len() >= least {
        if known.contains(&place) {
            return Some(place);
        }
        place.pop();
    }
    None
}

/// All modules that can be reached from this one; itself only by a circle.
fn reached<'a>(
    imports: &'a BTreeMap<Module, BTreeSet<Module>>,
    from: &'a Module,
) -> BTreeSet<&'a Module> {
    let mut reached = BTreeSet::new();
    let mut open = vec![from];
    while let Some(module) = open.pop() {
        let next = imports[module].iter();
        open.extend(next.filter(|next| reached.insert(*next)));
    }
    reached
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tree(files: &[(&str, &str)]) -> Vec<TextFile> {
        let file = |(path, text): &(&str, &str)| TextFile {
            path: format!("raft/x/src/{path}"),
            text: (*text).to_owned(),
        };
        files.iter().map(file).collect()
    }

    #[track_caller]
    fn check(files: &[(&str, &str)], expected: &[&[&str]]) {
        assert_eq!(between_folders(&tree(files), "raft/x/src/"), expected);
    }

    #[test]
    fn a_cycle_of_folders_is_found_at_any_depth_without_a_cycle_of_files() {
        let mut files = vec![
            ("top/mod.rs", "use own::Own;"),
            ("top/own.rs", "use super::Top;"),
            ("top/a/one.rs", "use crate::top::b::one::B;"),
            ("top/a/two.rs", ""),
            ("top/b/one.rs", ""),
        ];
        assert!(of_folders(&tree(&files), "raft/x/src/").is_empty());
        files.push(("top/b/two.rs", "use crate::top::a::two::A;"));
        check(&files, &[]);
        assert_eq!(
            of_folders(&tree(&files), "raft/x/src/"),
            [["top::a", "top::b"]]
        );
    }

    #[test]
    fn only_circles_between_folders_are_found() {
        let a = ("a/mod.rs", "mod part;\nuse part::P;\nuse crate::b::B;");
        let part = ("a/part.rs", "use super::A;");
        let lib = ("lib.rs", "pub use a::A;\npub use b::B;");
        check(&[lib, a, part, ("b.rs", "use std::a::A;")], &[]);
        let back = ("b.rs", "fn f(a: &crate::a::part::P) {}");
        check(&[lib, a, part, back], &[&["a", "a::part", "b"]]);
        for back in [
            "use crate::{c::{C, D}, a::A};",
            "use crate::a::{part, A};",
            "use crate::A;",
        ] {
            check(&[lib, a, part, ("b.rs", back)], &[&["a", "a::part", "b"]]);
        }
        let in_tests = ("b.rs", "#[cfg(test)]\nmod tests {\n    use crate::a::A;\n}");
        check(&[lib, a, part, in_tests], &[]);
        let in_prose = (
            "b.rs",
            "/// See [`crate::a::A`].\npub(in super::super) fn f() {}",
        );
        check(&[lib, a, part, in_prose], &[]);
    }
}
