"""The path from `accord init` to production, run from the manual's code blocks.

The test performs the steps that the manual gives in prose, such as copying a file. In the blocks,
it changes only a node's id, where the manual says so, and Prometheus's intervals.
"""

import contextlib
import json
import re
import shlex
import shutil
import sys
import textwrap
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from certbot import Certbot
from machines import Machine, machine
from support import ROOT, mounted, need, network, run, running

NODES = {f"chat{n}.example": f"10.0.0.{n}" for n in range(1, 5)}
HOSTS = NODES | {"chat.example.org": "10.0.0.254", "app.example.org": "10.0.0.254"}
BROWSER = shutil.which("chromium-headless-shell") or "chromium"
CURL = "curl -sS --fail-with-body --cacert /etc/letsencrypt/root.pem"
HISTORY = 'accord tail "My app" general --after 0 --no-follow'
YES = "yes\n"

# The main file of nginx, which also serves the app.
NGINX = """
    user root; daemon off; master_process off; pid /var/nginx.pid;
    events {}
    http {
        include /etc/nginx/conf.d/*.conf;
        server {
            listen 443 ssl;
            server_name app.example.org;
            ssl_certificate /etc/letsencrypt/live/chat.example.org/fullchain.pem;
            ssl_certificate_key /etc/letsencrypt/live/chat.example.org/privkey.pem;
            root /var/home/app;
        }
    }
"""
# A user of the app's page, who quotes the first message in the form.
USER = """<script>
    new MutationObserver((_, observer) => {
        observer.disconnect();
        document.querySelector("input").value = `I see ${document.querySelector("li").textContent}`;
        document.querySelector("button").click();
    }).observe(document.querySelector("ol"), { childList: true });
</script>"""


def blocks(page: str, heading: str, language: str = "sh") -> list[str]:
    """Returns the code blocks between a heading and the next one."""
    [path] = (ROOT / "docs").glob(f"*/{page}.md")
    pattern = r"^#+ ([^\n]+)|^ *```(\w+)\n(.*?)^ *```"
    found, section = [], ""
    for title, kind, code in re.findall(pattern, path.read_text(), re.M | re.S):
        section = title or section
        if (section, kind) == (heading, language):
            found.append(textwrap.dedent(code))
    assert found, f"{path} has no {language} block under {heading!r}"
    return found


def block(page: str, heading: str, language: str = "sh") -> str:
    [code] = blocks(page, heading, language)
    return code


@dataclass
class Site:
    # The operator's machine, which also runs nginx, the app and Prometheus.
    admin: Machine
    nodes: dict[int, Machine]
    spare: Machine

    @property
    def config(self) -> Path:
        return self.admin.home / "cluster/chat1.example/cluster.toml"

    def install(self, node: Machine, files: str, script: str) -> None:
        """Copies files of `cluster/` to a machine, and runs a script beside the copies."""
        for file in (self.admin.home / "cluster").glob(files):
            shutil.copy(file, node.home)
        node.run(f"{script}rm ./*")

    def copy_config(self) -> None:
        for node in self.nodes.values():
            shutil.copyfile(self.config, node.root / "etc/accord/cluster.toml")

    def wait_until_healthy(self) -> None:
        self.admin.wait_for("accord status")


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    need("curl", "jq", "nginx", "prometheus", "setpriv", BROWSER)
    certbot = Certbot(tmp_path / "letsencrypt")
    certbot.issue("chat.example.org", "app.example.org")
    with network(list(NODES.values())) as (client, others), contextlib.ExitStack() as stack:
        machines = [
            stack.enter_context(machine(tmp_path / name, inside, HOSTS))
            for name, inside in zip(["admin", *NODES], [client, *others], strict=True)
        ]
        for each in machines:
            run("cp", "-a", certbot.folder, each.root / "etc")
        admin, *nodes, spare = machines
        yield Site(admin, dict(enumerate(nodes, 1)), spare)


