"""The manual's links and generated pages. UPDATE_REFERENCE=1 rewrites those pages."""

import os
import re
import sys
from collections.abc import Callable, Iterable
from pathlib import Path

import pytest

import reference
from support import ROOT, run


def check_generated(name: str, text: str) -> None:
    path = ROOT / "docs" / "reference" / f"{name}.md"
    if os.environ.get("UPDATE_REFERENCE"):
        path.write_text(text)
    stale = f"{path} is stale. Run: UPDATE_REFERENCE=1 tests/install/check test_manual.py"
    assert path.read_text().splitlines() == text.splitlines(), stale


def without_code(page: Path) -> str:
    return re.sub(r"^ *```.*?^ *```", "", page.read_text(), flags=re.M | re.S)


def anchors(page: Path) -> set[str]:
    titles = re.findall(r"^#+ (.*)", without_code(page), re.M)
    return {re.sub(r"[^\w\- ]", "", title.lower()).replace(" ", "-") for title in titles}


def dead_links(pages: Iterable[Path]) -> list[str]:
    dead = []
    for page in pages:
        for link in re.findall(r"\]\((?!https?:)([^)\s]+)\)", without_code(page)):
            file, _, anchor = link.partition("#")
            target = page.parent / file if file else page
            if not target.exists() or (anchor and anchor not in anchors(target)):
                dead.append(f"{page}: {link}")
    return dead


@pytest.mark.parametrize(
    "generate",
    [reference.command_line, reference.configuration, reference.problems, reference.limits],
)
def test_the_reference_is_current(generate: Callable[[], str]) -> None:
    check_generated(generate.__name__.replace("_", "-"), generate())


def test_the_list_of_metrics_is_current(scraped_metrics: str) -> None:
    check_generated("metrics", reference.metrics(scraped_metrics))


def test_dead_files_and_anchors_are_found(tmp_path: Path) -> None:
    page = tmp_path / "a.md"
    page.write_text("# A `b`\n```sh\n# c\n```\n[1](a.md#a-b) [2](#c) [3](b.md)")
    assert dead_links([page]) == [f"{page}: #c", f"{page}: b.md"]


def test_no_link_is_dead() -> None:
    assert dead_links(ROOT / name for name in reference.tracked("*.md")) == []


def test_no_link_of_the_packaged_manual_is_dead(tmp_path: Path) -> None:
    run(sys.executable, ROOT / "packaging" / "manual.py", tmp_path)
    assert "](docs/operate/install.md)" in (tmp_path / "README.md").read_text()
    assert dead_links(tmp_path.rglob("*.md")) == []


def test_comments_and_messages_name_existing_pages() -> None:
    found = run("git", "grep", "-IoE", r"docs/[a-z0-9/-]+\.md", cwd=ROOT).splitlines()
    assert [line for line in found if not (ROOT / line.split(":")[1]).exists()] == []


def test_every_alert_has_a_remedy() -> None:
    alerts = re.findall(r"alert: (\w+)", (ROOT / "deploy/alerts.yml").read_text())
    manual = (ROOT / "docs/operate/monitoring.md").read_text()
    assert re.findall(r"^\| `(Accord\w+)`", manual, re.M) == alerts


def test_only_the_page_on_upgrades_describes_earlier_versions() -> None:
    pages = reference.tracked(
        "README.md", "docs/*.md", "clients/*.md", ":!docs/adr", ":!docs/internals"
    )
    history = re.compile(r"feature level \d|older version", re.I)
    found = {name for name in pages if history.search(without_code(ROOT / name))}
    assert found <= {"docs/operate/upgrades.md"}
