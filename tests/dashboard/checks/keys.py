"""The view "Keys"."""

import json
import subprocess
import tempfile
from contextlib import ExitStack
from pathlib import Path
from urllib.parse import urlencode
from urllib.request import Request, urlopen

from cluster import Cluster
from page import Page, until
from selenium.webdriver import ActionChains
from selenium.webdriver.common.alert import Alert
from selenium.webdriver.support.expected_conditions import alert_is_present
from stage import prepared
from suite import MARKUP, check, follower_of, until_same

DIGITS = '{"b":12345678901234567890.10,"1":"}\\",<b>x</b>"}'


def put(page: Page, key: str, value: str = "1", query: str = "") -> int:
    """Writes JSON text as it is, and returns the version."""
    script = """
        const request = { method: "POST", headers: { "content-type": "application/json" }, body: arguments[1] };
        return (await (await fetch(arguments[0], request)).json()).version;
        """
    return page.js(script, f"/api/nodes/leader/write?{query}", f'{{"key":{json.dumps(key)},"value":{value}}}')


def stored(page: Page, key: str) -> str:
    return page.js("return (await fetch(arguments[0])).text()", f"/api/nodes/leader/read?{urlencode({'key': key})}")


def browse(page: Page, **parameters: str) -> None:
    page.js("location.hash = arguments[0]", f"#keys?{urlencode(parameters)}")


def await_names(page: Page, wanted: list[str]) -> None:
    def is_same() -> bool:
        is_same.seen = wanted, [row[0] for row in page.values("#key-table")]
        return wanted == is_same.seen[1]

    until_same(is_same)


def await_version(page: Page, version: int) -> None:
    until(lambda: page.text("#editor-save") == f"Save if at version {version:,}", what="the key is not in the editor")


def question(page: Page) -> Alert:
    return until(lambda: alert_is_present()(page.driver), what="the page does not ask")


def field(page: Page, name: str) -> str:
    return page.find(f"#editor [name={name}]").get_property("value")


@check("keys", "quorum", "raft")
def keys_are_listed_by_prefix_in_pages_and_by_search(page: Page, cluster: Cluster) -> None:
    # More below one prefix than one request lists, and names that a JavaScript object would reorder.
    plain = sorted(str(nth) for nth in range(25))
    names = [f"!deep/{nth}" for nth in range(120)] + plain + ["__proto__"]
    for start in range(0, len(names), 50):
        writes = [{"op": "write", "key": f"shop/{name}", "value": 1} for name in names[start : start + 50]]
        assert page.post("/txn", {"then": writes})["status"] == "success"
    until(lambda: page.boxes("#key-rows [data-key='shop/']"), what="the prefix is not listed")
    page.click("#key-rows [data-key='shop/'] a")
    await_names(page, ["!deep/", *plain[:19]])
    page.click("#key-next")
    await_names(page, [*plain[19:], "__proto__"])
    assert page.attribute("#key-next", "disabled") is not None
    page.click("#key-previous")
    await_names(page, ["!deep/", *plain[:19]])
    page.type("#key-filter [name=search]", "DEEP/11")
    await_names(page, ["!deep/11", *(f"!deep/11{nth}" for nth in range(10))])
    assert page.js("return location.hash") == "#keys?prefix=shop%2F&search=DEEP%2F11"
    page.type("#key-filter [name=search]", "nothing")
    until(lambda: page.text("#key-note") == "No key matches.", what="an empty result is not told")


@check("keys", "quorum", "raft")
def at_a_follower_a_prefix_is_counted_and_deleted_after_a_question(page: Page, cluster: Cluster) -> None:
    page.open(follower_of(cluster).url + "/")
    for key in ("old/a", "old/deep/b", "old/deep/c", "older"):
        put(page, key)
    for parameters, words in (({}, " keys"), ({"prefix": "old/", "search": "a"}, "3 keys with this prefix")):
        browse(page, **parameters)
        until(lambda words=words: page.text("#key-count").endswith(words), what="the keys are not counted")
        assert not page.find("#key-delete").is_enabled(), parameters
    browse(page, prefix="old/")
    until(page.find("#key-delete").is_enabled, what="the prefix cannot be deleted")
    page.click("#key-delete")
    assert question(page).text == "Delete every key that begins with “old/” (3 keys)?"
    question(page).dismiss()
    assert "key_not_found" not in stored(page, "old/a")
    page.click("#key-delete")
    question(page).accept()
    until(lambda: page.text("#notice") == "Deleted 3 keys.", what="the result is not told")
    until(lambda: page.text("#key-count") == "0 keys with this prefix", what="the keys stay")
    assert "key_not_found" not in stored(page, "older")


