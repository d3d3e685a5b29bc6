"""URLs, TLS and tokens, from arguments and from the variables of the CLI."""

import socket
import ssl

import pytest
from cancelling import cancel_a_read
from cluster import Cluster, Gateway, free_port, run, until

from quorate import AsyncClient, Client, Rejected


@pytest.fixture(scope="module")
def secrets(tmp_path_factory):
    directory = tmp_path_factory.mktemp("secrets")
    run("certs", "--dir", directory, "node", "--client", "app").check_returncode()
    for name, role, prefix in (("app", "write", "app/"), ("other", "write", "other/"), ("reader", "read", "app/")):
        made = run("token", "new", "--file", directory / "tokens", "--name", name, "--role", role, "--prefix", prefix)
        (directory / f"{name}.token").write_text(made.stdout)
    return directory


@pytest.fixture(scope="module", params=["quorum", "raft"])
def secured(request, secrets, tmp_path_factory):
    tls = ssl.create_default_context(cafile=secrets / "ca.pem")
    tls.load_cert_chain(secrets / "app.pem", secrets / "app.key")
    files = {"TLS_CERT": "node.pem", "TLS_KEY": "node.key", "TLS_CLIENT_CA": "client-ca.pem", "AUTH_FILE": "tokens"}
    settings = {name: secrets / file for name, file in files.items()}
    directory = tmp_path_factory.mktemp("secured")
    with Cluster(request.param, directory, 2, tls, CLUSTER_TOKEN="between-the-nodes-only", **settings) as cluster:
        yield cluster


@pytest.fixture
def identity(secrets):
    files = {"ca": "ca.pem", "cert": "app.pem", "key": "app.key", "token_file": "app.token"}
    return {name: secrets / file for name, file in files.items()}


def test_the_variables_of_the_cli_lead_to_the_leader_over_tls(connect, secured, identity, monkeypatch):
    for name, file in identity.items():
        monkeypatch.setenv(f"QUORATE_{name.upper()}", str(file))
    monkeypatch.setenv("QUORATE_URL", f'"{secured.nodes[1].address}"')
    with Gateway(None) as proxy:
        for name in ("HTTPS_PROXY", "https_proxy", "ALL_PROXY"):
            monkeypatch.setenv(name, proxy.url)
        monkeypatch.delenv("NO_PROXY", raising=False)
        monkeypatch.delenv("no_proxy", raising=False)
        store = connect(None)
        with store.lock("app/lock"), store.watch(prefix="app/x") as watch:
            assert store.put("app/x", 1) == next(watch).version
        assert store.get("app/missing") is None
    with pytest.raises(Rejected, match="forbidden"):
        store.put("other/x", 1)


def test_a_token_that_only_reads_a_prefix_may_mirror_it(connect, secured, identity, secrets):
    writer = connect(secured.urls, **identity)
    reader = connect(secured.urls, **identity | {"token_file": secrets / "reader.token"})
    with reader.mirror("app/") as mirror:
        version = writer.put("app/flag", True)
        mirror.sync()
        assert mirror.get("app/flag").version == reader.get_many(["app/flag"])[0].version == version
    with pytest.raises(Rejected, match="forbidden"), reader.mirror("other/"):
        pytest.fail("the mirror is not loaded")


def test_a_host_name_may_end_with_a_dot(connect, secured, identity, monkeypatch):
    resolve, hosts = socket.getaddrinfo, {"localhost.": "127.0.0.1"}
    monkeypatch.setattr(socket, "getaddrinfo", lambda host, *rest: resolve(hosts[host], *rest))
    assert connect([f"localhost.:{node.port}" for node in secured.nodes], **identity).put("app/y", 1)


def test_a_plain_url_of_a_tls_node_is_skipped(connect, secured, identity):
    node = secured.nodes[0]
    assert connect([f"http://{node.address}", node.url], **identity).put("app/y", 1)
    with pytest.raises(Rejected) as raised:
        connect([f"http://{node.address}"], **identity).put("app/y", 1)
    assert (type(raised.value), raised.value.code) == (Rejected, "tls_required")


def test_an_untrusted_node_is_rejected_with_advice(connect, secured, identity, secrets):
    with pytest.raises(Rejected, match="QUORATE_CA") as raised:
        connect(secured.urls, **identity | {"ca": secrets / "client-ca.pem"}).put("app/y", 1)
    assert type(raised.value) is Rejected
    with pytest.raises(Rejected):
        connect(secured.urls, timeout=1, **identity | {"cert": None, "key": None}).get("app/y")


def test_a_token_file_is_read_again(connect, secured, identity, secrets, tmp_path):
    file = tmp_path / "token"
    file.write_text("unknown")
    store = connect(secured.urls, **identity | {"token_file": file})
    with pytest.raises(Rejected, match="unauthorized"):
        store.put("app/z", 1)
    file.write_text((secrets / "app.token").read_text(), encoding="utf-16", newline="\r\n")
    assert store.put("app/z", 1)
    file.unlink()
    assert store.put("app/z", 2), "a file that is being replaced counts as unchanged"
    file.write_text("not-at-the-nodes-yet")
    assert store.put("app/z", 3)
    file.write_text((secrets / "other.token").read_text())
    assert store.put("other/z", 1)


