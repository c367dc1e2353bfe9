"""`[tls.public]`."""

import re
from pathlib import Path

from certbot import RSA, Certbot
from support import attempt, free_ports, need, program, run, running, until


def test_the_requested_name_selects_a_certificate_that_can_be_renewed(tmp_path: Path) -> None:
    need("curl")
    api, peer = free_ports(2)
    options = ["--api-port", str(api), "--peer-port", str(peer), "--data-dir", "data"]
    run(program(), "init", "--hosts", "127.0.0.1", *options, cwd=tmp_path)
    folder = tmp_path / "cluster/127.0.0.1"
    (folder.parent / "ca.key").rename(folder / "ca.key")
    run(program(), "cert", "new", "--out", ".", "--host", "node.example.org,both.test", cwd=folder)
    certbot = Certbot(tmp_path / "letsencrypt")
    certbot.issue("*.example.org", "both.test", key=RSA, days=10)
    chain, key = certbot.live / "fullchain.pem", certbot.live / "privkey.pem"
    with (folder / "cluster.toml").open("a") as file:
        file.write(f'[tls.public]\ncert_file = "{chain}"\nkey_file = "{key}"\n')
    run(program(), "check", "--strict", cwd=folder)
    own, public = folder / "ca.pem", certbot.root

    def scrape(host: str, ca: Path) -> str:
        curl = ["curl", "--noproxy", "*", "--connect-to", f"::127.0.0.1:{api}"]
        return attempt(*curl, "--cacert", ca, f"https://{host}/metrics").stdout

    def metric(name: str) -> float:
        [value] = re.findall(rf'accord_tls_{name}{{port="public"}} (.*)', scrape("accord", own))
        return float(value)

    with running(program(), "serve", "--node", 1, cwd=folder):
        until("the node serves", lambda: scrape("127.0.0.1", own))
        assert scrape("node.example.org", own)
        assert scrape("chat.example.org", public)
        assert scrape("both.test", public)
        assert round(metric("expires_seconds") / 86_400) == 10

        key.unlink()
        until("the node reports the missing key", lambda: metric("reload_failing"))
        assert str(key) in attempt(program(), "check", cwd=folder).stderr
        assert scrape("chat.example.org", public)

        certbot.issue("renewed.test")
        until("the node has the new certificate", lambda: scrape("renewed.test", public))
        assert round(metric("expires_seconds") / 86_400) == 90
        assert not metric("reload_failing")