@check("keys", "quorum", "raft")
def the_list_follows_changes_and_shows_ttl_and_lease(page: Page, cluster: Cluster) -> None:
    browse(page, prefix="live/")
    put(page, "live/a")
    await_names(page, ["a"])
    version = put(page, "live/a", DIGITS, "ttl=10m")
    wanted = [["a", DIGITS, str(version), "10\xa0min"]]
    until(lambda: page.values("#key-table") == wanted, what="the change is not shown")
    lease = page.post("/lease", {"ttl": "60s"})["lease"]
    version = put(page, "live/a", "2", f"lease={lease}")
    until(lambda: page.values("#key-table")[0][3] == lease, what="the lease is not shown")
    page.click("#key-rows a")
    await_version(page, version)
    until(lambda: f"lease {lease}, which ends in" in page.text("#editor-state"), what="the lease is not named")
    page.type("#editor [name=value]", "3")
    page.click("#editor-save")
    until(lambda: "Saved" in page.text("#editor-result"), what="it is not saved")
    assert page.get(f"/lease?lease={lease}")["keys"] == ["live/a"], "an edit drops the lease"
    page.post("/delete", {"key": "live/a"})
    await_names(page, [])


# The key gets a lease after the page has listed it, and before the page reads it.
LEASED_MEANWHILE = """
    const ask = window.fetch;
    window.fetch = async (url, options) => {
      if (url.includes("/read?key=moving")) {
        const write = { method: "POST", headers: { "content-type": "application/json" } };
        await (window.written ??= ask("/write?lease=LEASE", { ...write, body: '{"key":"moving/a","value":2}' }));
      }
      return ask(url, options);
    };
    """


@check("keys", "quorum")
def a_key_that_changes_while_the_list_is_read_shows_its_lease(page: Page, _cluster: Cluster) -> None:
    put(page, "moving/a")
    lease = page.post("/lease", {"ttl": "60s"})["lease"]
    with prepared(page, LEASED_MEANWHILE.replace("LEASE", lease)):
        browse(page, prefix="moving/")
        await_names(page, ["a"])
        until(lambda: page.values("#key-table")[0][1::2] == ["2", lease], what="the lease is not shown")


@check("keys", "quorum")
def bytes_show_their_size_and_can_be_downloaded(page: Page, _cluster: Cluster) -> None:
    similar = '{"$base64":"AP8K"}'
    put(page, "bytes/cert.der", '{"$base64" :"AP8K"}')
    put(page, "bytes/note", '{"$text" :"é"}')
    version = put(page, "bytes/similar", similar)
    browse(page, prefix="bytes/", key="bytes/similar")
    wanted = ["3 bytes", "é", similar]
    until(lambda: [row[1] for row in page.values("#key-table")] == wanted, what="the sizes are not shown")
    await_version(page, version)
    assert not page.find("#editor-download").is_displayed(), "JSON is taken for bytes"
    browse(page, prefix="bytes/", key="bytes/cert.der")
    until(lambda: "3 bytes" in page.text("#editor-state"), what="the editor shows no size")
    with tempfile.TemporaryDirectory() as directory:
        page.driver.execute_cdp_cmd("Browser.setDownloadBehavior", {"behavior": "allow", "downloadPath": directory})
        page.click("#editor-download")
        file = Path(directory, "cert.der")
        until(lambda: file.exists() and file.read_bytes() == b"\x00\xff\n", what="the bytes are not downloaded")


# Clients cannot write these records, so the page gets them in place of the node's.
SESSION_RECORDS = """
    const ask = window.fetch;
    window.fetch = async (url, options) => {
      const query = new URL(url, location.href).searchParams;
      if (query.get("prefix") === "_quorate/lease/") return Response.json({ data: RECORDS });
      return ask(url, options);
    };
    """


