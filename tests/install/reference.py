"""Generates the pages of docs/reference from the program and its source.

Declarations are found by pattern in all Rust files, so they can move between files and crates.
"""

import functools
import math
import re
import tomllib
from collections.abc import Iterable, Iterator
from http import HTTPStatus
from pathlib import Path
from typing import Any

from support import ROOT, program, run

TEMPLATES = Path(__file__).with_name("templates")
NOTICE = "<!-- Generated. docs/internals/tests.md explains how to change this page. -->"
# By the word in a constant's name.
UNITS = {
    "BYTES": {"MiB": 1 << 20, "KiB": 1 << 10, "bytes": 1},
    "MS": {"h": 3_600_000, "min": 60_000, "s": 1_000, "ms": 1},
}


def command_line() -> str:
    intro = (
        "[Shell scripts](../build/scripts.md) has examples and the exit codes. "
        "The connection options are shown once, under [`accord status`](#accord-status)."
    )
    return page("Command line", intro, *help_sections([]))


def configuration() -> str:
    """Describes every key that a node accepts with its comment in cluster.toml."""
    example = (ROOT / "cluster.toml").read_text()
    described = described_keys(example)
    declared = dict(declared_keys(""))
    names = {f"{section}.{key}" for section, keys in described.items() for key in keys if key}
    assert names == set(declared), f"cluster.toml and the source differ in {names ^ set(declared)}"

    parts = [prose(example[example.index("# Flags") : example.index("# ----")].splitlines())]
    for section, keys in described.items():
        heading, intro = keys.pop("")
        rows = []
        for key, (value, comment) in keys.items():
            assert comment, f"{section}.{key} has no comment in cluster.toml"
            default = declared[f"{section}.{key}"]
            # An optional field gets its default after parsing, so only its comment states it.
            if not default and (stated := re.search(r" The default is (\d+|true)\.", comment)):
                default, comment = stated[1], comment.replace(stated[0], "")
            shown = "" if value == default else f" Example: `{value}`."
            rows.append((f"`{key}`", default, comment + shown))
        parts += [f"## `{heading}`", intro, table("key | default | meaning", rows)]
    return page("Configuration", "These are the keys of `cluster.toml`.", *parts)


def metrics(scraped: str) -> str:
    rows = []
    for name, text, kind in re.findall(r"^# HELP (\w+) (.*)\n# TYPE \1 (\w+)", scraped, re.M):
        samples = "".join(re.findall(rf"^{name}(?:_count)?(\{{.*\}})", scraped, re.M))
        labels = dict.fromkeys(re.findall(r'(\w+)="', samples))
        rows.append((f"`{name}`", kind, ", ".join(f"`{label}`" for label in labels), text))
    assert len(rows) == scraped.count("# TYPE ")
    intro = (TEMPLATES / "metrics.md.in").read_text()
    return page("Metrics", intro, table("metric | type | labels | meaning", sorted(rows)))


def problems() -> str:
    remedies = tomllib.loads((TEMPLATES / "problems.toml").read_text())
    kinds = set(find(r'Kind::new\(\s*"([a-z-]+)",\s*StatusCode::(\w+),\s*"(.*?)"'))
    differing = {kind[0] for kind in kinds} ^ set(remedies)
    assert not differing, f"problems.toml and the source differ in {differing}"
    codes = {"PAYLOAD_TOO_LARGE": 413, **HTTPStatus.__members__}
    rows = [(f"{codes[code]:d}", f"`{name}`", title, remedies[name]) for name, code, title in kinds]
    intro = (
        "A REST error is `application/problem+json`, and its `type` is `/problems/NAME`. "
        "An [`error` frame](protocol.md#errors) has that value in `problem`."
    )
    health = [
        (f"`{code}`", action.replace("{node}", "N").replace('\\"', '"'))
        for code, action in find(r'\w+ "([a-z-]+)": "(.*)",', "pub enum ProblemCode")
    ]
    return page(
        "Problem types",
        intro,
        table("status | name | title | what to do", sorted(rows)),
        "## Problems of the cluster",
        "These codes are in `problem_details` of `/api/cluster`, and in `accord_problems`.",
        table("code | next step", sorted(health)),
    )


def limits() -> str:
    """Fills in `{section.key}`, `{CONSTANT}`, and `{CONSTANT near TEXT}`.

    The last form selects among constants of the same name, by another text in their file.
    """
    defaults = dict(declared_keys(""))

    def fill(match: re.Match[str]) -> str:
        name, _, near = match[1].partition(" near ")
        if name in defaults:
            return f"{quantity(name.upper(), defaults[name])} (`{name}`)"
        found = find(rf"const ({name}): \w+ = (.*);", near)
        values = {quantity(*constant) for constant in found}
        assert len(values) == 1, f"{match[0]} needs one value, and has {values}"
        return values.pop()

    return page("Limits", re.sub(r"\{(.*?)\}", fill, (TEMPLATES / "limits.md.in").read_text()))


