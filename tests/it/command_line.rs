//! What the program says at a prompt, to those who only begin with it.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use crate::support::options;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

fn program() -> PathBuf {
    options(1).binary.unwrap()
}

/// As typed in a directory, by a user who has set nothing of ours.
fn typed(dir: &Path, program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("ACCORD_") {
            command.env_remove(name);
        }
    }
    command.current_dir(dir).stdin(Stdio::null());
    command
}

fn accord(dir: &Path, arguments: &[&str]) -> Output {
    typed(dir, program()).args(arguments).output().unwrap()
}

fn stdout(output: &Output) -> String {
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout.clone()).unwrap()
}

#[test]
fn the_version_tells_the_commit() {
    let output = accord(Path::new(ROOT), &["--version"]);
    let version = stdout(&output);
    let head = Command::new("git")
        .args(["rev-parse", "HEAD"])
        .current_dir(ROOT)
        .output();
    if !head.is_ok_and(|head| head.status.success()) {
        return assert_eq!(version, concat!("accord ", env!("CARGO_PKG_VERSION"), "\n"));
    }
    let commit = version.trim_end().rsplit_once(" (").unwrap().1;
    let commit = commit.strip_suffix(')').unwrap();
    let known = Command::new("git")
        .args(["cat-file", "-e", &format!("{commit}^{{commit}}")])
        .current_dir(ROOT)
        .status();
    assert!(known.unwrap().success(), "{version}");
}

#[test]
fn who_has_no_cluster_file_is_told_what_to_do() {
    let dir = tempfile::tempdir().unwrap();
    for arguments in [
        &["serve"] as &[&str],
        &["serve", "--node", "1"],
        &["serve", "--config", "other.toml"],
    ] {
        let output = accord(dir.path(), arguments);
        assert!(!output.status.success());
        let error = String::from_utf8(output.stderr).unwrap();
        for part in [".toml", "accord dev", "accord init"] {
            assert!(error.contains(part), "{arguments:?}: {error}");
        }
    }
}

#[test]
fn who_has_one_is_asked_for_the_node() {
    let dir = tempfile::tempdir().unwrap();
    stdout(&accord(dir.path(), &["init"]));
    let output = accord(dir.path(), &["serve"]);
    assert!(!output.status.success());
    let error = String::from_utf8(output.stderr).unwrap();
    assert!(error.contains("--node"), "{error}");
}

/// As `docker compose` passes on what is not set.
#[test]
fn an_empty_variable_is_one_that_is_not_set() {
    let dir = tempfile::tempdir().unwrap();
    let unset = ["ACCORD_REPLICATION", "ACCORD_ZONE", "ACCORD_DATA_DIR"];
    let mut command = typed(dir.path(), program());
    command.args(["serve", "--node", "1"]);
    let output = command.envs(unset.map(|name| (name, ""))).output().unwrap();
    let error = String::from_utf8(output.stderr).unwrap();
    assert!(error.contains("cannot read cluster.toml"), "{error}");
}

#[test]
fn init_writes_the_cluster_file_once() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("cluster.toml");
    let said = stdout(&accord(dir.path(), &["init"]));
    assert!(said.contains("accord serve"), "{said}");
    let explained = std::fs::read_to_string(Path::new(ROOT).join("cluster.toml")).unwrap();
    let explained = explained.replace("name_chars_min = 3", "name_chars_min = 1");
    assert_eq!(std::fs::read_to_string(&path).unwrap(), explained);

    std::fs::write(&path, "mine").unwrap();
    let again = accord(dir.path(), &["init"]);
    assert!(!again.status.success());
    assert!(String::from_utf8_lossy(&again.stderr).contains("cluster.toml exists"));
    assert_eq!(std::fs::read_to_string(&path).unwrap(), "mine");
}

#[test]
fn bash_learns_what_can_be_completed() {
    let dir = tempfile::tempdir().unwrap();
    let script = stdout(&accord(dir.path(), &["completions", "bash"]));
    std::fs::write(dir.path().join("accord.bash"), script).unwrap();
    let complete = "source ./accord.bash && COMP_WORDS=(accord se) COMP_CWORD=1 \
                    && _accord accord se accord && echo \"${COMPREPLY[@]}\"";
    let bash = Command::new("bash")
        .args(["-c", complete])
        .current_dir(dir.path())
        .output();
    assert_eq!(
        stdout(&bash.unwrap()),
        "serve servers settings send search\n"
    );
}

/// `script` gives the program a terminal, where its log has colours.
#[test]
fn no_color_is_respected() {
    let dir = tempfile::tempdir().unwrap();
    // A key that is missing ends the start after its first line, before anything is listened to.
    let agent = "\n[[agent]]\nname = \"ask\"\nkind = \"openai\"\nmodel = \"m\"\n\
                 base_url = \"http://127.0.0.1:9/v1\"\napi_key_env = \"ACCORD_NO_SUCH_KEY\"\n";
    let text = std::fs::read_to_string(Path::new(ROOT).join("cluster.toml")).unwrap();
    std::fs::write(dir.path().join("cluster.toml"), text + agent).unwrap();
    let serve = format!("'{}' serve --node 1", program().display());
    let log = |no_color: Option<&str>| {
        let mut command = typed(dir.path(), "script");
        command.args(["--quiet", "--command", &serve, "/dev/null"]);
        command
            .env_remove("NO_COLOR")
            .envs(no_color.map(|value| ("NO_COLOR", value)));
        let log = String::from_utf8(command.output().unwrap().stdout).unwrap();
        assert!(log.contains("starting"), "{log}");
        log
    };
    let is_coloured = |log: String| log.contains("\x1b[");
    assert!(is_coloured(log(None)));
    assert!(is_coloured(log(Some(""))), "an empty value means nothing");
    assert!(!is_coloured(log(Some("1"))));
}
