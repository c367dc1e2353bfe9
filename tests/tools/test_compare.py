"""benches/compare.py pairs the runs, and reports medians with their intervals."""

import json
import signal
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
    return subprocess.run(
        command,
        capture_output=True,
        text=True,
        # `make test` runs this suite as a background job, which ignores SIGINT.
        preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),
    )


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


@pytest.mark.parametrize(
    ("ending", "status", "message"),
    [
        ("exit 1", 1, "stopped after 1 of 10 pairs"),
        ("kill -INT $PPID; exit 1", 130, "interrupted after 1 of 10 pairs"),
    ],
)
def test_an_early_end_prints_the_finished_pairs(tmp_path, ending, status, message):
    base, new = program(tmp_path, "base", 2000), program(tmp_path, "new", 1800)
    second_call = f'[ -e "$0.ran" ] && {{ {ending}; }}\ntouch "$0.ran"\n'
    new.write_text(new.read_text().replace("\n", f"\n{second_call}", 1))
    done = run(base, new)
    assert (done.returncode, done.stderr.splitlines()[-1]) == (status, message)
    assert "90.0%" in done.stdout


@pytest.mark.parametrize(
    ("rates", "expected"),
    [
        ([(5, 0), (5, 0), (5, 5)], "5 0 0.0% too few pairs"),
        ([(0, 5)], "0 5 inf% too few pairs"),
        ([(5, None), (5, 5)], "5 5 100.0% too few pairs (a figure is missing in 1 of 2 pairs)"),
        ([(5, None)], "- - - - (a figure is missing in 1 of 1 pairs)"),
    ],
)
def test_a_zero_or_missing_figure_is_not_hidden(rates, expected):
    pairs = [[{} if r is None else {"a": {"acked_per_s": r}} for r in pair] for pair in rates]
    _, line = compare.table(pairs)
    assert " ".join(line.split()) == f"a acks/s {expected}"


def test_a_missing_program_is_refused_before_the_first_round(tmp_path):
    done = run(program(tmp_path, "base", 1), tmp_path / "absent")
    assert done.returncode == 2
    assert "absent is not an executable file" in done.stderr
    assert not (tmp_path / "calls").exists()


def test_help_among_the_arguments_prints_the_options_of_both_commands():
    done = run("/bin/false", "/bin/echo", "--", "--help", "a")
    assert done.returncode == 0
    assert "--pairs PAIRS" in done.stdout
    assert done.stdout.endswith("\nbench --help\n")
