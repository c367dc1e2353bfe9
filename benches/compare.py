#!/usr/bin/env python3
"""Runs `accord bench` of two builds in alternating pairs, and prints the ratios of their results.

A machine's speed drifts, so each run is compared only with its neighbor, and the order within a
pair alternates. The confidence interval comes from the sign test, which assumes no distribution.
"""

import argparse
import itertools
import json
import math
import os
import signal
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

CONFIDENCE = 0.95
# The fields of `accord bench --json` to compare, with their labels.
FIELDS = {
    "acked_per_s": "acks/s",
    "server_us_per_ack": "CPU µs/ack",
    "ack_p50_ms": "ack p50 ms",
    "delivery_p50_ms": "delivery p50 ms",
}

# The rows of one run, by the letter of their case. Older builds report no names.
Run = dict[str, dict[str, Any]]
Pair = tuple[Run, Run]


class RoundError(Exception):
    """A round gave no valid figures."""


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "--pairs",
        type=positive,
        default=10,
        help="number of pairs of runs; an interval needs at least 6 (default: %(default)s)",
    )
    parser.add_argument("base", type=executable, help="the accord program to compare with")
    parser.add_argument("new", type=executable, help="the accord program to judge")
    parser.add_argument(
        "arguments",
        nargs="*",
        default=[],
        help="cases and options of accord bench, after --; this script sets --rounds and --json",
    )
    options = parser.parse_args()
    if {"-h", "--help"} & set(options.arguments):
        print(parser.format_help(), flush=True)
        sys.exit(subprocess.run([options.new.absolute(), "bench", "--help"]).returncode)

    pairs: list[Pair] = []
    try:
        for number in range(options.pairs):
            print(f"pair {number + 1} of {options.pairs}", file=sys.stderr)
            order = -1 if number % 2 else 1
            programs = [options.base, options.new][::order]
            base, new = [measure(program, options.arguments) for program in programs][::order]
            pairs.append((base, new))
    except KeyboardInterrupt:
        print(f"interrupted after {len(pairs)} of {options.pairs} pairs", file=sys.stderr)
        sys.exit(128 + signal.SIGINT)
    except RoundError as error:
        sys.exit(f"{error}\nstopped after {len(pairs)} of {options.pairs} pairs")
    finally:
        if pairs:
            print("\n".join(table(pairs)), flush=True)


def positive(text: str) -> int:
    if (number := int(text)) < 1:
        raise argparse.ArgumentTypeError("must be at least 1")
    return number


def executable(text: str) -> Path:
    if not (Path(text).is_file() and os.access(text, os.X_OK)):
        raise argparse.ArgumentTypeError(f"{text} is not an executable file")
    return Path(text)


def measure(program: Path, arguments: Sequence[str]) -> Run:
    """Runs one round. Raises RoundError if it fails its own checks."""
    with tempfile.TemporaryDirectory() as folder:
        results = Path(folder, "results.jsonl")
        command = [program.absolute(), "bench", "--rounds", "1", "--json", results, *arguments]
        try:
            process = subprocess.Popen(
                list(map(str, command)),
                stdout=subprocess.DEVNULL,
                stderr=subprocess.PIPE,
                text=True,
            )
        except OSError as error:
            raise RoundError(f"cannot run {program}: {error.strerror}") from error
        try:
            _, errors = process.communicate()
        except KeyboardInterrupt:
            # subprocess.run would kill the benchmark before it has deleted its cluster's data.
            process.send_signal(signal.SIGINT)
            process.communicate()
            raise
        if process.returncode != 0:
            status = process.returncode
            raise RoundError(f"{program} failed with status {status}:\n{errors.rstrip()}")
        rows = [json.loads(line) for line in results.read_text().splitlines()]
    return {row["case"]: row for row in rows if "case" in row}


def table(pairs: Sequence[Pair]) -> Iterator[str]:
    row = "{:<20}{:<17}{:>10}{:>10}{:>10}   {}".format
    yield row("case", "median of", "base", "new", "new/base", f"{CONFIDENCE:.0%} interval")
    cases = {case: first for run in pairs[0] for case, first in run.items()}
    for (case, first), (field, label) in itertools.product(cases.items(), FIELDS.items()):
        found = [[run.get(case, {}).get(field) for run in pair] for pair in pairs]
        if not any(map(any, found)):
            continue
        values = [pair for pair in found if None not in pair]
        line = row(first.get("name", case), label, *columns(values))
        missing = len(found) - len(values)
        yield (
            f"{line} (a figure is missing in {missing} of {len(found)} pairs)" if missing else line
        )


def columns(values: Sequence[Sequence[Any]]) -> list[str]:
    """Returns the median of each build, the median ratio, and its interval."""
    if not values:
        return ["-"] * 4
    ratios = [ratio(base, new) for base, new in values]
    bounds = median_interval(ratios)
    return [
        *(rounded(statistics.median(side)) for side in zip(*values, strict=True)),
        f"{statistics.median(ratios):.1%}",
        "{:.1%} to {:.1%}".format(*bounds) if bounds else "too few pairs",
    ]


def ratio(base: float, new: float) -> float:
    if base == 0:
        return math.inf if new else 1.0
    return new / base


def median_interval(values: Sequence[float]) -> tuple[float, float] | None:
    """Returns the narrowest symmetric pair of ranks that holds the true median with CONFIDENCE."""
    ordered, count = sorted(values), len(values)
    bounds, outside = None, 0
    for rank in range(count // 2):
        outside += 2 * math.comb(count, rank)
        if outside > (1 - CONFIDENCE) * 2**count:
            break
        bounds = ordered[rank], ordered[-1 - rank]
    return bounds


def rounded(value: float) -> str:
    return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"


if __name__ == "__main__":
    main()
