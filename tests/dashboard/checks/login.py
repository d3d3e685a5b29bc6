"""A cluster with TLS and tokens: the login, and what a token with a prefix sees."""

from cluster import Cluster
from page import Page, until
from secured import SecuredCluster
from suite import check


@check("keys", "quorum", "raft")
def over_tls_a_login_shows_the_keys_of_its_token_until_that_is_revoked(_: Page, cluster: Cluster) -> None:
    with SecuredCluster(cluster.nodes[0].program, "raft" if cluster.is_raft else "quorum") as secured:
        token = secured.new_token("app", "--role", "write", "--prefix", "app/")
        for key in ("app/own", "hidden/key"):
            secured.run("put", key, "1", "--quorum", "all")
        with Page("", [f"--ignore-certificate-errors-spki-list={secured.key_hash()}"]) as page:

            def is_asking() -> bool:
                return page.js("return document.querySelector('#token').open")

            page.driver.get(f"{secured.urls[1]}/#keys")
            until(is_asking, what="there is no login")
            assert secured.urls[0].removeprefix("https://") not in page.driver.page_source, "a node is named"
            page.give_token("wrong")
            until(lambda: "rejected" in page.text("#token-error"), what="a wrong token is not named")
            page.give_token(token)
            until(lambda: page.state() == "working", what="the page has no status")
            assert page.text("#who-name") == "app (write: app/)"
            until(lambda: "app/" in page.text("#view-keys"), what="its keys are not listed")
            page.view("replication")
            page.js("document.querySelector('#log-table').closest('details').open = true")
            for key in ("hidden/later", "app/later"):
                secured.run("put", key, "2")
            until(lambda: "app/later" in page.text("#log-table"), what="the events do not arrive")
            assert "hidden/later" not in page.driver.page_source and "hidden/key" not in page.driver.page_source
            thrown = [error for error in page.errors() if "Uncaught" in error]
            assert not thrown, thrown
            for script in ("shell/login.js", "keys/lock.js"):
                with page.lacking(script):
                    page.driver.get("about:blank")
                    page.driver.get(f"{secured.urls[1]}/#token={token}")
                    until(lambda: "not live" in page.find("#verdict").text, what=f"no warning without {script}")
            page.driver.get("about:blank")
            page.driver.get(f"{secured.urls[1]}/#token={token}")
            until(lambda: page.text("#who-name") == "app (write: app/)", what="a link does not log in")
            assert token not in page.driver.current_url
            page.js("location.hash = '#keys?prefix=app/'")
            until(lambda: page.boxes("#key-rows [data-key='app/later']"), what="its keys are not listed")

            # An unsaved edit must not hold back the reload. The driver would accept that question unseen.
            page.click("#editor-new")
            page.type("#editor [name=value]", "123")
            page.js("addEventListener('beforeunload', (e) => void (window.name = `held: ${e.defaultPrevented}`))")
            secured.run("token", "revoke", "--name", "app")
            until(lambda: page.driver.execute_script("return document.querySelector('#token')?.open"), what="no logout")
            assert "app/later" not in page.driver.page_source
            assert page.driver.execute_script("return window.name") == "held: false"
