"""The alert rules and the dashboard in deploy/."""

import json
import re
import ssl
import urllib.request
from pathlib import Path

from support import ROOT, Chat, free_ports, need, program, run, running, until

ALERTS = ROOT / "deploy" / "alerts.yml"
DASHBOARD = ROOT / "deploy" / "dashboard.json"
# The words in our queries that are not metrics of a node. Prometheus adds `up` itself.
NOT_METRICS = {"and", "or", "up"}


def dashboard_queries() -> list[str]:
    panels = json.loads(DASHBOARD.read_text())["panels"]
    queries = [target["expr"] for panel in panels for target in panel.get("targets", [])]
    return [query.replace("$__rate_interval", "1m") for query in queries]


def metrics_in(query: str) -> set[str]:
    without_labels = re.sub(r"\{.*?\}|\[.*?\]|\bby \(.*?\)", "", query)
    return set(re.findall(r"\b[a-z_]\w*\b(?! *\()", without_labels)) - NOT_METRICS


def test_every_metric_exists(tmp_path: Path) -> None:
    queries = dashboard_queries() + re.findall(r"expr: (.*)", ALERTS.read_text())
    named = {name for query in queries for name in metrics_in(query)}
    named |= set(re.findall(r"label_values\((\w+)", DASHBOARD.read_text()))
    assert {"accord_ready", "accord_fsync_seconds_bucket", "process_open_fds"} <= named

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

        def missing() -> set[str]:
            page = urllib.request.urlopen(f"{url}/metrics", context=context).read().decode()
            return named - set(re.findall(r"^\w+", page, re.MULTILINE))

        # A node needs a moment to measure the round trip to its peer.
        until("there is a round trip", lambda: "accord_peer_round_trip_seconds" not in missing())
        until("a subscription is behind", lambda: "accord_subscription" not in str(missing()))
        assert missing() == set()


def test_promtool_accepts_the_rules() -> None:
    need("promtool")
    run("promtool", "check", "rules", ALERTS)
    run("promtool", "test", "rules", Path(__file__).with_name("alerts.test.yml"))


def test_promtool_accepts_the_queries_of_the_dashboard(tmp_path: Path) -> None:
    need("promtool")
    rules = [{"record": f"q{i}", "expr": query} for i, query in enumerate(dashboard_queries())]
    (tmp_path / "rules.json").write_text(json.dumps({"groups": [{"name": "a", "rules": rules}]}))
    assert f"{len(rules)} rules found" in run("promtool", "check", "rules", tmp_path / "rules.json")
