"""manual.py FOLDER: copies the manual to FOLDER, with the files that it tells operators to use.

A link to any other file of the repository becomes plain text, so the copy has no dead link.
"""

import re
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
# LICENSE and CHANGELOG.md are no link targets, because the Debian package renames both.
PATTERNS = [
    "README.md",
    "cluster.toml",
    "docs/**/*.*",
    "benches/README.md",
    "web/README.md",
    "clients/*/*.md",
    "deploy/alerts.yml",
    "deploy/dashboard.json",
    "deploy/kubernetes/*.yaml",
    "deploy/kubernetes/*.toml",
]
LINK = re.compile(r"\[([^\[\]]*)\]\((?!https?:)([^)#\s]+)[^)\s]*\)")


def without_dead_links(page: Path, files: set[Path]) -> str:
    def replace(link: re.Match[str]) -> str:
        return link[0] if (page.parent / link[2]).resolve() in files else link[1]

    return LINK.sub(replace, page.read_text("utf-8"))


def main(folder: Path) -> None:
    files = {file for pattern in PATTERNS for file in ROOT.glob(pattern)}
    for file in files:
        copy = folder / file.relative_to(ROOT)
        copy.parent.mkdir(parents=True, exist_ok=True)
        is_page = file.suffix == ".md"
        copy.write_bytes(without_dead_links(file, files).encode() if is_page else file.read_bytes())


if __name__ == "__main__":
    main(Path(sys.argv[1]))
