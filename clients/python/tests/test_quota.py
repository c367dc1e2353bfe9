"""Quotas and usage of servers."""

from uuid import uuid4

import pytest

from accord_client import Accord, Quota, QuotaExceededError, Usage


def test_a_full_server_refuses_writes_without_a_retry(cluster):
    name, quota = uuid4().hex, Quota(stored_bytes=1, channels=1)
    with Accord(cluster.urls[:1], username="ada") as accord:
        channel = accord.channel(name, "general", create=True)
        channel.send("hello")
        assert accord.update_server(name, quota=quota).quota == quota
        assert accord.get_usage(name) == Usage(stored_bytes=40, channels=1, messages=1)
        with pytest.raises(QuotaExceededError) as raised:
            channel.send("again")
        assert (raised.value.status, raised.value.key) == (413, None)
        with pytest.raises(QuotaExceededError):
            accord.channel(name, "second", create=True)
        assert accord.update_server(name, quota=None).quota is None
        assert channel.send("again").seq == 2
