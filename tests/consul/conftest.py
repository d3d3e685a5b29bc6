"""A test that takes `cluster` or `follower` runs in both modes."""

import pytest
from cluster import PATIENCE, Cluster
from servers import consul_servers

# A busy machine must cause neither an election nor a timeout: both are 500, which Consul would not return.
PATIENT = {"WRITE_TIMEOUT": f"{PATIENCE}s", "READ_TIMEOUT": f"{PATIENCE}s"}
STEADY = {
    "quorum": {"MAX_MISSED_HEARTBEATS": 100},
    "raft": {"ELECTION_TIMEOUT_MIN": "4s", "ELECTION_TIMEOUT_MAX": "6s"},
}


@pytest.fixture(scope="session", params=["quorum", "raft"])
def cluster(request, tmp_path_factory):
    mode = request.param
    with Cluster(mode, tmp_path_factory.mktemp(mode), CONSUL_API=1, **PATIENT, **STEADY[mode]) as cluster:
        yield cluster


@pytest.fixture
def follower(cluster):
    return cluster.followers()[0]


@pytest.fixture
def reference(tmp_path_factory):
    with consul_servers(tmp_path_factory.mktemp("consul")) as (server,):
        yield server
