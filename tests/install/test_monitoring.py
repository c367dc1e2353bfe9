"""The alert rules and the dashboard in deploy/."""

import json
import re
from pathlib import Path

from support import ROOT, need, run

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


def test_every_metric_exists(scraped_metrics: str) -> None:
    queries = dashboard_queries() + re.findall(r"expr: (.*)", ALERTS.read_text())
    named = {name for query in queries for name in metrics_in(query)}
    named |= set(re.findall(r"label_values\((\w+)", DASHBOARD.read_text()))
    assert {"accord_ready", "accord_fsync_seconds_bucket", "process_open_fds"} <= named
    assert named - set(re.findall(r"^\w+", scraped_metrics, re.MULTILINE)) == set()


def test_promtool_accepts_the_rules() -> None:
    need("promtool")
    run("promtool", "check", "rules", ALERTS)
    run("promtool", "test", "rules", Path(__file__).with_name("alerts.test.yml"))


def test_promtool_accepts_the_queries_of_the_dashboard(tmp_path: Path) -> None:
    need("promtool")
    rules = [{"record": f"q{i}", "expr": query} for i, query in enumerate(dashboard_queries())]
    (tmp_path / "rules.json").write_text(json.dumps({"groups": [{"name": "a", "rules": rules}]}))
    assert f"{len(rules)} rules found" in run("promtool", "check", "rules", tmp_path / "rules.json")
