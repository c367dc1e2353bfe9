//! Tests of `scripts/`: the build environment that `make env` prints, and the installation of system packages.

use std::collections::HashMap;
use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// A home directory with two checkouts, reduced to the files that `scripts/env.sh` reads.
struct Home(tempfile::TempDir);

impl Home {
    fn new() -> Home {
        let home = Home(tempfile::tempdir().unwrap());
        for name in ["one", "two"] {
            let checkout = home.0.path().join(name);
            fs::create_dir_all(checkout.join("scripts/rocksdb")).unwrap();
            for file in [
                "Cargo.lock",
                "scripts/env.sh",
                "scripts/rocksdb/prebuilt.sh",
                "scripts/rocksdb/snappy-shim.cc",
            ] {
                fs::copy(Path::new(ROOT).join(file), checkout.join(file)).unwrap();
            }
        }
        home
    }

    /// Returns a checkout's build environment when the caller has set these variables.
    fn environment(&self, checkout: &str, set: &[(&str, &Path)]) -> HashMap<String, PathBuf> {
        let print = "eval \"$(scripts/env.sh)\" && env";
        let output = Command::new("bash")
            .args(["-euc", print])
            .current_dir(self.0.path().join(checkout))
            .env_clear()
            .env("PATH", std::env::var_os("PATH").unwrap())
            .env("HOME", self.0.path())
            .envs(set.iter().copied())
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        let text = String::from_utf8(output.stdout).unwrap();
        let lines = text.lines().filter_map(|line| line.split_once('='));
        lines
            .map(|(name, value)| (name.to_owned(), value.into()))
            .collect()
    }

    /// Returns the RocksDB directory when the caller has set these variables.
    fn archive(&self, set: &[(&str, &Path)]) -> PathBuf {
        self.environment("one", set)["ROCKSDB_LIB_DIR"].clone()
    }
}

fn make_archive(dir: &Path) {
    fs::create_dir_all(dir).unwrap();
    fs::write(dir.join("librocksdb.a"), "!<arch>\n").unwrap();
}

#[test]
fn checkouts_share_rocksdb_and_nothing_else() {
    let home = Home::new();
    let [one, two] = ["one", "two"].map(|name| home.environment(name, &[]));
    assert_ne!(one["CARGO_TARGET_DIR"], two["CARGO_TARGET_DIR"]);
    assert_eq!(one["ROCKSDB_LIB_DIR"], two["ROCKSDB_LIB_DIR"]);
}

#[test]
fn variables_that_are_set_stay() {
    let home = Home::new();
    for name in ["ACCORD_CACHE", "CARGO_TARGET_DIR", "ROCKSDB_LIB_DIR"] {
        let set = home.0.path().join("chosen place");
        assert_eq!(home.environment("one", &[(name, &set)])[name], set);
    }
}

#[test]
fn the_archive_that_is_there_is_used() {
    let home = Home::new();
    let compiled = home.archive(&[]);
    make_archive(&compiled);
    assert_eq!(
        home.archive(&[]),
        compiled,
        "an existing compiled archive is used"
    );

    // Read the prebuilt archive's directory from the script.
    let name = "source scripts/env.sh && echo \"$ACCORD_ROCKSDB_PREBUILT\"";
    let output = Command::new("bash")
        .args(["-c", name])
        .current_dir(home.0.path().join("one"))
        .env("HOME", home.0.path())
        .env_remove("XDG_CACHE_HOME")
        .env_remove("ACCORD_CACHE")
        .output();
    let prebuilt = PathBuf::from(String::from_utf8(output.unwrap().stdout).unwrap().trim());
    make_archive(&prebuilt);
    assert_eq!(home.archive(&[]), prebuilt);
    assert_eq!(
        home.archive(&[("ACCORD_ROCKSDB", Path::new("source"))]),
        compiled
    );

    // A shell that evaluated `make env` before the first build has this stale value.
    fs::remove_dir_all(&compiled).unwrap();
    assert_eq!(home.archive(&[("ROCKSDB_LIB_DIR", &compiled)]), prebuilt);
}

/// Creates `bin/`, the only directory on the scripts' `PATH`. It has basic tools and mocks, but no make, Chromium or
/// nginx. The mock apt-get logs its arguments, and installs a package by creating a command of that name.
const MOCKS: &str = r#"
mkdir -p bin clang/clang/1/include
touch apt.log clang/libclang.so clang/clang/1/include/stddef.h
for tool in awk basename bash cat cut dirname env find head ln mkdir rm sed sha256sum sort uname; do
    ln -s "$(command -v $tool)" bin/
