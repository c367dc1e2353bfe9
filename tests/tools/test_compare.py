"""benches/compare.py pairs the runs, and reports medians with their intervals."""

import json
import subprocess
import sys

import compare
import pytest


@pytest.mark.parametrize(
    ("count", "ranks"), [(1, None), (5, None), (6, (1, 6)), (10, (2, 9)), (20, (6, 15))]
)
def test_the_interval_has_the_ranks_of_the_sign_test(count, ranks):
    assert compare.median_interval(range(count, 0, -1)) == ranks


def program(folder, name, rate, status=0):
    """Writes a stand-in for `accord bench` that logs its call and reports this rate."""
    named = {"name": "single-sender"} if name == "new" else {}
    row = json.dumps({"case": "a", "acked_per_s": rate} | named)
    path = folder / name
    path.write_text(
        f'#!/bin/sh\necho {name} "$6" >>"{folder}/calls"\n'
        f"printf '%s\\n' '{row}' '{{\"summary\": []}}' >\"$5\"\necho lost 1 >&2\nexit {status}\n"
    )
    path.chmod(0o755)
    return path


def run(*words):
    command = [sys.executable, compare.__file__, *words]
    return subprocess.run(command, capture_output=True, text=True)


def test_the_order_alternates_and_the_ratio_is_new_to_base(tmp_path):
    base, new = program(tmp_path, "base", 2000), program(tmp_path, "new", 1800)
    done = run("--pairs", "6", base, new, "--", "a")
    expected = "single-sender acks/s 2,000 1,800 90.0% 90.0% to 90.0%"
    assert " ".join(done.stdout.splitlines()[1].split()) == expected
    calls = (tmp_path / "calls").read_text().splitlines()
    assert calls == ["base a", "new a", "new a", "base a"] * 3


def test_a_failed_run_gives_no_figures(tmp_path):
    done = run(program(tmp_path, "base", 1), program(tmp_path, "new", 1, status=1))
    assert (done.returncode, done.stdout) == (1, "")
    assert "new failed with status 1:\nlost 1" in done.stderr
