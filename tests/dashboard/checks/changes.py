"""The key history in the view "Keys", and the two ways to undo a change."""

import json
import re
import subprocess
from datetime import datetime, timedelta, timezone
from urllib.parse import urlencode
from urllib.request import Request, urlopen

from checks.keys import DIGITS, await_version, browse, field, put, question, stored
from cluster import Cluster
from page import Page, until
from proxy import PrefixProxy
from selenium.webdriver.common.keys import Keys
from stage import prepared
from suite import MARKUP, check, follower_of, until_same

DATABASE = "postgres://shop@shop-db.eu-west-1.internal.example.com:5432"

# The node's clock, 65 minutes later.
LATER = r"""
    const ask = window.fetch;
    window.fetch = async (url, options) => {
      const response = await ask(url, options);
      if (!url.includes("/history?")) return response;
      const later = (_, now) => `"now_unix_ms":${Number(now) + 65 * 60_000}`;
      return new Response((await response.text()).replace(/"now_unix_ms":(\d+)/, later));
    };
    """

# A key history that has dropped the first version after the start of a command.
CUT = r"""
    const ask = window.fetch;
    window.fetch = async (url, options) => {
      const response = await ask(url, options);
      if (!url.includes("/history?")) return response;
      const text = await response.text();
      const start = JSON.parse(text).commands?.[0].start;
      return new Response(start === undefined ? text : text.replace(/"first":\d+/, `"first":${start + 2}`));
    };
    """


def await_changes(page: Page, wanted: list[list[str]]) -> None:
    def is_same() -> bool:
        is_same.seen = wanted, [row[:3] for row in page.values("#change-table")]
        return wanted == is_same.seen[1]

    until_same(is_same)


def newest(page: Page, key: str) -> dict:
    return page.get(f"/api/nodes/leader/history?{urlencode({'key': key, 'limit': 1})}")["changes"][0]


def value(page: Page, key: str) -> object:
    return json.loads(stored(page, key)).get("value")


def transact(cluster: Cluster, operations: list[dict], idempotency_key: str = "") -> None:
    leader = until(cluster.leader, what="there is no leader")
    body = json.dumps({"then": operations}).encode()
    headers = {"content-type": "application/json"}
    if idempotency_key:
        headers["idempotency-key"] = idempotency_key
    urlopen(Request(f"{leader.url}/txn", body, headers), timeout=10).close()


def press(page: Page, button: str) -> None:
    """By keyboard: the keys above the history load by themselves, and would move a button away from the pointer."""
    page.find(button).send_keys(Keys.ENTER)


def choose(page: Page, version: int, **scope: str) -> None:
    browse(page, **scope)
    words = f"of {scope['key']}" if "key" in scope else f"below {scope['prefix']}" if scope else "of all keys"
    until(lambda: page.text("#changes-scope") == words, what="the keys are not opened")

    button = f"#change-rows [data-key='{version}'] button"
    until(lambda: page.boxes(button), what="the change is not listed")
    press(page, button)
    assert page.text("#undo-version") == f"version {version:,}"


def await_note(page: Page, wanted: str) -> None:
    """A change with a note cannot be undone in the editor."""

    def is_same() -> bool:
        is_same.seen = wanted, page.text("#undo-note")
        return wanted == is_same.seen[1]

    until_same(is_same)
    assert not page.find("#undo-edit").is_displayed()


def await_line(page: Page, versions: int | str, url: str, extent: str) -> None:
    history_id = page.get("/api/nodes/leader/history?limit=1")["history_id"]
    wanted = [f"quorate revert --change {versions} --history-id {history_id} --url {url}", extent]

    def is_same() -> bool:
        is_same.seen = wanted, [page.text("#revert"), page.text("#undo-extent")]
        return wanted == is_same.seen[1]

    until_same(is_same)
    assert page.find("#revert").is_displayed() and not page.find("#undo-cut").is_displayed()


def run_command(page: Page, cluster: Cluster) -> tuple[int, str]:
    """Pastes the page's command into a shell that knows no cluster. Returns the exit code and the output."""
    script = f'quorate() {{ "$0" "$@"; }}\n{page.text("#revert")}'
    command = ["bash", "-c", script, cluster.nodes[0].program]
    done = subprocess.run(command, env={}, capture_output=True, text=True, timeout=30, check=False)
    return done.returncode, done.stdout + done.stderr


