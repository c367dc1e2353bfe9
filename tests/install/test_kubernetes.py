"""deploy/kubernetes."""

import contextlib
import os
import re
import shutil
import signal
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest
import yaml

from kubelet import Kubelet, load, selects
from support import (
    ROOT,
    Chat,
    Word,
    attempt,
    mounted,
    need,
    network,
    program,
    run,
    running,
    succeeds,
    until,
)

FOLDER = ROOT / "deploy" / "kubernetes"
RESOURCES = yaml.safe_load((FOLDER / "kustomization.yaml").read_text())["resources"]
FILES = [FOLDER / name for name in [*RESOURCES, "maintenance.yaml"]]
OBJECTS = load(*FILES)
NODES = OBJECTS["StatefulSet", "accord"]["spec"]
BACKUP = OBJECTS["CronJob", "accord-backup"]["spec"]["jobTemplate"]["spec"]["template"]
MAINTENANCE = OBJECTS["Pod", "accord-maintenance"]["spec"]
PODS = [f"accord-{ordinal}" for ordinal in range(NODES["replicas"])]


def test_the_manifests_match_the_schemas() -> None:
    run(Path(sys.executable).with_name("kubernetes-validate"), "--strict", *FILES)


def test_the_manifests_agree() -> None:
    headless = OBJECTS["Service", NODES["serviceName"]]["spec"]
    # Either mistake would keep a new cluster from starting.
    assert (headless["clusterIP"], headless["publishNotReadyAddresses"]) == ("None", True)
    assert NODES["podManagementPolicy"] == "Parallel"
    for selector in [
        headless["selector"],
        OBJECTS["Service", "accord"]["spec"]["selector"],
        OBJECTS["PodDisruptionBudget", "accord"]["spec"]["selector"]["matchLabels"],
        NODES["selector"]["matchLabels"],
    ]:
        assert selects(selector, NODES["template"])
        assert not selects(selector, BACKUP)
    config = tomllib.loads((FOLDER / "cluster.toml").read_text())
    hosts = [node["peer"].split(":")[0] for node in config["node"]]
    assert hosts == [f"{pod}.{NODES['serviceName']}" for pod in PODS]
    version = run(program(), "--version").split()[1]
    images = {it for file in FILES for it in re.findall(r"image: (\S+)", file.read_text())}
    assert images == {f"localhost/accord:{version}"}


def create_secrets(folder: Path) -> str:
    """Runs the manual's first commands in a copy of the folder. Returns the token."""
    shutil.copytree(FOLDER, folder, ignore=shutil.ignore_patterns("*.key", "*.pem", "*.secret"))
    manual = (ROOT / "docs/operate/containers.md").read_text().split("## Kubernetes")[1]
    script = manual.split("```sh\n")[1].split("```")[0]
    path = f"{program().parent}:{os.environ['PATH']}"
    return run("sh", "-ec", script, cwd=folder, env={"PATH": path})


def test_the_pods_form_a_cluster_that_survives_the_loss_of_volumes(tmp_path: Path) -> None:
    need("dpkg-query", "hostname", root=True)
    folder = tmp_path / "folder"
    token = create_secrets(folder)
    kubelet = Kubelet(folder, tmp_path)
    pod = NODES["template"]["spec"]
    [container] = pod["containers"]
    addresses = [f"10.0.0.{number}" for number in range(1, 5)]

    with network(addresses) as (client, machines), contextlib.ExitStack() as stack:
        places = dict(zip(PODS, range(3), strict=True))
        processes: dict[str, subprocess.Popen[bytes]] = {}

        def in_pod(name: str, *words: str) -> list[Word]:
            return [*machines[places[name]], *kubelet.command(name, pod, container, *words)]

        def passes(name: str, probe: str) -> bool:
            return kubelet.probe(client, addresses[places[name]], container, probe)

        def start(name: str) -> None:
            processes[name] = stack.enter_context(running(*in_pod(name)))
            until(f"{name} has started", lambda: passes(name, "startupProbe"))

        def publish(name: str) -> None:
            kubelet.publish({f"{name}.{NODES['serviceName']}": addresses[places[name]]})

        def delete(name: str, with_volume: bool) -> None:
            processes[name].terminate()
            assert processes[name].wait(30) == 0
            if with_volume:
                shutil.rmtree(kubelet.claim(f"data-{name}"))

        def wait_until_ready() -> None:
            until("all are ready", lambda: all(passes(name, "readinessProbe") for name in PODS))

        def client_with(token: str) -> Chat:
            resolver = mounted(("ro", kubelet.root / "etc/hosts", "/etc/hosts"))
            variables = {"ACCORD_CA_FILE": str(folder / "ca.pem"), "ACCORD_TOKEN": token}
            variables["ACCORD_URLS"] = "https://accord:8081"
            return Chat([*client, *resolver, program()], variables)

        # The names appear only after the pods have started.
        for name in PODS:
            start(name)
        assert passes(PODS[0], "livenessProbe")
        assert not passes(PODS[0], "readinessProbe")
        for name in PODS:
            publish(name)
        wait_until_ready()
        run(*in_pod(PODS[1], "accord", "check", "--strict"))
        kubelet.publish({"accord": addresses[0]})
        chat = client_with(token)
        chat.create()
        run(*chat.accord, "send", "Sample", "general", "Hello", env=chat.env)

        # A pod returns at another address, with a new volume.
        hook = container["lifecycle"]["preStop"]["exec"]["command"]
        run(*in_pod(PODS[2], *hook))
        delete(PODS[2], with_volume=True)
        # A rollout's next pod waits for it.
        waiting = stack.enter_context(running(*in_pod(PODS[1], *hook)))
        with pytest.raises(subprocess.TimeoutExpired):
            waiting.wait(7)
        places[PODS[2]] = 3
        start(PODS[2])
        publish(PODS[2])
        wait_until_ready()
        assert waiting.wait(60) == 0
        assert chat.read("https://accord-2.accord-nodes:8081") == ["Hello"]

        job = BACKUP["spec"]
        for step in [*job["initContainers"], *job["containers"]] * 2:
            run(*machines[2], *kubelet.command("backup", job, step))
        listed = run(program(), "backup", "list", kubelet.claim("accord-backups") / "accord")
        assert "incremental" in listed

        # A changed Secret reaches the running nodes through their links.
        (folder / "token.secret").unlink()
        old = chat
        chat = client_with(run(program(), "token", "--user=ada", "--allow=manage", cwd=folder))
        kubelet.apply()
        for process in processes.values():
            process.send_signal(signal.SIGHUP)
        chat.wait_until_healthy()
        assert attempt(*old.accord, "servers", env=old.env).returncode == 4

        # The manual's steps after the loss of a majority.
        for name in PODS:
            delete(name, with_volume=name != MAINTENANCE["hostname"])
        [step] = MAINTENANCE["containers"]
        run(*machines[2], *kubelet.command(MAINTENANCE["hostname"], MAINTENANCE, step), "--yes")
        for name in PODS:
            start(name)
        for name in PODS[1:]:
            until(f"{name} rejoins", succeeds(*in_pod(name, "accord", "rejoin")))
        wait_until_ready()
        assert chat.read("https://accord-1.accord-nodes:8081") == ["Hello"]
