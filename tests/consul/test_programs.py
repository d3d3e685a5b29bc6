"""Programs that keep their state in Consul run unchanged, at a node that does not lead."""

import base64
import gzip
import json
import random
import time
from contextlib import ExitStack, closing, suppress

import httpx
import psycopg2
import pytest
from celery import Celery
from celery.contrib.testing.worker import start_worker
from cluster import PATIENCE, PROGRAM, Cluster, free_port, http, until
from servers import get, output, run, running

# PostgreSQL does not run as root, and leaves its process group. The namespaces also take its shared memory with them.
CONTAINED = "unshare --map-user=nobody --map-group=nogroup --ipc --pid --mount-proc --fork --kill-child".split()


@pytest.fixture(params=["quorum", "raft"])
def cluster(request, tmp_path):
    """With the default timeouts, since the programs must cope with elections."""
    with Cluster(request.param, tmp_path, CONSUL_API=1) as cluster:
        yield cluster


def entry(node, key):
    return until(lambda: get(f"{node.url}/v1/kv/{key}")).json()[0]


class Patroni:
    def __init__(self, name, node, directory):
        self.name, self.api, self.port = name, f"127.0.0.1:{free_port()}", free_port()
        address = f"127.0.0.1:{self.port}"
        settings = {
            "scope": "db",
            "name": name,
            "consul": {"host": node.address, "checks": []},
            "restapi": {"listen": self.api, "connect_address": self.api},
            "bootstrap": {"dcs": {"ttl": 20, "loop_wait": 1, "retry_timeout": 9}, "initdb": ["no-sync"]},
            "postgresql": {
                "listen": address,
                "connect_address": address,
                "data_dir": str(directory / name),
                "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "replicator"}},
                "pg_hba": ["host all all 127.0.0.1/32 trust", "host replication all 127.0.0.1/32 trust"],
                "parameters": {"unix_socket_directories": "", "dynamic_shared_memory_type": "mmap"},
            },
            "watchdog": {"mode": "off"},
        }
        (directory / f"{name}.yml").write_text(json.dumps(settings))
        self.running = running(directory, name, *CONTAINED, "patroni", f"{name}.yml")

    def status(self, role):
        response = get(f"http://{self.api}/{role}")
        return response.json() if response else {}

    def sql(self, statement):
        with closing(psycopg2.connect(host="127.0.0.1", port=self.port, user="postgres")) as connection:
            connection.autocommit = True
            cursor = connection.cursor()
            cursor.execute(statement)
            return cursor.description and cursor.fetchall()

    def rows(self):
        with suppress(psycopg2.Error):
            return self.sql("select * from kept order by 1")


def test_patroni_keeps_its_primary_through_our_failovers_and_its_row_through_its_own(cluster, follower, tmp_path):
    first, second = Patroni("pg0", follower, tmp_path), Patroni("pg1", follower, tmp_path)
    with ExitStack() as processes:
        primary = processes.enter_context(first.running)
        started = until(lambda: first.status("primary"))["postmaster_start_time"]
        processes.enter_context(second.running)
        first.sql("create table kept as select 1")
        until(lambda: second.rows() == [(1,)])
        lock = entry(follower, "service/db/leader")

        # In raft mode, Patroni's node may win an election, and is then killed too.
        for _ in range(20):
            cluster.restart_leader()
            healed = time.time()
            until(lambda healed=healed: first.status("primary").get("dcs_last_seen", 0) > healed)
        assert entry(follower, "service/db/leader") == lock
        assert until(lambda: first.status("primary"))["postmaster_start_time"] == started
        assert second.status("replica")

        primary.kill()
        until(lambda: second.status("primary"))
        until(lambda: second.sql("select pg_is_in_recovery()") == [(False,)])
        second.sql("insert into kept values (2)")
        assert second.rows() == [(1,), (2,)]
        assert base64.b64decode(entry(follower, "service/db/leader")["Value"]) == b"pg1"