def edit_old_value(page: Page) -> None:
    until(page.find("#undo-edit").is_displayed, what="the editor is not offered")
    press(page, "#undo-edit")


def save(page: Page, result: str) -> None:
    page.click("#editor-save")
    until(lambda: result in page.text("#editor-result"), what=f"{result} is not said")


@check("keys", "quorum", "raft")
def in_every_view_the_command_undoes_the_whole_transaction_and_nothing_else(page: Page, cluster: Cluster) -> None:
    node = follower_of(cluster)
    page.open(node.url + "/")
    keys = ["undo/a", "undo/b", "undo/new", "beside"]
    mistake = [{"op": "delete", "key": keys[0]}, *({"op": "write", "key": key, "value": 0} for key in keys[1:])]

    with cluster.quiet():
        for nth, scope in enumerate(({"key": "undo/b"}, {"prefix": "undo/"}, {})):
            for key in ("undo/a", "undo/b", "beside"):
                put(page, key, "1")
            transact(cluster, mistake)
            put(page, "undo/later", str(nth))

            version = newest(page, "undo/b")["version"]
            choose(page, version, **scope)
            await_note(page, "That transaction changed beside, undo/a, undo/b and undo/new.")
            await_line(page, version, node.url, "the whole transaction of that version")
            code, output = run_command(page, cluster)
            assert code == 0 and "reverted 4 keys" in output, (code, output)
            assert [value(page, key) for key in (*keys, "undo/later")] == [1, 1, None, 1, nth], scope


@check("keys", "quorum", "raft")
def the_command_undoes_all_steps_of_an_import_unless_the_history_may_lack_some(page: Page, cluster: Cluster) -> None:
    node = follower_of(cluster)
    page.open(node.url + "/")
    tree = json.dumps({f"{nth:03}": nth for nth in range(300)})
    command = [node.program, "import", "-", "--tree", "--prefix", "steps/", "--json", "--url", node.url]

    with cluster.quiet():
        done = subprocess.run(command, input=tree, stdout=subprocess.PIPE, text=True, timeout=30, check=True)
        history = page.get("/api/nodes/leader/history?prefix=steps/&limit=1")
        (imported,) = history["commands"]
        start, steps = imported["start"], imported["steps"]
        assert len(steps) > 1, steps
        version = history["changes"][0]["version"]

        with prepared(page, CUT):
            choose(page, version, prefix="steps/")
            assert page.find("#undo-cut").is_displayed() and not page.find("#revert").is_displayed()
            assert [page.text("#undo-start"), page.text("#undo-first")] == [f"{start:,}", f"{start + 2:,}"]

        page.open(node.url + "/")
        choose(page, version, prefix="steps/")
        await_line(page, json.loads(done.stdout)["versions"], node.url, f"one command of {len(steps)} steps")
        code, output = run_command(page, cluster)
        assert code == 0 and "reverted 300 keys" in output, (code, output)


@check("keys", "quorum")
def the_command_gains_a_later_step_and_spares_a_write_between_the_steps(page: Page, cluster: Cluster) -> None:
    node = follower_of(cluster)
    page.open(node.url + "/")

    def step(start: int, name: str) -> str:
        writes = [{"op": "write", "key": f"running/{name}{nth}", "value": 1} for nth in range(2)]
        transact(cluster, writes, f"quorate:{start}:7:{name}")
        return "{}-{}".format(*newest(page, f"running/{name}0")["transaction"])

    with cluster.quiet():
        start = put(page, "running/between", "1")
        first = step(start, "a")
        choose(page, newest(page, "running/a0")["version"], key="running/a0")
        await_line(page, first, node.url, "the whole transaction of that version")

        put(page, "running/between", "2")
        second = step(start, "b")
        await_line(page, f"{first},{second}", node.url, "one command of 2 steps")
        code, output = run_command(page, cluster)
        assert code == 0 and "reverted 4 keys" in output, (code, output)
        assert value(page, "running/between") == 2


