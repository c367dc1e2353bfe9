"""scripts/test-report.sh names every skipped and failed test, and test.sh keeps their logs."""

import shutil
import subprocess
from pathlib import Path

SCRIPT = Path(__file__).parents[2] / "scripts/test-report.sh"
LOGS = {
    "rust": "        FAIL [   3.104s] ( 12/900) accord::it paging::last_page\n"
    "        SLOW [>120.000s] (─────────) accord::faults power_lost\n"
    "     TIMEOUT [1200.002s] ( 13/900) accord::faults broken_links\n"
    "        FAIL [   3.104s] ( 12/900) accord::it paging::last_page\n",
    "sim": "        FAIL [  61.300s] ( 7/58) accord-raft::sim clocks::jump\n",
    "python": "FAILED tests/test_state.py::test_counter[3] - assert 1 == 2\n",
    "web": "✖ failing tests:\n\ntest at test/chat.test.js:31:1\n✖ posts a message (12ms)\n"
    "  Error: late\n\ntest at test/chat.test.js:50:1\n✖ edits (twice) (3.5ms)\n\n"
    "test at test/inbox.test.js:9:1\n✖ posts a message\n",
    "js": "a lint failed\n",
}


def report(folder, status):
    return subprocess.run([SCRIPT, folder, str(status)], capture_output=True, text=True)


def test_the_report_ends_with_a_command_for_each_failure(tmp_path):
    for suite, text in LOGS.items():
        (tmp_path / f"{suite}.log").write_text(text)
    (tmp_path / "failed").write_text("\n".join(LOGS))
    done = report(tmp_path, 1)
    assert done.returncode == 1
    assert done.stdout.split("repeat the failures\n")[1].splitlines() == [
        "  make test SUITE=rust ARGS='-- --exact paging::last_page'",
        "  make test SUITE=rust ARGS='-- --exact broken_links'",
        "  make test SUITE=sim ARGS='-- --exact clocks::jump'",
        "  make test SUITE=python ARGS='tests/test_state.py::test_counter'",
        "  make test SUITE=web ARGS='test/chat.test.js'",
        "    # posts a message",
        "    # edits (twice)",
        "  make test SUITE=web ARGS='test/inbox.test.js'",
        "    # posts a message",
        "  make test SUITE=js",
    ]


def test_a_skipped_test_is_listed_but_does_not_fail_the_run(tmp_path):
    (tmp_path / "skipped").write_text("power_lost: disks need root\n")
    done = report(tmp_path, 0)
    assert done.returncode == 0
    assert "  power_lost: disks need root\n" in done.stdout


def test_a_failure_that_was_not_recorded_still_fails_the_run(tmp_path):
    assert report(tmp_path, 1).returncode == 1


def test_the_logs_of_the_last_failed_run_outlast_later_runs(tmp_path):
    scripts = shutil.copytree(SCRIPT.parent, tmp_path / "scripts")
    (scripts / "env.sh").write_text(f"CARGO_TARGET_DIR='{tmp_path}' ACCORD_CACHE='{tmp_path}'\n")
    # This stand-in for the suite logs its last argument, and fails unless that is "passes".
    (scripts / "phase.sh").write_text('#!/bin/bash\necho "${!#}"\n[[ "${!#}" == passes ]]\n')

    def run(word):
        command = ["env", "ACCORD_TIER=first", scripts / "test.sh", "rust", word]
        return subprocess.run(command, capture_output=True).returncode

    for failure in ["first", "second"]:
        assert [run(word) for word in [failure, "passes", "passes"]] == [1, 0, 0]
        assert (tmp_path / "test-logs-failed/rust.log").read_text() == f"{failure}\n"


def test_times_lists_crates_and_tests_with_the_slowest_first(tmp_path):
    units = '[{"name": "a", "version": "1", "target": "", "duration": SECONDS}]'
    page = f"<td>Profile:</td><td>dev</td>\nconst UNIT_DATA = {units};\n"
    files = {
        "cargo-timings/cargo-timing-1.html": page.replace("SECONDS", "7"),
        # This build found the crate up to date.
        "cargo-timings/cargo-timing-2.html": page.replace("SECONDS", "0"),
        "test-all-logs/any.log": LOGS["sim"] + "✔ posts (250ms)\n2.50s call     a.py::test_b\n",
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
    listed = subprocess.check_output([SCRIPT.with_name("times.py"), tmp_path], text=True)
    assert listed.splitlines() == [
        "== build dev: 1 in 7 s",
        "    7.00 s  a 1",
        "== make test-all, suite any: 3 in 64 s",
        "   61.30 s  accord-raft::sim clocks::jump",
        "    2.50 s  a.py::test_b",
        "    0.25 s  posts",
    ]
