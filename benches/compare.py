#!/usr/bin/env python3
"""Runs `accord bench` of two builds in alternating pairs, and prints the ratios of their results.

A machine's speed drifts, so each run is compared only with its neighbor, and the order within a
pair alternates. The confidence interval comes from the sign test, which assumes no distribution.
"""

import argparse
import itertools
import json
import math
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


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--pairs", type=positive, default=10)
    parser.add_argument("base", type=Path, help="the accord program to compare with")
    parser.add_argument("new", type=Path, help="the accord program to judge")
    parser.add_argument("arguments", nargs="*", help="cases and options of accord bench, after --")
    options = parser.parse_args()

    pairs = []
    for number in range(options.pairs):
        print(f"pair {number + 1} of {options.pairs}", file=sys.stderr)
        order = -1 if number % 2 else 1
        programs = [options.base, options.new][::order]
        base, new = [measure(program, options.arguments) for program in programs][::order]
        pairs.append((base, new))
    print("\n".join(table(pairs)))


def positive(text: str) -> int:
    if (number := int(text)) < 1:
        raise argparse.ArgumentTypeError("must be at least 1")
    return number


def measure(program: Path, arguments: Sequence[str]) -> Run:
    """Runs one round. Exits if the run fails its own checks, because its figures are invalid."""
    with tempfile.TemporaryDirectory() as folder:
        results = Path(folder, "results.jsonl")
        command = [program.absolute(), "bench", "--rounds", "1", "--json", results, *arguments]
        try:
            done = subprocess.run(list(map(str, command)), capture_output=True, text=True)
        except OSError as error:
            sys.exit(f"cannot run {program}: {error.strerror}")
        if done.returncode != 0:
            sys.exit(f"{program} failed with status {done.returncode}:\n{done.stderr}")
        rows = [json.loads(line) for line in results.read_text().splitlines()]
    return {row["case"]: row for row in rows if "case" in row}


def table(pairs: Sequence[Pair]) -> Iterator[str]:
    row = "{:<20}{:<17}{:>10}{:>10}{:>10}   {}".format
    yield row("case", "median of", "base", "new", "new/base", f"{CONFIDENCE:.0%} interval")
    for (case, first), (field, label) in itertools.product(pairs[0][1].items(), FIELDS.items()):
        found = [[run.get(case, {}).get(field, 0) for run in pair] for pair in pairs]
        values = [pair for pair in found if all(pair)]
        if not values:
            continue
        ratios = [new / base for base, new in values]
        bounds = median_interval(ratios)
        yield row(
            first.get("name", case),
            label,
            *(rounded(statistics.median(side)) for side in zip(*values, strict=True)),
            f"{statistics.median(ratios):.1%}",
            "{:.1%} to {:.1%}".format(*bounds) if bounds else "too few pairs",
        )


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
