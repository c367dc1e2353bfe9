import os
from uuid import uuid4

import pytest
from support import ANONYMOUS_MANAGE, Cluster

from accord_client import AsyncAccord

os.environ["no_proxy"] = "127.0.0.1"
# Each client would spend tens of milliseconds on the machine's certificates, which no test needs.
os.environ["SSL_CERT_FILE"] = ""


@pytest.fixture(scope="session")
def cluster(tmp_path_factory):
    """Shared by the tests that harm no node."""
    agent = '[[agent]]\nname = "accord"\nkind = "builtin"\n'
    with Cluster(tmp_path_factory.mktemp("cluster"), 3, ANONYMOUS_MANAGE + agent) as cluster:
        yield cluster


@pytest.fixture
async def accord(cluster):
    async with AsyncAccord(cluster.urls, username="ada") as accord:
        yield accord


@pytest.fixture
async def channel(accord):
    return await accord.channel("Tests", uuid4().hex, create=True)
