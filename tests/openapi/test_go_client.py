"""oapi-codegen generates a Go client from the description, and that client works."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

import cluster

MODULE = Path(__file__).parent / "go"
# The first run downloads and compiles the generator.
RUN_S_MAX = 900


def test_a_generated_go_client_works(request):
    if not shutil.which("go"):
        if skipped := os.environ.get("ACCORD_SKIPPED"):
            with open(skipped, "a") as file:
                print("the generated Go client: it needs Go", file=file)
        pytest.skip("Go is not installed")
    subprocess.run(["go", "generate"], cwd=MODULE, check=True, timeout=RUN_S_MAX)
    environment = os.environ | {"ACCORD_URL": request.getfixturevalue("url"), "ACCORD_TOKEN": cluster.KEY}
    # Optimizing 40,000 generated lines would take longer than the tests.
    command = ["go", "test", "-count=1", "-vet=off", "-gcflags=-N -l"]
    subprocess.run(command, cwd=MODULE, env=environment, check=True, timeout=RUN_S_MAX)