@check("keys", "quorum", "raft")
def below_a_path_prefix_the_command_reaches_the_cluster_and_spares_a_later_write(page: Page, cluster: Cluster) -> None:
    direct = page.url
    versions = [put(page, "proxied", text) for text in ("1", "2", "3")]
    with PrefixProxy(follower_of(cluster).port) as proxy:
        try:
            page.open(f"{proxy.url}?query=1")
            choose(page, versions[1], key="proxied")
            assert page.text("#revert").endswith(f" --url {proxy.url.rstrip('/')}"), page.text("#revert")
            await_note(page, "The key has changed since.")
            code, output = run_command(page, cluster)
            assert code == 4 and "proxied" in output, (code, output)
            assert cluster.leader().get("/read?key=proxied")["value"] == 3

            choose(page, versions[2], key="proxied")
            code, output = run_command(page, cluster)
            assert code == 0, output
            await_note(page, "The key is as it was before this change.")
        finally:
            page.open(direct)
    assert value(page, "proxied") == 2


@check("keys", "quorum", "raft")
def one_save_brings_an_overwritten_or_deleted_value_back_exactly(page: Page, cluster: Cluster) -> None:
    page.open(follower_of(cluster).url + "/")
    leader = until(cluster.leader, what="there is no leader")
    olds = (
        (DIGITS, ""),
        ('{\r\n  "a": 1.0\r\n}', "ttl=610500ms"),
        (r'"\u00e9\/"', "ttl=2h"),
        ('{"$base64" :"AP8K"}', ""),
        ('{"$base64" :"eyJhIjoiYiJ9","$flags":"18446744073709551615"}', ""),
    )
    for nth, (old, query) in enumerate(olds):
        key = f"exact/{nth}"
        put(page, key, old, query)
        # A command's write shares its transaction with the record of its idempotency key.
        mistake = ["delete", key] if nth % 2 else ["put", key, "0", "--ttl", "1h"]
        subprocess.run([leader.program, *mistake, "--url", leader.url], stdout=subprocess.DEVNULL, check=True)

        change = newest(page, key)
        choose(page, change["version"], prefix="exact/")
        edit_old_value(page)
        save(page, "Saved")
        assert f'"value":{old},' in stored(page, key), stored(page, key)
        assert newest(page, key)["after"] == change["before"]


@check("keys", "quorum", "raft")
def the_old_value_replaces_neither_a_later_write_nor_an_edit_unasked(page: Page, cluster: Cluster) -> None:
    put(page, "raced", "1")
    version = put(page, "raced", "2")
    choose(page, version, key="raced")
    await_version(page, version)
    page.type("#editor [name=value]", "5")
    edit_old_value(page)
    question(page).dismiss()
    assert field(page, "value") == "5"
    edit_old_value(page)
    question(page).accept()
    assert field(page, "value") == "1"

    put(page, "raced", "2", "ttl=1h")
    await_note(page, "The key has changed since.")
    save(page, "Nothing was stored")
    assert value(page, "raced") == 2
    page.click("#editor-reload")

    # A later change that was undone is no obstacle.
    put(page, "raced", "2")
    edit_old_value(page)
    save(page, "Saved")
    assert value(page, "raced") == 1


@check("keys", "quorum")
def the_editor_is_not_offered_for_a_held_or_expired_key_or_a_part_of_a_transaction(
    page: Page, cluster: Cluster
) -> None:
    put(page, "brief", "1", "ttl=1s")
    lease = page.post("/lease", {"ttl": "60s"})["lease"]
    put(page, "held/leased", "1", f"lease={lease}")
    put(page, "held/lock", '{"holder":"Ada","id":"0123456789abcdef"}', "ttl=1m")
    for key in ("held/leased", "held/lock"):
        choose(page, put(page, key, "2"), prefix="held/")
        await_note(page, "A revert neither touches nor revives a held key.")

    transact(cluster, [{"op": "write", "key": f"many/{nth}", "value": 1} for nth in range(7)])
    page.post("/delete_prefix", {"prefix": "many/"})
    choose(page, newest(page, "many/0")["version"], key="many/0")
    await_note(page, "That transaction changed many/2, many/3, many/4, many/5, many/6 and more.")

    until(lambda: newest(page, "brief")["kind"] == "delete", what="the key does not expire")
    choose(page, newest(page, "brief")["version"], key="brief")
    await_note(page, "An expiry is not undone. If the TTL was wrong, undo the change that set it.")