@check("keys", "quorum")
def a_locked_key_shows_its_text_and_holder_and_no_lease(page: Page, cluster: Cluster) -> None:
    create = Request(f"{cluster.nodes[0].url}/v1/session/create", b'{"Name":"<b>patroni</b>"}', method="PUT")
    with urlopen(create, timeout=10) as created:
        session = json.load(created)["ID"]
    acquire = Request(f"{cluster.nodes[0].url}/v1/kv/lock/leader?flags=42&acquire={session}", b"pg0", method="PUT")
    with urlopen(acquire, timeout=10), urlopen(f"{cluster.nodes[0].url}/v1/kv/lock/leader", timeout=10) as read:
        leader = json.load(read)[0]["ModifyIndex"]
    attributes = f'"$flags":"42","$locks":1,"$session":"{session}"'
    state = put(page, "lock/state", '{"$base64" :"eyJhIjoiYiJ9","$session":"gone"}')
    records = {
        "_quorate/lease/delay/lock/leader": {"version": leader - 1},
        "_quorate/lease/session/lock/state": {"version": state - 1},
    }
    with prepared(page, SESSION_RECORDS.replace("RECORDS", json.dumps(records))):
        browse(page, prefix="lock/", key="lock/leader")
        await_names(page, ["leaderlocked by <b>patroni</b> on leader", "statelocked by session gone"])
        rows = [row[1:] for row in page.values("#key-table")]
        assert rows == [["pg0", str(leader), ""], ['{"a":"b"}', str(state), ""]], rows
        await_version(page, leader)
        wanted = f"Version {leader:,}, 3 bytes, flags 42, locked by <b>patroni</b> on leader."
        assert page.text("#editor-state") == wanted
        assert field(page, "value") == "pg0"
        page.type("#editor [name=value]", "pg1")
        page.click("#editor-save")
        until(lambda: "Saved" in page.text("#editor-result"), what="it is not saved")
        assert f'{{"$text" :"pg1",{attributes}}}' in stored(page, "lock/leader"), "an edit releases the lock"


@check("keys", "quorum", "raft")
def a_lock_shows_its_holder_and_waiters_and_no_change_takes_it_unasked(page: Page, cluster: Cluster) -> None:
    leader = until(cluster.leader, what="there is no leader")
    put(page, "jobs/account", '{"holder":"Ada","id":"7"}')
    browse(page, prefix="jobs/", key="jobs/nightly")
    with ExitStack() as contenders:
        for holder, waiting in (("first", ""), ("<b>job</b> #2=b", ", 1 waiting")):
            options = ["--url", leader.url, "--ttl", "5m", "--holder", holder]
            command = [leader.program, "lock", *options, "jobs/nightly", "--", "sleep", "300"]
            contenders.callback(contenders.enter_context(subprocess.Popen(command, stderr=cluster.log)).terminate)
            held = until(lambda: json.loads(stored(page, "jobs/nightly")).get("value"), what="the lock is not taken")
            words = f"locked by {held['holder']}{waiting}"
            await_names(page, ["account", f"nightly{words}"])
        until(lambda: "Next in line: <b>job</b> _2=b." in page.text("#editor-state"), what="the waiter is not named")
        page.type("#editor [name=value]", "1")
        for button in ("#editor-save", "#editor-delete", "#key-delete", "#send"):
            if button == "#send":
                page.click("#editor-reload")
                page.view("write")
                page.prepare("delete", "jobs/nightly")
            page.click(button)
            asked = question(page).text
            question(page).dismiss()
            assert words in asked and "Ada" not in asked, asked
        assert json.loads(stored(page, "jobs/nightly"))["value"] == held
        # A ticket may have no name.
        nameless = "_quorate/probe/lock/jobs/nightly#0123456789abcdef"
        put(page, nameless, "0", "ttl=1m")
        page.view("keys")
        browse(page, prefix="jobs/", key="jobs/nightly")
        until(lambda: "_2=b and id 01234567." in page.text("#editor-state"), what="a nameless waiter is left out")
        page.post("/api/nodes/leader/delete", {"key": nameless})
        page.view("write")
        page.prepare("delete", "jobs/nightly")
        page.click("#send")
        question(page).accept()
        until(lambda: held["id"] not in stored(page, "jobs/nightly"), what="a confirmed delete is not sent")