@pytest.mark.timeout(900)
def test_the_manual_leads_to_production(site: Site) -> None:
    install(site)
    start_prometheus(site.admin)
    configure(site)
    start_nginx(site.admin)
    connect_the_app(site)
    add_a_node(site)
    renew_certificates(site)
    run_the_other_examples(site)
    lose_a_node(site)
    remove_a_node(site)
    back_up_and_restore(site)


def install(site: Site) -> None:
    init, start = blocks("install", "Three machines")
    site.admin.run(init)
    for node in site.nodes.values():
        site.install(node, f"{node.root.name}/*", start)
    site.admin.wait_for(block("install", "The admin shell"))
    assert not site.admin.attempt("env -u ACCORD_TOKEN accord servers")


def start_prometheus(admin: Machine) -> None:
    for file in [ROOT / "deploy/alerts.yml", admin.home / "cluster/ca.pem"]:
        shutil.copy(file, admin.home)
    intervals = "global: { scrape_interval: 2s, evaluation_interval: 1s }\n"
    (admin.home / "scrape.yml").write_text(intervals + block("monitoring", "Monitoring", "yaml"))
    admin.run("prometheus --config.file scrape.yml &>/var/log/prometheus.log &")


def configure(site: Site) -> None:
    """Applies the settings for the app, the proxy and the public certificate with one restart."""
    auth = block("your-app", "3. Allow your origin", "toml")
    site.config.write_text(
        site.config.read_text().replace("[auth]\n", auth)
        + block("network", "Reverse proxies", "toml")
        + block("network", "A public certificate", "toml")
    )
    site.copy_config()
    for node in site.nodes.values():
        node.run(block("network", "A public certificate"))
        node.run(block("install", "Changing the configuration"))
        node.run(block("security", "Security"))
        site.admin.run(f"{CURL} --connect-to ::{node.root.name}: https://chat.example.org:8081")
    site.wait_until_healthy()


def start_nginx(admin: Machine) -> None:
    admin.run("mkdir -p /etc/nginx/conf.d /var/{lib,log}/nginx app")
    folder = admin.root / "etc/nginx"
    shutil.copy(admin.home / "cluster/ca.pem", folder / "accord-ca.pem")
    (folder / "nginx.conf").write_text(NGINX)
    (folder / "conf.d/accord.conf").write_text(block("network", "Reverse proxies", "nginx"))
    admin.run("nginx -t; nginx -e stderr &>/var/log/nginx.log &")
    admin.wait_for(f"{CURL} https://chat.example.org")


def connect_the_app(site: Site) -> None:
    admin = site.admin
    admin.run(block("your-app", "1. Create a channel"))
    shutil.copy(site.config.with_name("token.secret"), admin.home)
    backend = block("your-app", "2. Sign tokens in your backend", "python")
    backend += "import json; print(json.dumps(chat_access('ada', 'Ada L.')))"
    admin.run(f"{shlex.join([sys.executable, '-c', backend])} >app/chat-access")
    token = json.loads((admin.home / "app/chat-access").read_text())["token"]
    proxy = "--urls https://chat.example.org --ca-file /etc/letsencrypt/root.pem"
    admin.run(f'ACCORD_TOKEN={token} accord send "My app" general Hello {proxy}')

    (admin.home / "app/index.html").write_text(block("your-app", "4. Add the page", "html") + USER)
    with running(
        *admin.network,
        *mounted(("ro", admin.root / "etc/hosts", "/etc/hosts")),
        *[BROWSER, "--headless", "--no-sandbox", "--disable-gpu", "--no-proxy-server"],
        *["--remote-debugging-port=0", f"--user-data-dir={admin.root}/browser"],
        # Chromium has no flag for another CA, and curl has verified the certificate.
        *["--ignore-certificate-errors", "--enable-logging=stderr", "https://app.example.org"],
    ):
        admin.wait_for(f"{HISTORY} | grep 'I see Ada L.: Hello'")


