"""The consul CLI and py-consul, at a node that does not lead."""

import json
import re
from concurrent.futures import ThreadPoolExecutor

import consul
import pytest
from cluster import PROGRAM, http, until
from servers import output, run, running


@pytest.fixture
def cli(follower, tmp_path):
    return lambda *arguments, **options: output(
        tmp_path, "consul", *arguments, CONSUL_HTTP_ADDR=follower.address, **options
    )


@pytest.fixture
def client(follower):
    with consul.Consul(port=follower.port) as client:
        yield client


def test_consul_kv_writes_lists_and_deletes(cli, follower, tmp_path):
    cli("kv", "put", "-flags=42", "cli/a", "one")
    cli("kv", "put", "cli/tree/bytes", "-", input=b"\xff\0")
    assert cli("kv", "get", "-base64", "cli/tree/bytes") == b"/wA=\n"
    assert cli("kv", "get", "-keys", "cli/") == b"cli/a\ncli/tree/\n"
    details = dict(line.split() for line in cli("kv", "get", "-detailed", "cli/a").decode().splitlines())
    assert (details["Flags"], details["Value"]) == ("42", "one")

    swap = ["kv", "put", "-cas", f"-modify-index={details['ModifyIndex']}", "cli/a"]
    cli(*swap, "two")
    assert b"CAS failed" in run(tmp_path, "consul", *swap, "three", CONSUL_HTTP_ADDR=follower.address).stderr
    assert cli("kv", "get", "cli/a") == b"two\n"
    cli("kv", "delete", "-recurse", "cli/tree")
    assert cli("kv", "get", "-recurse", "cli/") == b"cli/a:two\n"


def test_consul_lock_runs_one_command_at_a_time(cli, tmp_path):
    (tmp_path / "count").write_text("0")
    increment = "mkdir held && count=$(cat count) && sleep 0.2 && echo $((count + 1)) >count && rmdir held"
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda _: cli("lock", "-child-exit-code", "lock", increment), range(4)))
    assert (tmp_path / "count").read_text() == "4\n"


def test_consul_lock_admits_as_many_as_its_semaphore_has_slots(cli):
    meet = "touch {} && until [ -e a ] && [ -e b ]; do sleep 0.05; done; echo met"
    with ThreadPoolExecutor() as pool:
        assert list(pool.map(lambda name: cli("lock", "-n=2", "slots", meet.format(name)), "ab")) == [b"met\n"] * 2


@pytest.mark.parametrize("watch", [["-type=key", "-key=watch/a"], ["-type=keyprefix", "-prefix=watch/"]])
def test_consul_watch_sees_each_change(cli, follower, tmp_path, watch):
    def seen():
        return (tmp_path / "watch.log").read_text().splitlines()

    with running(tmp_path, "watch", "consul", "watch", *watch, "cat", CONSUL_HTTP_ADDR=follower.address):
        until(seen)
        for value, encoded in [("1", "MQ=="), ("2", "Mg==")]:
            cli("kv", "put", "watch/a", value)
            until(lambda encoded=encoded: encoded in seen()[-1])
        cli("kv", "delete", "watch/a")
        until(lambda: seen()[-1] in ("null", "[]"))


def test_an_export_of_consul_is_imported_with_its_flags(cli, reference, follower, tmp_path):
    entries = [(b"text", 0), (b"", 1), (b"\xff\0", 2**64 - 1), (b'{"$text":"x"}', 0), (b"1", 42), (b"", 0)]
    for nth, (value, flags) in enumerate(entries):
        http.put(f"{reference.url}/v1/kv/moved/{nth}?flags={flags}", content=value).raise_for_status()
    export = output(tmp_path, "consul", "kv", "export", "moved/", CONSUL_HTTP_ADDR=reference.address)
    assert len(json.loads(export)) == len(entries)

    output(tmp_path, PROGRAM, "import", "-", "--url", follower.url, input=export)
    assert cli("kv", "export", "moved/") == export
    cli("kv", "delete", "-recurse", "moved/")
    cli("kv", "import", "-", input=export)
    assert cli("kv", "export", "moved/") == export


def test_py_consul_swaps_and_blocks(client, follower):
    assert client.kv.put("py/a", b"\xff", cas=0, flags=7)
    assert not client.kv.put("py/a", "late", cas=0)
    index, entry = client.kv.get("py/a")
    assert (entry["Value"], entry["Flags"]) == (b"\xff", 7)
    assert client.kv.get("py/a", index=index, wait="10ms") == (index, entry)

    with ThreadPoolExecutor() as pool, consul.Consul(port=follower.port) as watcher:
        change = pool.submit(watcher.kv.get, "py/a", index=index, wait="60s")
        assert client.kv.put("py/a", "next", cas=entry["ModifyIndex"])
        assert change.result()[1]["Value"] == b"next"
    assert client.kv.get("py/", keys=True)[1] == ["py/a"]
    assert client.kv.delete("py/", recurse=True)
    assert client.kv.get("py/a")[1] is None


def test_py_consul_hands_a_lock_on(client):
    first = client.session.create(name="first", ttl=600, lock_delay=0, behavior="delete")
    second = client.session.create(lock_delay=0)
    assert client.kv.put("leader", "first", acquire=first)
    assert not client.kv.put("leader", "second", acquire=second)
    assert client.session.renew(first)["Name"] == "first"
    assert client.session.destroy(first)
    assert client.kv.get("leader")[1] is None
    with pytest.raises(consul.NotFound):
        client.session.renew(first)
    assert client.kv.put("leader", "second", acquire=second)
    assert client.kv.get("leader")[1]["Session"] == client.session.info(second)[1]["ID"]


def test_py_consul_finds_the_nodes(client, cluster, follower):
    assert client.agent.self()["Config"]["NodeName"] == follower.name
    assert client.status.leader() == cluster.leader().address
    assert cluster.leader().address in client.status.peers()


def test_consul_info_names_the_leader(cli, cluster):
    assert f"leader_addr = {cluster.leader().address}" in cli("info").decode()
    assert cli("catalog", "datacenters") == b"dc1\n"


def test_pretty_responses_are_laid_out_as_those_of_consul(reference, follower):
    def texts(url):
        written = [http.put(f"{url}/v1/kv/pretty/{key}?pretty", content=key) for key in "ab"]
        read = [http.get(f"{url}/v1/kv/pretty/{query}pretty") for query in ("a?", "?keys&", "?recurse&")]
        return [re.sub(r"\d+", "0", response.text) for response in written + read]

    assert texts(follower.url) == texts(reference.url)


def test_a_transaction_has_what_the_reference_is_too_old_for(client):
    operations = [{"KV": {"Verb": "get-or-empty", "Key": f"missing/{nth}"}} for nth in range(128)]
    entries = [result["KV"] for result in client.txn.put(operations)["Results"]]
    assert [(entry["Key"], entry["Value"], entry["ModifyIndex"]) for entry in entries] == [
        (f"missing/{nth}", None, 0) for nth in range(128)
    ]