@check("keys", "quorum", "raft")
def at_a_follower_an_edit_is_a_compare_and_swap(page: Page, cluster: Cluster) -> None:
    page.open(follower_of(cluster).url + "/")
    key = "edit/../a b?#%2F"
    browse(page, key=key)
    await_version(page, put(page, key, DIGITS, "ttl=10m"))
    assert field(page, "value") == DIGITS and field(page, "ttl").endswith("s")
    page.type("#editor [name=value]", "{")
    page.click("#editor-save")
    assert "not JSON" in page.text("#editor-result")
    page.type("#editor [name=value]", "1.50")
    theirs = put(page, key, '"theirs"', "ttl=10m")
    page.click("#editor-save")
    until(lambda: "Nothing was stored" in page.text("#editor-result"), what="the conflict is not told")
    assert field(page, "value") == "1.50" and '"theirs"' in stored(page, key)
    until(lambda: "meanwhile" in page.text("#editor-state"), what="the other change is not told")
    page.click("#editor-reload")
    await_version(page, theirs)
    assert field(page, "value") == "theirs"
    page.type("#editor [name=value]", "123")
    page.click("#editor-save")
    until(lambda: "Saved" in page.text("#editor-result"), what="it is not saved")
    assert '"value":"123"' in stored(page, key) and "expires_in_ms" in stored(page, key)
    page.click("#editor-delete")
    question(page).accept()
    until(lambda: "key_not_found" in stored(page, key), what="it is not deleted")


@check("keys", "quorum")
def save_stays_under_the_pointer_while_the_copies_below_it_get_shorter(page: Page, _cluster: Cluster) -> None:
    browse(page, prefix="shrinks", key="shrinks")
    await_version(page, put(page, "shrinks", DIGITS))
    until(lambda: page.text("#copies").count(DIGITS) == 6, what="the copies are not shown")
    page.type("#editor [name=value]", "2")
    page.js("scrollTo(0, document.body.scrollHeight); await new Promise(requestAnimationFrame)")
    ActionChains(page.driver).click_and_hold(page.find("#editor-save")).perform()
    put(page, "shrinks", "1")
    until(lambda: DIGITS not in page.text("#copies"), what="the copies stay")
    ActionChains(page.driver).release().perform()
    until(lambda: "Nothing was stored" in page.text("#editor-result"), what="the click misses")
    page.click("#editor-reload")
    page.js("scrollTo(0, 0)")
    room = "return document.documentElement.scrollHeight - Math.max(innerHeight, document.body.offsetHeight)"
    until(lambda: page.js(room) == 0, what="the empty room stays")


@check("keys", "quorum", "raft")
def a_new_key_with_markup_stays_text_and_overwrites_nothing(page: Page, cluster: Cluster) -> None:
    key = f"new/{MARKUP.replace('/', '')}"
    for result in ("Saved", "Nothing was stored"):
        browse(page, prefix="new/")
        until(lambda: page.text("#editor-title") == "New key", what="the editor is not empty")
        page.type("#editor [name=key]", key)
        page.type("#editor [name=value]", MARKUP)
        page.click("#editor-save")
        until(lambda result=result: result in page.text("#editor-result"), what=f"{result} is not said")
    page.click("#key-rows a")
    assert question(page).text == "Discard your unsaved edit of the new key?"
    question(page).accept()
    wanted = json.dumps(MARKUP)
    until(lambda: page.text("#copies").count(wanted) == len(cluster.nodes), what="the copies are not shown")
    assert page.values("#key-table")[0][:2] == [key.removeprefix("new/"), wanted]
    assert not page.js("return window.isHacked || document.querySelectorAll('img, #view-keys b').length")


@check("keys", "quorum")
def a_new_key_is_json_if_its_text_is_until_a_format_is_chosen(page: Page, _cluster: Cluster) -> None:
    for key, chosen, typed, wanted in (
        ("flag", None, "false", "false"),
        # It is JSON after its first two characters, and then no longer.
        ("street", None, "12 High Street", '"12 High Street"'),
        ("zip", "text", "12345", '"12345"'),
        ("limit", None, "3", "3"),
    ):
        browse(page, prefix="guessed/")
        until(lambda: page.text("#editor-title") == "New key", what="the editor is not empty")
        page.type("#editor [name=key]", f"guessed/{key}")
        if chosen:
            page.click(f"#editor label:has([name=format][value={chosen}])")
        page.type("#editor [name=value]", typed)
        shown = page.attribute("#editor [name=format]:checked", "value")
        assert shown == ("text" if wanted.startswith('"') else "json")

        page.click("#editor-save")
        until(lambda: page.text("#editor-title") == "Edit a key", what="it is not saved")
        assert f'"value":{wanted},' in stored(page, f"guessed/{key}")


