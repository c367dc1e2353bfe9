#!/usr/bin/env python3
"""times.py TARGET_DIR: lists the compile time of each crate and the run time of each test.

The times come from the builds and the logs of `make run`, `make test` and `make test-all`.
"""

import json
import re
import sys
from pathlib import Path

# A test's line in the output of cargo-nextest, pytest and node --test.
RESULTS = [
    r"^ *(?:PASS|FAIL|LEAK|TIMEOUT) \[ *(?P<time>[\d.]+)(?P<unit>s)\] \(.*?\) (?P<name>.+)$",
    r"^(?P<time>[\d.]+)(?P<unit>s) call +(?P<name>.+)$",
    r"^ *[✔✖] (?P<name>.+) \((?P<time>[\d.]+)(?P<unit>ms)\)$",
]


def compile_times(target: Path) -> dict[str, dict[str, float]]:
    """Returns, for each build, the seconds that each crate took when it was last compiled."""
    builds: dict[str, dict[str, float]] = {}
    for folder in [target, target / "sim"]:
        for report in sorted(folder.glob("cargo-timings/cargo-timing-*.html")):
            text = report.read_text()
            profile = re.search(r"Profile:</td>\s*<td>(\w+)", text)
            units = re.search(r"const UNIT_DATA = (\[.*?\]);$", text, re.DOTALL | re.MULTILINE)
            if not profile or not units:
                sys.exit(f"times: {report} has an unknown format")
            times = builds.setdefault(profile[1] if folder == target else "sim", {})
            for unit in json.loads(units[1]):
                if unit["duration"]:
                    times[f"{unit['name']} {unit['version']}{unit['target']}"] = unit["duration"]
    return builds


def run_times(log: str) -> dict[str, float]:
    return {
        found["name"]: float(found["time"]) / (1000 if found["unit"] == "ms" else 1)
        for pattern in RESULTS
        for found in re.finditer(pattern, log, re.MULTILINE)
    }


def main(target: Path) -> None:
    tables = {f"build {name}": times for name, times in compile_times(target).items()}
    for log in sorted(target.glob("test*-logs/*.log")):
        title = f"make {log.parent.name.removesuffix('-logs')}, suite {log.stem}"
        tables[title] = run_times(log.read_text(errors="replace"))
    if not any(tables.values()):
        sys.exit("times: nothing was measured yet; run make test first")
    for title, times in tables.items():
        if times:
            print(f"== {title}: {len(times)} in {sum(times.values()):.0f} s")
        for name, seconds in sorted(times.items(), key=lambda item: -item[1]):
            print(f"{seconds:8.2f} s  {name}")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