def test_a_401_names_the_client_s_own_way_to_give_a_token(connect, secured, identity):
    with pytest.raises(Rejected, match="QUORATE_TOKEN") as missing:
        connect(secured.urls, **identity | {"token_file": None}).get("app/z")
    assert "authorization" not in str(missing.value)


@pytest.mark.parametrize("token", [None, "of-another-cluster"])
def test_so_does_that_of_a_node_with_only_a_cluster_token(connect, tmp_path, token):
    with Cluster("raft", tmp_path, size=1, CLUSTER_TOKEN="between-the-nodes-only") as cluster:
        with pytest.raises(Rejected, match="QUORATE_TOKEN") as raised:
            connect(cluster.urls, token=token).put("key", 1)
    assert raised.value.status == 401 and "authorization" not in str(raised.value)


def test_comments_in_a_token_file_are_skipped(connect, secured, identity, secrets, tmp_path):
    file = tmp_path / "token"
    file.write_text(f"#production\n\n  # of the app\n{(secrets / 'app.token').read_text()}")
    assert connect(secured.urls, **identity | {"token_file": file}).put("app/z", 1)
    file.write_text("#only\n")
    with pytest.raises(Rejected, match="unauthorized"):
        connect(secured.urls, **identity | {"token_file": file}).put("app/z", 1)
    file.write_text("#one\n#two\n")
    with pytest.raises(ValueError, match="cannot use the token file"):
        Client(token_file=file)


def test_an_https_client_asks_a_leader_with_a_plain_address_over_tls(connect, secrets, identity, tmp_path):
    settings = {"TLS_CERT": secrets / "node.pem", "TLS_KEY": secrets / "node.key"}
    with Gateway(None) as plain:
        cluster = Cluster("quorum", tmp_path, 2, ssl.create_default_context(cafile=identity["ca"]), **settings)
        cluster.nodes[0].settings["ADVERTISE_CLIENT"] = plain.url
        with cluster:

            def named_leader():
                return cluster.http.post(f"{cluster.urls[1]}/write", json={"key": "k", "value": 1}).json().get("leader")

            until(lambda: named_leader() == plain.url)
            assert connect([cluster.urls[1]], **identity).put("key", 1)
        assert plain.requests == []


def test_settings_are_taken_as_people_write_them(secrets, monkeypatch):
    port = free_port()
    monkeypatch.setenv("QUORATE_URL", f" localhost:{port}/, HTTP://[::1]:{port}/kv/ ,")
    assert Client().urls == (f"http://localhost:{port}", f"http://[::1]:{port}/kv")
    assert Client(ca=secrets / "ca.pem").urls == (f"https://localhost:{port}", f"http://[::1]:{port}/kv")
    for wrong in [
        {"urls": []},
        {"urls": "ftp://localhost"},
        {"urls": "localhost:port"},
        {"urls": "http://user:secret@localhost"},
        {"urls": "localhost/?x"},
        {"timeout": 0},
        {"token": "two\nsecret lines"},
        {"token_file": secrets / "missing"},
        {"ca": secrets / "tokens"},
        {"key": secrets / "app.key"},
        {"cert": secrets / "app.pem", "key": secrets / "node.key"},
    ]:
        with pytest.raises(ValueError) as raised:
            Client(**wrong)
        assert "secret@" not in str(raised.value) and "secret lines" not in str(raised.value)


@pytest.mark.parametrize("client", [Client, AsyncClient])
@pytest.mark.parametrize("value", ["", " \t", ",", " , ,", '""', "' '"])
def test_an_empty_url_variable_does_not_mean_the_local_node(client, value, monkeypatch):
    assert client().urls == ("http://127.0.0.1:8000",)
    monkeypatch.setenv("QUORATE_URL", value)
    with pytest.raises(ValueError, match="QUORATE_URL is set but lists no node"):
        client()
    assert client("localhost:1").urls == ("http://localhost:1",)


def test_a_running_client_follows_the_replacement_of_the_ca(connect, tmp_path):
    certs, copy = tmp_path / "certs", tmp_path / "ca.pem"
    run("certs", "--dir", certs, "node").check_returncode()
    copy.write_bytes((certs / "ca.pem").read_bytes())
    tls = ssl.create_default_context(cafile=copy)
    with Cluster("quorum", tmp_path, 2, tls, TLS_CERT=certs / "node.pem", TLS_KEY=certs / "node.key") as cluster:
        store = connect(cluster.urls, ca=copy)
        copy.write_text("-----BEGIN")
        assert store.put("key", 1), "a file that is being replaced counts as unchanged"
        cluster.kill()
        for step in ("--new-ca", "--renew", "--drop-old-ca"):
            run("certs", "--dir", certs, step).check_returncode()
        copy.write_bytes((certs / "ca.pem").read_bytes())
        tls.load_verify_locations(copy)
        cluster.heal()
        assert store.put("key", 2)


def test_a_cancelled_handshake_leaves_no_socket(secured, identity):
    cancel_a_read(secured.urls[0], **identity)