def test_the_standby_of_vault_takes_over(follower, tmp_path):
    def start(name):
        address, peer = f"127.0.0.1:{free_port()}", f"127.0.0.1:{free_port()}"
        (tmp_path / f"{name}.hcl").write_text(f"""
            storage "consul" {{
              address              = "{follower.address}"
              disable_registration = "true"
              session_ttl          = "10s"
            }}
            listener "tcp" {{
              address         = "{address}"
              cluster_address = "{peer}"
              tls_disable     = true
            }}
            api_addr      = "http://{address}"
            cluster_addr  = "https://{peer}"
            disable_mlock = true
        """)
        process = processes.enter_context(running(tmp_path, name, "vault", "server", f"-config={name}.hcl"))
        until(lambda: get(f"http://{address}/v1/sys/seal-status"))
        return process, f"http://{address}/v1"

    with ExitStack() as processes:
        active, first = start("first")
        keys = http.put(f"{first}/sys/init", json={"secret_shares": 1, "secret_threshold": 1}).json()
        token, unseal = {"x-vault-token": keys["root_token"]}, {"key": keys["keys"][0]}
        http.put(f"{first}/sys/unseal", json=unseal).raise_for_status()
        until(lambda: get(f"{first}/sys/health"))
        http.post(f"{first}/sys/mounts/secret", json={"type": "kv"}, headers=token).raise_for_status()
        http.put(f"{first}/secret/a", json={"word": "kept"}, headers=token).raise_for_status()

        _, second = start("second")
        http.put(f"{second}/sys/unseal", json=unseal).raise_for_status()
        assert http.get(f"{second}/sys/health").json()["standby"]
        active.kill()
        until(lambda: get(f"{second}/sys/health"))
        assert http.get(f"{second}/secret/a", headers=token).json()["data"] == {"word": "kept"}
        http.put(f"{second}/secret/b", json={"word": "new"}, headers=token).raise_for_status()


def test_traefik_picks_up_a_changed_route(follower, tmp_path):
    def put(key, value):
        assert http.put(f"{follower.url}/v1/kv/traefik/http/routers/app/{key}", content=value).json()

    address = f"127.0.0.1:{free_port()}"
    options = [f"--providers.consul.endpoints={follower.address}", f"--entrypoints.web.address={address}"]
    options += ["--global.checknewversion=false", "--global.sendanonymoususage=false", "--ping.manualrouting=true"]
    put("service", "ping@internal")
    put("rule", "Path(`/old`)")
    with running(tmp_path, "traefik", "traefik", *options):
        until(lambda: get(f"http://{address}/old"))
        put("rule", "Path(`/new`)")
        until(lambda: get(f"http://{address}/new"))
        assert http.get(f"http://{address}/old").status_code == 404


TRAEFIK_FILE = """
http:
  routers:
    shop:
      rule: PathPrefix(`/shop`)
      service: shop
      middlewares: [strip, compress]
      tls: {}
    open:
      rule: PathPrefix(`/open`)
      service: shop
      middlewares: []
  middlewares:
    strip: {stripPrefix: {prefixes: [/shop]}}
    compress: {compress: {}}
  services:
    shop:
      loadBalancer:
        servers: [{url: "FIRST"}, {url: "SECOND"}]
"""


def test_traefik_has_the_routes_of_its_file_after_an_import(cluster, follower, tmp_path):
    def load(text):
        (tmp_path / "dynamic.yaml").write_text(text)
        options = ["--tree", "--flatten", "--prune", "--prefix", "imported/", "--url", follower.url]
        output(tmp_path, PROGRAM, "import", "dynamic.yaml", *options)

    def configuration(provider):
        response = get(f"http://{api[provider]}/api/rawdata")
        return response and json.loads(response.text.replace(f"@{provider}", ""))

    def have_routers(*names):
        of_file, of_keys = map(configuration, providers)
        return of_file and of_file == of_keys and {name for name in of_keys["routers"] if "@" not in name} == set(names)

    providers = {
        "file": ["--providers.file.filename=dynamic.yaml"],
        "consul": [f"--providers.consul.endpoints={follower.address}", "--providers.consul.rootkey=imported"],
    }
    web = {provider: f"127.0.0.1:{free_port()}" for provider in providers}
    api = {provider: f"127.0.0.1:{free_port()}" for provider in providers}
    first, second = cluster.nodes[:2]
    text = TRAEFIK_FILE.replace("FIRST", first.url).replace("SECOND", second.url)
    load(text)

    with ExitStack() as stack:
        for provider, options in providers.items():
            options += [f"--entrypoints.web.address={web[provider]}", f"--entrypoints.traefik.address={api[provider]}"]
            options += ["--api.insecure", "--global.checknewversion=false", "--global.sendanonymoususage=false"]
            stack.enter_context(running(tmp_path, provider, "traefik", *options))
        until(lambda: have_routers("shop", "open"))

        # The certificate is one that Traefik has made up.
        client = stack.enter_context(httpx.Client(trust_env=False, timeout=PATIENCE, verify=False))
        served = {client.get(f"https://{web['consul']}/shop/health").json()["node_id"] for _ in range(4)}
        assert served == {first.name, second.name}
        assert client.get(f"http://{web['consul']}/shop/health").status_code == 404

        load(text.replace("open:", "renamed:").replace(f', {{url: "{second.url}"}}', ""))
        until(lambda: have_routers("shop", "renamed"))


