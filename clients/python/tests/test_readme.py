import re
import subprocess
import sys
from importlib import metadata, resources
from pathlib import Path

import pytest


# The limit is per program, because these take as long as ten tests.
@pytest.mark.timeout(0)
@pytest.mark.slow
def test_the_examples_run_as_printed(cluster):
    folder = Path(__file__).parent.parent
    readme = (folder / "README.md").read_text() + (folder / "API.md").read_text()
    readme = re.sub(r"http://127.0.0.1:808(\d)", lambda url: cluster.urls[int(url[1]) - 1], readme)
    # A loaded machine can exceed an example's own short timeout.
    readme = re.sub(r"timeout=\d+\)", "timeout=None)", readme)
    examples = re.findall(r"```python\n(.*?)```", readme, re.DOTALL)
    script, bot, events, changes, stream, worker, mail, state, private, logs = examples

    def run(code):
        command = [sys.executable, "-c", code]
        done = subprocess.run(command, capture_output=True, text=True, timeout=180)
        assert (done.returncode, done.stderr) == (0, "")
        return done.stdout

    assert run(script) == "1 sample-script ping\n2 sample-script bye\n"
    assert run(bot) == run(bot) == "answered with message 3\n"
    assert run(events).startswith("on node 1\naccord says ")
    assert run(changes) == "now: Lunch at 1?\n(Reaction(key='+1', count=1, me=True),)\n"
    assert run(stream) == "One token at a time\n"
    assert run(worker) == "Checking… Order 7 costs 12. Refunded.\n"
    assert run(mail) == "sample-script wrote One coffee\n"
    assert run(private) == "1 unread in plans\nThanks\n"
    assert run(state) == "{'moves': 1, 'turn': 'ada'}\n"
    assert run(logs) == "WARNING:root:the backup is late\n"


def test_the_package_is_typed_and_has_the_version_of_the_server(cluster):
    assert resources.files("accord_client").joinpath("py.typed").is_file()
    assert metadata.version("accord-client") == cluster.command("--version").split()[1]
