"""Prints the licences of everything that the program includes. Fails if one is missing.

ROCKSDB_LIB_DIR names the RocksDB archive that the program was linked with (scripts/env.sh).
"""

import json
import os
import re
import subprocess
import sys
import textwrap
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
LICENCE_NAME = re.compile(r"(licen[cs]e|copying|copyright|notice|unlicense)", re.IGNORECASE)
SOURCE_SUFFIXES = {".rs", ".js", ".ts", ".py", ".sh"}
# Licence files in a crate that do not apply: that code is not linked, or we use its other licence.
UNUSED = re.compile(r"GPL|^rocksdb/COPYING$|^liblz4/(LICENSE$|contrib/|examples/|programs/|tests/)")

# A component's name, and its licence files.
Component = tuple[str, list[Path]]


def output(*command: str) -> str:
    return subprocess.run(command, cwd=ROOT, check=True, stdout=subprocess.PIPE, text=True).stdout


def licence_files(folder: Path) -> list[Path]:
    return [
        path
        for path in sorted(folder.rglob("*"))
        if path.is_file()
        and LICENCE_NAME.match(path.name)
        and path.suffix not in SOURCE_SUFFIXES
        and not UNUSED.search(str(path.relative_to(folder)))
    ]


def crates() -> Iterator[Component]:
    """Yields the linked crates, with the C libraries that they bundle."""
    selection = ["--package=accord", "--edges=normal,no-proc-macro", "--prefix=none"]
    tree = output("cargo", "tree", "--locked", *selection)
    linked = {tuple(line.split()[:2]) for line in tree.splitlines()}
    host = output("rustc", "--print", "host-tuple").strip()
    metadata = output(
        "cargo", "metadata", "--locked", "--format-version=1", f"--filter-platform={host}"
    )
    for crate in json.loads(metadata)["packages"]:
        if crate["source"] and (crate["name"], f"v{crate['version']}") in linked:
            files = licence_files(Path(crate["manifest_path"]).parent)
            # Some crates ship no licence file. The Apache licence has no line for the owner.
            if not files and "Apache-2.0" in re.split(r" OR |/", crate["license"] or ""):
                files = [ROOT / "LICENSE"]
            yield f"{crate['name']} {crate['version']} ({crate['license']})", files


def components() -> Iterator[Component]:
    yield "the Rust standard library (MIT OR Apache-2.0)", [ROOT / "LICENSE"]
    yield from crates()
    # A compiled archive has no such folder. Its sources are all in the crate librocksdb-sys.
    for file in sorted(Path(os.environ["ROCKSDB_LIB_DIR"]).glob("licences/*")):
        yield f"{file.name} (in the RocksDB archive)", [file]
    for library in sorted((ROOT / "web" / "vendor").iterdir()):
        if library.suffix == ".js" or (library.is_dir() and library.name != "node_modules"):
            yield f"{library.name} (in the web page)", licence_files(library)


def main() -> None:
    users: dict[str, list[str]] = {}
    for name, files in components():
        if not files:
            sys.exit(f"notices: {name} has no licence file")
        for file in files:
            text = textwrap.dedent(file.read_text(errors="replace")).strip("\n")
            if name not in users.setdefault(text, []):
                users[text].append(name)
    print("Accord includes the software below. Each list of components precedes their licence.")
    for text, names in users.items():
        print("", "=" * 80, *names, "-" * 80, text, sep="\n")


if __name__ == "__main__":
    main()
