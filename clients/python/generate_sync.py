#!/usr/bin/env python3
"""Generates the blocking API from the async one. With --check, it only reports stale files.

Each class `X` in `_sync*.py` ends with MARKER and a wrapper for each public member of `AsyncX`.
A member that needs more than a wrapper is written by hand, above the marker.
"""

import ast
import re
import subprocess
import sys
from functools import cache
from pathlib import Path

HERE = Path(__file__).resolve().parent
PACKAGE = HERE / "src/accord_client"
MARKER = "    # generate_sync.py writes the rest of this class. Do not edit it."
# These arguments may be generators, which must run on the caller's thread.
ARGUMENTS = {"mentions": "name_list(mentions)", "messages": "message_list(messages)"}

Function = ast.FunctionDef | ast.AsyncFunctionDef


def main() -> None:
    for path in sorted(PACKAGE.glob("_sync*.py")):
        current = path.read_text("utf-8")
        wanted = tidy(generate(current), path)
        if wanted != current:
            if "--check" in sys.argv:
                sys.exit(f"{path.name} is stale: run clients/python/generate_sync.py")
            path.write_text(wanted, "utf-8")


def generate(source: str) -> str:
    lines, module = source.splitlines(), ast.parse(source)
    imports: list[str] = []
    for blocking in reversed([it for it in module.body if isinstance(it, ast.ClassDef)]):
        original, its_module = find_class(f"Async{blocking.name}")
        start = lines.index(MARKER, blocking.lineno) + 1
        written = {it.name for it in methods(blocking) if it.lineno < start}
        for base in blocking.bases:
            written |= {it.name for it in methods(find_class(ast.unparse(base).split("[")[0])[0])}
        missing = [it for it in methods(original) if it.name not in written]
        inner = inner_object(blocking)
        lines[start : blocking.end_lineno] = [wrapper(it, inner) for it in missing]
        imports += [ast.unparse(it) for it in its_module.body if isinstance(it, ast.ImportFrom)]
    # `tidy` removes the imports that no wrapper needs.
    lines.insert(module.body[1].lineno - 1, "\n".join(imports))
    return "\n".join(lines)


def wrapper(method: Function, inner: str) -> str:
    assert method.returns, f"{method.name} has no return type"
    assert method.args.vararg is method.args.kwarg is None, f"write {method.name} by hand"
    returns = ast.unparse(method.returns)
    arguments = [ARGUMENTS.get(it.arg, it.arg) for it in method.args.args[1:]]
    arguments += [f"{it.arg}={ARGUMENTS.get(it.arg, it.arg)}" for it in method.args.kwonlyargs]
    call = f"{inner}.{method.name}({', '.join(arguments)})"
    match [ast.unparse(it) for it in method.decorator_list]:
        case ["property"]:
            decorator, body = "@property", f"return {inner}.{method.name}"
        case ["asynccontextmanager"]:
            handle = blocking_value("handle", returns.removeprefix("AsyncIterator[")[:-1])
            decorator = "@contextmanager"
            body = f"with self._loop.enter({call}) as handle: yield {handle}"
        case []:
            if isinstance(method, ast.AsyncFunctionDef):
                call = f"self._loop.run({call})"
            decorator = ""
            body = call if returns == "None" else f"return {blocking_value(call, returns)}"
        case _:
            sys.exit(f"write {method.name} by hand")
    docstring = ast.get_docstring(method, clean=False)
    assert docstring, f"{method.name} has no docstring"
    text = f'''
    {decorator}
    def {method.name}({ast.unparse(method.args)}) -> {returns}:
        """{docstring}"""
        {body}'''
    return re.sub(r"\bAsync(?=[A-Z])", "", text)


def blocking_value(value: str, kind: str) -> str:
    return f"{kind}(self._loop, {value})" if kind.startswith("Async") else value


def inner_object(blocking: ast.ClassDef) -> str:
    """Returns the attribute in which the constructor stores the async object."""
    source, kind = ast.unparse(blocking), f"Async{blocking.name}"
    values = "|".join([rf"{kind}\(.*", *re.findall(rf"(\w+): {kind}\b", source)])
    return str(re.findall(rf"(self\.\w+) = (?:{values})$", source, re.MULTILINE)[0])


def methods(cls: ast.ClassDef) -> list[Function]:
    return [it for it in cls.body if isinstance(it, Function) and not it.name.startswith("_")]


@cache
def find_class(name: str) -> tuple[ast.ClassDef, ast.Module]:
    sources = (path.read_text("utf-8") for path in PACKAGE.glob("*.py"))
    [module] = [ast.parse(it) for it in sources if re.search(rf"\nclass {name}\b", it)]
    [cls] = [it for it in module.body if isinstance(it, ast.ClassDef) and it.name == name]
    return cls, module


def tidy(source: str, path: Path) -> str:
    script = HERE / "../../scripts/venv.sh"
    venv = subprocess.check_output(
        [script, "python-client", "requirements-dev.txt"], cwd=HERE, text=True
    )
    fix = "check --fix-only --config lint.isort.split-on-trailing-comma=false --select"
    for step in (f"{fix} I", f"{fix} I,F401", "format"):
        command = [f"{venv.strip()}/bin/ruff", *step.split(), "--quiet", f"--stdin-filename={path}"]
        source = subprocess.check_output(command, input=source, cwd=HERE, encoding="utf-8")
    return source


if __name__ == "__main__":
    main()
