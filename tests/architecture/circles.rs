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

/// Files of one crate that lie in more than one of its folders and import each other, each set once. `source` is the
/// folder of its `lib.rs`, with a slash.
pub fn between_folders(tree: &[TextFile], source: &str) -> Vec<Vec<String>> {
    let imports = imports(tree, source);
    let reached: BTreeMap<&Module, BTreeSet<&Module>> = imports
        .keys()
        .map(|module| (module, reached(&imports, module)))
        .collect();
    let mut circles = BTreeSet::new();
    for (module, from) in &reached {
        let circle: BTreeSet<&Module> = from
            .iter()
            .copied()
            .filter(|other| reached[*other].contains(module))
            .collect();
        let folders: BTreeSet<_> = circle.iter().map(|module| module.first()).collect();
        if folders.len() > 1 {
            circles.insert(circle);
        }
    }
    let name = |module: &&Module| module.join("::");
    circles
        .iter()
        .map(|circle| circle.iter().map(name).collect())
        .collect()
}

/// Returns the modules that each module of a crate uses.
pub fn imports(tree: &[TextFile], source: &str) -> BTreeMap<Module, BTreeSet<Module>> {
    let files: BTreeMap<Module, &TextFile> = tree
        .iter()
        .filter(|file| !is_test_file(&file.path))
        .filter_map(|file| Some((module(file.path.strip_prefix(source)?)?, file)))
        .collect();
    let known: BTreeSet<&Module> = files.keys().collect();
    let imports = files.iter().map(|(module, file)| {
        let code = blank_out_test_modules(&blank_out_prose(&file.text));
        let paths = paths(&code).filter_map(|path| resolve(&known, module, &path));
        (module.clone(), paths.filter(|to| to != module).collect())
    });
    imports.collect()
}

/// `None` for the crate's root, which only lists what others may use.
fn module(path: &str) -> Option<Module> {
    let path = path.strip_suffix(".rs")?;
    let path = path.strip_suffix("/mod").unwrap_or(path);
    (path != "lib").then(|| path.split('/').map(str::to_owned).collect())
}

/// All paths with more than one part, as they are written. That of `use super::*` has one: modules within a file
/// begin so.
fn paths(code: &str) -> impl Iterator<Item = Vec<&str>> {
    let is_part = |c: char| c.is_alphanumeric() || c == '_' || c == ':';
    code.split(move |c| !is_part(c))
        .map(|path| path.split("::").filter(|part| !part.is_empty()).collect())
        .filter(|path: &Vec<&str>| path.len() > 1)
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

    #[track_caller]
    fn check(files: &[(&str, &str)], expected: &[&[&str]]) {
        let file = |(path, text): &(&str, &str)| TextFile {
            path: format!("raft/x/src/{path}"),
            text: (*text).to_owned(),
        };
        let tree: Vec<_> = files.iter().map(file).collect();
        assert_eq!(between_folders(&tree, "raft/x/src/"), expected);
    }

    #[test]
    fn only_circles_between_folders_are_found() {
        let a = ("a/mod.rs", "mod part;\nuse part::P;\nuse crate::b::B;");
        let part = ("a/part.rs", "use super::A;");
        let lib = ("lib.rs", "pub use a::A;\npub use b::B;");
        check(&[lib, a, part, ("b.rs", "use std::a::A;")], &[]);
        let back = ("b.rs", "fn f(a: &crate::a::part::P) {}");
        check(&[lib, a, part, back], &[&["a", "a::part", "b"]]);
        let in_tests = ("b.rs", "#[cfg(test)]\nmod tests {\n    use crate::a::A;\n}");
        check(&[lib, a, part, in_tests], &[]);
        let in_prose = (
            "b.rs",
            "/// See [`crate::a::A`].\npub(in super::super) fn f() {}",
        );
        check(&[lib, a, part, in_prose], &[]);
    }
}
