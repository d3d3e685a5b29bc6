"""The dashboard in a headless Chromium."""

import json
import os
import re
import shutil
import time
from collections.abc import Iterator
from contextlib import contextmanager

from selenium import webdriver
from selenium.webdriver.common.by import By
from selenium.webdriver.common.keys import Keys

# Until there is a prediction. Where a busy machine changes the latencies, older writes stop counting.
PREDICTION_S = 30
# A follower's own status may come before the leader's, which the stream brings. A staged page has no stream.
HAS_STATUS = """
    const { latest } = await import(new URL("dashboard/core/bus.js", location.href));
    return Boolean(latest.status && (latest.reported || window.feed));
    """


def until(ask, seconds=8, what="it did not happen"):
    """Waits until `ask` answers something true, and returns that."""
    end = time.monotonic() + seconds
    while True:
        if found := ask():
            return found
        if time.monotonic() > end:
            raise AssertionError(f"{what} within {seconds} s")
        time.sleep(0.05)


class Page:
    """One browser. `with Page(url) as page:` ends it."""

    def __init__(self, url, flags=()):
        self.url, self.shown, self.has_token = url, "tradeoff", False
        options = webdriver.ChromeOptions()
        options.binary_location = os.environ.get("CHROMIUM") or shutil.which("chromium")
        for flag in ("--headless=new", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage", *flags):
            options.add_argument(flag)
        options.set_capability("goog:loggingPrefs", {"browser": "ALL"})
        service = webdriver.ChromeService(os.environ.get("CHROMEDRIVER") or shutil.which("chromedriver"))
        self.driver = webdriver.Chrome(options=options, service=service)
        self.driver.set_script_timeout(30)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.driver.quit()

    def open(self, url=None, width=1280, scheme="light", motion="no-preference"):
        """Opens the page as a reader with these preferences sees it, in the current view, and waits for a status."""
        features = {"prefers-color-scheme": scheme, "prefers-reduced-motion": motion}
        features = [{"name": name, "value": value} for name, value in features.items()]
        self.driver.execute_cdp_cmd("Emulation.setEmulatedMedia", {"features": features})
        self.resize(width, 900)
        self.url = url or self.url
        self.load()

    def load(self) -> None:
        # An address that differs only in its fragment would not load the page again.
        self.driver.get("about:blank")
        self.driver.get(f"{self.url}#{self.shown}")
        self.has_token = False
        try:
            until(lambda: self.js(HAS_STATUS), what="the page has no status")
        except AssertionError as error:
            raise AssertionError(f"{error}: {self.text('#verdict strong')} {self.errors()[-3:]}") from None

    @contextmanager
    def lacking(self, file: str) -> Iterator[None]:
        """Meanwhile, requests for this file of the dashboard fail."""
        self.driver.execute_cdp_cmd("Network.enable", {})
        self.driver.execute_cdp_cmd("Network.setBlockedURLs", {"urls": [f"*/dashboard/{file}"]})
        try:
            yield
        finally:
            self.driver.execute_cdp_cmd("Network.setBlockedURLs", {"urls": []})
            self.driver.execute_cdp_cmd("Network.disable", {})

    def view(self, name: str) -> None:
        """Follows the link to a view."""
        self.shown = name
        self.click(f"#views [href='#{name}']")
        until(lambda: self.attribute("body", "data-view") == name, what=f"{name} is not shown")

    def state(self) -> str | None:
        """What the headline says of writes."""
        return self.attribute("#headline", "data-state")

    def errors(self) -> list[str]:
        """What the browser's console has reported since the last call."""
        return [entry["message"] for entry in self.driver.get_log("browser") if entry["level"] == "SEVERE"]

    def resize(self, width, height, scale=1):
        metrics = {"width": width, "height": height, "deviceScaleFactor": scale, "mobile": width < 500}
        self.driver.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", metrics)

    def js(self, script, *arguments):
        """Runs the body of an async function and returns its result."""
        body = f"const done = arguments[arguments.length - 1]; (async () => {{ {script} }})()"
        failed = "(error) => done({ thrown: String(error) })"
        result = self.driver.execute_async_script(f"{body}.then(done, {failed})", *arguments)
        assert not (isinstance(result, dict) and "thrown" in result), result
        return result

    def get(self, path):
        return self.js("return (await fetch(arguments[0])).json()", path)

    def post(self, path, body):
        return self.js(
            """
            const headers = { "content-type": "application/json" };
            return (await fetch(arguments[0], { method: "POST", headers, body: arguments[1] })).json();
            """,
            path,
            json.dumps(body),
        )

    def event(self, kind):
        """The next event of this kind, from a stream of its own. All streams of a cluster carry the same."""
        return self.js(
            """
            const events = new EventSource("/api/events");
            const event = await new Promise((resolve) => events.addEventListener(arguments[0], resolve));
            events.close();
            return JSON.parse(event.data);
            """,
            kind,
        )

    def keep_answers(self):
        """Keeps the responses to this page from now on: under load, the next one to the same request differs."""
        self.js("""
            const ask = window.fetch;
            window.answers = [];
            window.fetch = async (url, options) => {
                const response = await ask(url, options);
                window.answers.push([url.replace(location.origin, ""), await response.clone().text()]);
                return response;
            };
            """)

    def last_answer(self, start):
        """The path of the last request that begins so, and the JSON of its response; None if there was none."""
        found = self.js("return window.answers.findLast(([path]) => path.startsWith(arguments[0])) ?? null", start)
        return found and (found[0], json.loads(found[1]))

    def unfold(self) -> None:
        """Opens all that is folded in the current view."""
        self.js("for (const details of document.querySelectorAll('.view:not([hidden]) details')) details.open = true")

    def events(self) -> list[str]:
        """The events under "Cluster", oldest first."""
        return self.js("return [...document.querySelectorAll('#events p')].map((p) => p.lastChild.data).reverse()")

    def find(self, css):
        return self.driver.find_element(By.CSS_SELECTOR, css)

    def text(self, css):
        """The text of an element, also where it is hidden; empty if there is none."""
        return self.js("return document.querySelector(arguments[0])?.textContent ?? ''", css)

    def give_token(self, token):
        """Answers the page, which asks for the token once."""
        until(lambda: self.js("return document.querySelector('#token').open"), what="the token is not asked for")
        self.find("#token input").send_keys(token, Keys.ENTER)
        self.has_token = True

    def operate(self, css: str, token: str) -> None:
        """Clicks a control that needs the token."""
        self.click(css)
        if not self.has_token:
            self.give_token(token)

    def type(self, css: str, text: str) -> None:
        """Replaces the text of a field by keyboard."""
        self.find(css).send_keys(Keys.CONTROL, "a", Keys.NULL, text or Keys.BACKSPACE)

    def boxes(self, css: str) -> list[list[float]]:
        """The positions of elements in the document."""
        script = """
            const boxes = [...document.querySelectorAll(arguments[0])].map((each) => each.getBoundingClientRect());
            return boxes.map(({ left, top }) => [Math.round(left), Math.round(top + scrollY)]);
            """
        return self.js(script, css)

    def await_write(self):
        """Waits until a recorded write is shown."""
        until(lambda: self.attribute("#marker", "data-value"), what="no write was recorded")

    def measured_writes(self):
        """How many writes "Break a link" has measured since the fault was applied."""
        found = re.search(r"(\d+) (?:write was|writes were) measured", self.text("#fault-sentence"))
        return int(found[1]) if found else 0

    def attribute(self, css, name):
        return self.js("return document.querySelector(arguments[0])?.getAttribute(arguments[1])", css, name)

    def values(self, css):
        """The rows of a table: of each cell its exact value, or else its text."""
        return self.js(
            """
            const read = (cell) => cell.dataset.value ?? cell.textContent;
            const rows = [...document.querySelectorAll(`${arguments[0]} tbody tr`)];
            return rows.map((row) => [...row.cells].map(read));
            """,
            css,
        )

    def click(self, css):
        self.js("document.querySelector(arguments[0]).scrollIntoView({ block: 'center' })", css)
        self.find(css).click()

    def fill(self, css, text):
        self.js(
            """
            const field = document.querySelector(arguments[0]);
            field.value = arguments[1];
            field.dispatchEvent(new Event('input', { bubbles: true }));
            """,
            css,
            text,
        )

    def choose(self, css, value):
        """Selects an option by its value."""
        self.js("document.querySelector(arguments[0]).selected = true", f"{css} option[value='{value}']")

    def rows(self):
        """The recorded writes."""
        text = self.js("return (await fetch('/predict/rows')).text()")
        return [json.loads(line) for line in text.splitlines()]

    def prepare(self, op, key, value="", **parameters):
        """Fills in the form under "Try it"."""
        self.js("document.querySelector(`#command [name=op][value=${arguments[0]}]`).click()", op)
        self.fill("#command [name=key]", key)
        self.fill("#command [name=value]", value)
        names = "return [...document.querySelectorAll('#parameters input:enabled')].map(({ name }) => name)"
        for name in self.js(names):
            self.fill(f"#parameters :enabled [name={name}]", str(parameters.get(name, "")))
        self.js("document.querySelector('#answer').textContent = ''")

    def send(self):
        """Sends the form; answers the outcome that the page names, and the server's JSON."""
        # In one call: a frozen follower counts as down soon.
        self.js("document.querySelector('#send').click()")
        answer = until(lambda: self.text("#answer"), what="no answer")
        return self.attribute("#outcome [aria-current]", "data-outcome"), json.loads(answer)