done
mock() { printf '#!/usr/bin/env bash\n%s\n' "$2" >"bin/$1" && chmod +x "bin/$1"; }
for tool in cc c++ ip jq micromamba; do mock $tool ''; done
mock id 'echo 0'
mock cargo 'echo cargo 999.0.0'
mock apt-get 'echo "$*" >>~/apt.log; if [[ $1 == install ]]; then ln -s cc ~/bin/"${!#}"; fi'
"#;

const QUESTION: &str = "[y/N]";

/// The result of running a script on a mock machine.
#[derive(Debug)]
struct Installation {
    succeeded: bool,
    output: String,
    /// The arguments of each call of apt-get, one call per line.
    apt_log: String,
}

/// Runs `script` as a mock root user, after removing the mocks in `missing`. With `typed`, it runs on a
/// pseudo-terminal that receives this input.
fn install(script: &str, missing: &[&str], typed: Option<&str>) -> Installation {
    let home = tempfile::tempdir().unwrap();
    let mut mocks = Command::new("bash");
    let mocks = mocks.args(["-euc", MOCKS]).current_dir(&home).status();
    assert!(mocks.unwrap().success());
    for mock in missing {
        fs::remove_file(home.path().join("bin").join(mock)).unwrap();
    }

    let line = r#"PATH="$HOME/bin" "$SCRIPT" 2>&1"#;
    let mut command = Command::new("timeout");
    match typed {
        Some(_) => command.args(["60", "script", "-qec", line, "/dev/null"]),
        None => command.args(["60", "sh", "-c", line]),
    };
    let mut child = command
        .env_clear()
        .env("PATH", std::env::var_os("PATH").unwrap())
        .env("HOME", home.path())
        .env("LIBCLANG_PATH", home.path().join("clang"))
        .env("SCRIPT", Path::new(ROOT).join("scripts").join(script))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    // Standard input stays open until the script exits, so a script that waits for more input times out.
    let mut input = child.stdin.take().unwrap();
    input.write_all(typed.unwrap_or("").as_bytes()).unwrap();
    let output = child.wait_with_output().unwrap();
    Installation {
        succeeded: output.status.success(),
        output: String::from_utf8(output.stdout).unwrap(),
        apt_log: fs::read_to_string(home.path().join("apt.log")).unwrap(),
    }
}

/// Each script, and the package that it needs on the mock machine.
const INSTALLERS: [(&str, &str); 2] = [("setup.sh", "make"), ("test-tools.sh", "chromium")];

impl Installation {
    fn asked_about(&self, package: &str) -> bool {
        self.output.contains(&format!(": {package}? {QUESTION}"))
    }

    fn installed(&self, package: &str) -> bool {
        let mut calls = self.apt_log.lines();
        calls.any(|call| call.starts_with("install") && call.ends_with(package))
    }

    fn printed_command_for(&self, package: &str) -> bool {
        let command = format!("sudo apt-get install --no-install-recommends {package}");
        self.output.contains(&command)
    }
}

#[test]
fn without_a_terminal_packages_are_installed_without_a_question() {
    for (script, package) in INSTALLERS {
        let run = install(script, &[], None);
        assert!(run.succeeded && run.installed(package), "{run:?}");
        assert!(!run.output.contains(QUESTION), "{run:?}");
    }
}

#[test]
fn on_a_terminal_packages_are_installed_after_confirmation() {
    for (script, package) in INSTALLERS {
        let run = install(script, &[], Some("y\n"));
        assert!(run.asked_about(package), "{run:?}");
        assert!(run.succeeded && run.installed(package), "{run:?}");
    }
}

#[test]
fn declining_a_build_dependency_fails_and_prints_the_command() {
    // The last input is Ctrl-D.
    for typed in ["n\n", "\n", "\x04"] {
        let run = install("setup.sh", &["c++"], Some(typed));
        assert!(run.asked_about("g++ make"), "{run:?}");
        assert!(!run.succeeded && run.apt_log.is_empty(), "{run:?}");
        assert!(run.printed_command_for("g++ make"), "{run:?}");
    }
}

#[test]
fn declining_a_test_tool_continues_and_prints_the_command() {
    let run = install("test-tools.sh", &[], Some("n\n"));
    assert!(run.asked_about("chromium"), "{run:?}");
    assert!(run.succeeded, "{run:?}");
    // This needs no root privileges, and writes only to the cache.
    assert_eq!(run.apt_log, "download -qq nginx\ndownload -qq prometheus\n");
    assert!(run.printed_command_for("chromium"), "{run:?}");
}