def help_sections(command: list[str]) -> Iterator[str]:
    text = re.sub(r" +$", "", run(program(), *command, "--help"), flags=re.M)
    if command != ["status"]:
        text = re.sub(r"^Connection:\n( .*\n|\n)*", "Connection: as for status\n", text, flags=re.M)
        text = re.sub(r"^A token or API key is read .*\n+Exit codes: .*\n", "", text, flags=re.M)
    yield f"## {' '.join(['accord', *command])}\n```text\n{text}```"
    for listing in re.findall(r"^Commands:\n(.*?)\n\n", text, re.M | re.S):
        for name in re.findall(r"^  (?!help\b)([a-z-]+)", listing, re.M):
            yield from help_sections([*command, name])


def described_keys(example: str) -> dict[str, dict[str, tuple[str, str]]]:
    """Returns each section's keys with their first value and comment. The key "" is its heading."""
    sections: dict[str, dict[str, tuple[str, str]]] = {}
    comment: list[str] = []
    for line in example.splitlines():
        if heading := re.fullmatch(r"(?:# )?(\[+([\w.]+)\]+)", line):
            keys = sections.setdefault(heading[2], {"": (heading[1], prose(comment))})
        elif key := re.fullmatch(r"(?:# )?(\w+) = (.*)", line):
            keys.setdefault(key[1], (key[2], prose(comment)))
        elif line:
            comment.append(line)
            continue
        comment = []
    return sections


def declared_keys(prefix: str, struct: str = "File") -> Iterator[tuple[str, str]]:
    """Yields each key below the struct, with its default if `impl Default` has a literal one."""
    defaults = default_fields(struct)
    fields = re.sub(r"#\[serde\(skip\)\]\n.*", "", strict_structs()[struct])
    for key, kind in re.findall(r"^ +(?:pub\S* )?(\w+): .*?(\w+)>*,$", fields, re.M):
        if kind in strict_structs():
            yield from declared_keys(f"{prefix}{key}.", kind)
        else:
            yield prefix + key, literal(defaults.get(key, ""))


def literal(expression: str) -> str:
    """Converts a Rust expression to TOML. Returns "" unless it has a plain value."""
    if expression[:1].isdigit():
        return str(number(expression))
    if variant := re.fullmatch(r"\w+::([A-Z]\w+)", expression):
        return f'"{variant[1].lower()}"'
    if borrowed := re.fullmatch(r"(\w+)\.(\w+)", expression):
        return literal(default_fields(borrowed[1].title())[borrowed[2]])
    plain = re.match(r'".*"|true|false', expression)
    return plain[0] if plain else ""


def default_fields(struct: str) -> dict[str, str]:
    body = "".join(find(rf"(?s)impl Default for {struct} \{{(.*?)\n\}}"))
    return dict(re.findall(r"^ +(\w+): (.*),$", body, re.M))


@functools.cache
def strict_structs() -> dict[str, str]:
    return dict(find(r"(?s)deny_unknown_fields[^{;]*?struct (\w+) \{(.*?)\n\}"))


def quantity(name: str, expression: str) -> str:
    if seconds := re.fullmatch(r"Duration::from_secs\((\d+)\)", expression):
        return f"{seconds[1]} s"
    value = number(expression)
    for word in name.split("_"):
        for unit, size in UNITS.get(word, {}).items():
            if value % size == 0:
                return f"{value // size:,} {unit}"
    return f"{value:,}"


def number(expression: str) -> int:
    product, _, shift = expression.partition("<<")
    return math.prod(map(int, product.split("*"))) << int(shift or 0)


def find(pattern: str, near: str = "") -> list[Any]:
    """Applies `re.findall` to the Rust files that contain `near`."""
    return [match for text in sources() if near in text for match in re.findall(pattern, text)]


@functools.cache
def sources() -> list[str]:
    paths = (ROOT / name for name in tracked("*.rs", ":!*tests/*", ":!*benches/*"))
    return [path.read_text() for path in paths]


def tracked(*patterns: str) -> list[str]:
    """Lists the repository's files, including new ones that are not ignored."""
    names = run("git", "ls-files", "-co", "--exclude-standard", "--", *patterns, cwd=ROOT)
    return [name for name in names.splitlines() if (ROOT / name).exists()]


def prose(comment: list[str]) -> str:
    text = " ".join(word for line in comment for word in line.lstrip("# -").split())
    text = re.sub(r"\$\{\w+\}", r"`\g<0>`", text)
    return re.sub(r"docs/(\S+\.md)", r"[\1](../\1)", text)


def table(header: str, rows: Iterable[tuple[str, ...]]) -> str:
    lines = [f"| {header} |", "|---" * (header.count("|") + 1) + "|"]
    return "\n".join(lines + [f"| {' | '.join(row)} |" for row in rows])


def page(title: str, *parts: str) -> str:
    return "\n\n".join([NOTICE, f"# {title}", *(part.strip() for part in parts if part)]) + "\n"