@check("keys", "quorum")
def a_row_shows_where_its_values_differ_and_a_chosen_one_both_whole(page: Page, cluster: Cluster) -> None:
    lines = "line\n" * 200
    cases = (
        (f'"{DATABASE}/orders"', f'"{DATABASE}/staging"', '…le.com:5432/orders"', '…le.com:5432/staging"'),
        (f'"{"😀" * 30}-😀"', f'"{"😀" * 30}-😁"', '…😀😀😀😀😀-😀"', '…😀😀😀😀😀-😁"'),
        ('{"$text" :"a"}', '{"$text" :"a\\n"}', "a", "a\\n"),
        ('{"$text" :"a"}', '{"$text" :"a","$flags":"42"}', "a", "a (flags 42)"),
        ("1", '{"$text" :"1"}', "1", '{"$text" :"1"}'),
        ('{"$base64" :"AP8K"}', '{"$base64" :"AP4K"}', "00 ff 0a (3 bytes)", "00 fe 0a (3 bytes)"),
        (DIGITS, json.dumps("<b>\u202e", ensure_ascii=False), DIGITS, '"<b>\\u{202e}"'),
    )
    for nth, (old, new, *shown) in enumerate(cases):
        key = f"differ/{nth}/{MARKUP}"
        put(page, key, old)
        choose(page, put(page, key, new), prefix=f"differ/{nth}/")
        row = page.values("#change-table")[0]
        assert row[:3] == [MARKUP, *shown], row
        assert not page.boxes("#changes :is(img, pre b, td b, th b)")

    put(page, "differ/ttl", "1", "ttl=10m")
    put(page, "differ/ttl", "1", "ttl=610s")
    browse(page, key="differ/ttl")
    await_changes(page, [["differ/ttl", "1 (TTL 10m)", "1 (TTL 610s)"], ["differ/ttl", "(no such key)", "1 (TTL 10m)"]])

    texts = [f"{lines}port: {port}\n{lines}" for port in (5432, 6432)]
    versions = [put(page, "differ/file", f'{{"$text" :{json.dumps(text)}}}') for text in texts]
    choose(page, versions[1], key="differ/file")
    assert [page.text("#undo-old"), page.text("#undo-new")] == texts
    box, mark = page.find("#undo-new").rect, page.find("#undo-new mark").rect
    assert page.text("#undo-new mark") == "6" and box["y"] < mark["y"] < box["y"] + box["height"], (box, mark)


@check("keys", "quorum")
def on_a_phone_a_row_has_its_whole_key_and_beyond_an_hour_a_date(page: Page, cluster: Cluster) -> None:
    name = "flags/" + "checkout-" * 10
    put(page, f"phone/{name}", f'"{DATABASE}/orders"')
    version = put(page, f"phone/{name}", f'"{DATABASE}/staging"')
    choose(page, version, prefix="phone/")
    assert re.fullmatch(r"\d+\ss ago", page.values("#change-table")[0][4])

    page.driver.execute_cdp_cmd("Emulation.setTimezoneOverride", {"timezoneId": "Asia/Kathmandu"})
    try:
        with prepared(page, LATER):
            page.resize(390, 900)
            choose(page, version, prefix="phone/")
            applied = newest(page, f"phone/{name}")["applied_unix_ms"] / 1000
            local = datetime.fromtimestamp(applied, timezone(timedelta(hours=5, minutes=45)))
            row = page.values("#change-table")[0]
            assert row[0] == name and re.fullmatch(f"{local.day} \\w+ {local:%Y.*%H:%M} GMT\\+5:45", row[4]), row

            is_cut = "(cell) => !cell.offsetWidth || cell.scrollWidth > cell.clientWidth"
            assert not page.js(f"return [...document.querySelectorAll('#change-rows :is(th, td)')].some({is_cut})")
            assert page.js("return document.documentElement.scrollWidth") <= 390
    finally:
        page.driver.execute_cdp_cmd("Emulation.setTimezoneOverride", {"timezoneId": ""})
