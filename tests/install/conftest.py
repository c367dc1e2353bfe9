"""Fixtures that several test files share."""

import ssl
import urllib.request

import pytest

from support import Chat, free_ports, program, run, running, until


@pytest.fixture(scope="session")
def scraped_metrics(tmp_path_factory: pytest.TempPathFactory) -> str:
    """Returns the `/metrics` of a node on which every metric has a sample."""
    tmp_path = tmp_path_factory.mktemp("metrics")
    # Some metrics have samples only with TLS, an agent, a peer and a subscription that is behind.
    api, peer = free_ports(2)
    hosts = ["127.0.0.1", "127.0.0.2"]
    ports = ["--api-port", str(api), "--peer-port", str(peer)]
    run(program(), "init", "--hosts", *hosts, *ports, "--data-dir", "data", cwd=tmp_path)
    one, two = (tmp_path / "cluster" / host for host in hosts)
    with (
        running(program(), "serve", "--node", 1, cwd=one),
        running(program(), "serve", "--node", 2, cwd=two),
    ):
        url, ca = f"https://127.0.0.1:{api}", str(one / "ca.pem")
        token = run(program(), "token", "--user", "ada", "--allow", "manage", cwd=one)
        env = {"ACCORD_URLS": url, "ACCORD_CA_FILE": ca, "ACCORD_TOKEN": token}
        chat = Chat([program()], env)
        chat.wait_until_healthy()
        run(program(), "subscriptions", "create", "search", env=env)
        chat.create()
        # Of two channels, one is led by each node.
        run(program(), "channels", "Sample", "--create", "random", env=env)
        context = ssl.create_default_context(cafile=ca)

        page = ""

        def is_complete() -> bool:
            nonlocal page
            page = urllib.request.urlopen(f"{url}/metrics", context=context).read().decode()
            names = [line.split()[2] for line in page.splitlines() if line.startswith("# TYPE")]
            return all(f"\n{name}" in page for name in names)

        # A node needs a moment to measure the round trip to its peer, and the subscription's lag.
        until("every metric has a sample", is_complete)
        return page