APPLY = ["tofu", "apply", "-auto-approve", "-no-color"]


def init_tofu(directory, node, text, command="true", compresses=False):
    (directory / "text").write_text(text)
    (directory / "main.tf").write_text(f"""
        terraform {{
          backend "consul" {{
            address = "{node.address}"
            path    = "tofu/state"
            gzip    = {json.dumps(compresses)}
          }}
        }}
        resource "terraform_data" "text" {{
          input = file("text")
          provisioner "local-exec" {{ command = "{command}" }}
        }}
        output "text" {{
          value     = terraform_data.text.output
          sensitive = true
        }}
    """)
    output(directory, "tofu", "init")


def test_opentofu_locks_out_a_second_run(follower, tmp_path):
    init_tofu(tmp_path, follower, "small", command="touch started; until [ -e go ]; do sleep 0.1; done")
    with running(tmp_path, "tofu", *APPLY) as first:
        until((tmp_path / "started").exists)
        assert b"Error acquiring the state lock" in run(tmp_path, *APPLY).stderr
        (tmp_path / "go").touch()
        assert first.wait(PATIENCE) == 0
    assert b"No changes" in output(tmp_path, *APPLY)


def test_opentofu_stores_a_gzipped_state(follower, tmp_path):
    init_tofu(tmp_path, follower, "small", compresses=True)
    output(tmp_path, *APPLY)
    state = json.loads(gzip.decompress(base64.b64decode(entry(follower, "tofu/state")["Value"])))
    assert state["outputs"]["text"]["value"] == "small"
    assert output(tmp_path, "tofu", "output", "-raw", "text") == b"small"


@pytest.mark.parametrize("compresses", [False, True], ids=["plain", "gzip"])
def test_opentofu_splits_a_state_above_512_kib(follower, tmp_path, compresses):
    text = random.Random(0).randbytes(300_000).hex()
    init_tofu(tmp_path, follower, text, compresses=compresses)
    output(tmp_path, *APPLY)
    assert len(json.loads(base64.b64decode(entry(follower, "tofu/state")["Value"]))["chunks"]) > 1
    assert output(tmp_path, "tofu", "output", "-raw", "text").decode() == text


def test_celery_keeps_results(follower):
    app = Celery(broker="memory://", backend=f"consul://{follower.address}/celery")

    @app.task(shared=False)
    def add(a, b):
        return a + b

    with start_worker(app, perform_ping_check=False):
        result = add.delay(2, 3)
        assert result.get(timeout=PATIENCE) == 5
    (key,) = http.get(f"{follower.url}/v1/kv/?keys").json()
    assert key == f"celery/celery-task-meta-{result.id}" and entry(follower, key)["Session"]
    result.forget()
    assert http.get(f"{follower.url}/v1/kv/?keys").json() == []


def test_ansible_writes_locks_and_looks_up(follower, tmp_path):
    def task(module, register, **arguments):
        address = {"host": "127.0.0.1", "port": follower.port}
        return {f"community.general.{module}": address | arguments, "register": register}

    lookup = f"lookup('community.general.consul_kv', 'app/colour', url='{follower.url}')"
    tasks = [
        task("consul_kv", "first", key="app/colour", value="green"),
        task("consul_kv", "again", key="app/colour", value="green"),
        task("consul_session", "session", name="deploy", ttl=600),
        task("consul_kv", "lock", key="app/lock", value="me", state="acquire", session="{{ session.session_id }}"),
        task("consul_session", "ended", id="{{ session.session_id }}", state="absent"),
        {"assert": {"that": ["first.changed", "not again.changed", "lock.changed", f"{lookup} == 'green'"]}},
    ]
    (tmp_path / "play.yml").write_text(json.dumps([{"hosts": "localhost", "gather_facts": False, "tasks": tasks}]))
    output(tmp_path, "ansible-playbook", "play.yml")
    lock = entry(follower, "app/lock")
    assert lock["LockIndex"] == 1 and "Session" not in lock