def add_a_node(site: Site) -> None:
    advice = site.admin.run(block("nodes", "Adding a node"))
    for part in ["--hosts chat4.example --join 4", "token.secret", 'api_listen = "0.0.0.0:8081"']:
        assert part in advice
    node = site.nodes[4] = site.spare
    node.run(block("network", "A public certificate"))
    site.install(node, "chat4.example/*", blocks("install", "Three machines")[1])
    site.admin.wait_for(f"{HISTORY} --urls https://chat4.example:8081 | grep Hello")
    site.admin.wait_for(block("nodes", "Adding and removing nodes"))


def renew_certificates(site: Site) -> None:
    issue, copy = blocks("network", "Renewing certificates")
    site.admin.run(issue)
    for n, node in site.nodes.items():
        site.install(node, f"node-{n}.*", copy)
    for node in site.nodes.values():
        node.wait_for("grep 'a new certificate is in use.*api' /var/log/accord.log")


def run_the_other_examples(site: Site) -> None:
    admin = site.admin
    admin.wait_for(block("troubleshooting", "Troubleshooting"))
    admin.run(blocks("upgrades", "Rolling upgrades")[1])
    for page, heading in [
        ("sizing", "Quotas and usage"),
        ("data", "Deletion and retention"),
        ("import", "Import and export"),
        ("recovery", "Scrubs and repairs"),
        ("recovery", "When replicas differ"),
        ("nodes", "Rebalancing"),
        ("nodes", "Changing the replication factor"),
        ("nodes", "Draining a node for maintenance"),
        ("backup", "Backup and restore"),
        ("backup", "Pruning"),
    ]:
        admin.run(block(page, heading))
    admin.run('accord channels "My app" --delete general --yes')
    admin.run(block("backup", "Recovering a deleted channel"))
    assert "Hello" in admin.run(HISTORY)


def lose_a_node(site: Site) -> None:
    def wait_for_series(query: str) -> None:
        request = f"curl -sS localhost:9090/api/v1/query --data-urlencode 'query={query}'"
        site.admin.wait_for(f"{request} | grep '\"value\"'")

    alert = 'ALERTS{alertname="AccordDown", instance="chat1.example:8081"}'
    wait_for_series(f"count(max_over_time(accord_ready[1h])) == 3 and on () absent({alert})")
    site.wait_until_healthy()
    site.nodes[1].run("systemctl stop accord; rm -r /var/lib/accord/node-1")
    wait_for_series(alert)
    wait_for_series('ALERTS{alertname="AccordDegraded", code="node-down"}')
    site.admin.run('accord send "My app" general "During the outage"')
    site.nodes[1].run(block("recovery", "Rejoining a node"))
    site.wait_until_healthy()


def remove_a_node(site: Site) -> None:
    site.admin.run(block("nodes", "Removing a node"))
    site.nodes.pop(2).run('wait "$node_pid" || (($? == 69))')
    site.admin.run("ACCORD_URLS=${ACCORD_URLS/,https:??chat2.example:8081}")
    site.config.write_text(re.sub(r"\[\[node]]\nid = 2\n(.+\n)+", "", site.config.read_text()))


def back_up_and_restore(site: Site) -> None:
    admin, (first, *others) = site.admin, site.nodes.values()
    history = admin.run(f"{HISTORY} 2>/dev/null")
    first.run(block("backup", "The backup timer"))
    admin.run(block("data", "Exporting and deleting a user"), YES)
    admin.run(block("data", "Erasure"))
    assert "Hello" not in admin.run(HISTORY)

    site.copy_config()
    for node in others:
        run("cp", "-a", first.root / "var/backups/accord", node.root / "var/backups")
    restore, resume = blocks("backup", "Restoring")
    for n, node in site.nodes.items():
        node.run(re.sub(r"(?<=node[ -])1", str(n), restore), YES)
    admin.wait_for("api /readyz")
    assert admin.run(f"{HISTORY} 2>/dev/null") == history
    admin.run(resume)
    site.wait_until_healthy()