@check("keys", "quorum", "raft")
def the_copy_of_an_isolated_node_differs(page: Page, cluster: Cluster) -> None:
    leader = cluster.leader()
    node = next(node for node in reversed(cluster.nodes) if node is not leader)
    old = put(page, "copy", '"old"', f"quorum={len(cluster.nodes) - 1}")
    until(lambda: node.get("/read?key=copy&consistency=local").get("version") == old, what="the node lacks the key")
    page.view("cluster")
    page.operate(f"#map-nodes [data-key='{node.name}']", cluster.token)
    try:
        until(lambda: page.state() == "at_risk", what="it is not isolated")
        new = put(page, "copy", '"new"')
        browse(page, key="copy")
        script = """
            const parts = (item) => [item.dataset.key, item.dataset.state, Number(item.children[1].dataset.value)];
            return [...document.querySelectorAll("#copies li")].map(parts).sort();
            """
        wanted = sorted([each.name, *(("differs", old) if each is node else ("same", new))] for each in cluster.nodes)
        until(lambda: page.js(script) == wanted, what="the copies are not shown as they are")
    finally:
        page.view("cluster")
        page.click("#heal")
        until(lambda: page.state() == "working", what="it is not repaired")


@check("keys", "quorum", "raft")
def an_edit_is_not_lost_without_a_question(page: Page, cluster: Cluster) -> None:
    def holds_back_a_reload() -> bool:
        # The driver accepts the browser's own question, so the page gets the event without a reload.
        return page.js("return !dispatchEvent(new Event('beforeunload', { cancelable: true }))")

    version = put(page, "draft/a")
    other = put(page, "draft/b", "2")
    browse(page, prefix="draft/", key="draft/a")
    await_version(page, version)
    await_names(page, ["a", "b"])
    address = page.driver.current_url
    assert not holds_back_a_reload()

    page.type("#editor [name=value]", "123")
    assert holds_back_a_reload()
    discard = "Discard your unsaved edit of draft/a?"
    leave = "Leave your unsaved edit of draft/a? The Back button returns to it."
    for way_out, asked in (
        ("#key-rows [data-key='draft/b'] a", discard),
        ("#views [href='#write']", leave),
        ("#editor-new", discard),
    ):
        page.click(way_out)
        assert question(page).text == asked
        question(page).dismiss()
        until(lambda: page.driver.current_url == address, what="the address is not that of the open key")
        assert page.find("#editor").is_displayed() and field(page, "value") == "123"

    # The editor keeps its key, so there is nothing to ask.
    page.type("#key-filter [name=search]", "b")
    await_names(page, ["b"])
    assert field(page, "value") == "123"

    page.click("#views [href='#write']")
    question(page).accept()
    until(lambda: page.attribute("body", "data-view") == "write", what="the view stays")
    assert holds_back_a_reload()
    page.driver.back()
    until(lambda: page.attribute("body", "data-view") == "keys", what="Back does not return")
    assert field(page, "value") == "123"

    page.click("#editor-reload")
    assert field(page, "value") == "1" and not holds_back_a_reload()

    page.type("#editor [name=value]", "123")
    page.click("#editor-save")
    until(lambda: "Saved" in page.text("#editor-result"), what="it is not saved")
    page.click("#key-rows a")
    await_version(page, other)

    # A declined Back leaves the earlier entry in the browser's history.
    address = page.driver.current_url
    page.type("#editor [name=value]", "456")
    page.js("history.back()")
    question(page).dismiss()
    until(lambda: page.driver.current_url == address, what="the address is not that of the open key")
    page.click("#editor-reload")
    until(lambda: not holds_back_a_reload(), what="the edit stays")
    page.driver.back()
    until(lambda: field(page, "key") == "draft/a", what="Back does not lead to the earlier key")
