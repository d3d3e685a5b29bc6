"""A client that was created, and used, before a fork."""

import copy
import socket
import sys
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor

import pytest
from cluster import PATIENCE, PROGRAMS, http, started, until

from quorate import AsyncClient, Client

JOBS = 12


@pytest.mark.parametrize("server", ["gunicorn", "multiprocessing", "celery"])
def test_children_have_their_own_connections_and_nothing_of_their_parent_s(cluster, key, server, tmp_path):
    variables = {"PREFIX": key, "JOBS": str(JOBS), "HOME": str(tmp_path), "XDG_RUNTIME_DIR": str(tmp_path)}
    with socket.create_server(("127.0.0.1", 0)) as listener:
        command = [sys.executable, PROGRAMS / "forking.py", server]
        if server == "gunicorn":
            options = ["--preload", "--workers=4", f"--bind=fd://{listener.fileno()}", f"--pythonpath={PROGRAMS}"]
            command = [sys.executable, "-m", "gunicorn", *options, "forking:wsgi"]
        with started(command, cluster, variables, cwd=tmp_path, pass_fds=[listener.fileno()]) as parent:
            if server == "gunicorn":
                url = f"http://127.0.0.1:{listener.getsockname()[1]}"
                with ThreadPoolExecutor(4) as pool:
                    assert all(pool.map(lambda nth: http.get(f"{url}/?{nth}").is_success, range(JOBS)))
            until(lambda: len(cluster.data(key + "out/")) == JOBS or parent.poll() is not None)
            data = cluster.data(key)
            parent.stdin.close() if server == "multiprocessing" else parent.terminate()
            assert parent.wait(PATIENCE) == 0
    results = [data[f"{key}out/{nth}"] for nth in range(JOBS)]
    assert [set(result["values"]) for result in results] == [{nth} for nth in range(JOBS)]
    assert len({result["token"] for result in results}) == JOBS
    assert all(result["is_own"] for result in results)
    assert {key + "parent/lock", key + "parent/leased"} <= set(data)
    assert cluster.data(key + "parent/") == {}, "the parent has released them at its exit"


@pytest.mark.parametrize("kind", [Client, AsyncClient])
def test_a_client_that_is_passed_to_a_process_pool_says_what_to_do(kind):
    client = kind()
    with ProcessPoolExecutor(1) as pool, pytest.raises(TypeError, match="make one in each worker"):
        pool.submit(repr, client).result()
    assert copy.copy(client).urls == client.urls
