"""The dashboard in a headless Chromium."""
import json
import os
import re
import shutil
import time

from selenium import webdriver
from selenium.webdriver.common.by import By
from selenium.webdriver.common.keys import Keys

# Until there is a prediction. Where a busy machine changes the latencies, older writes stop counting, and new ones have to come.
PREDICTION_S = 30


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
        self.url = url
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
        """Opens the page as a reader with these preferences sees it, and waits for the first event."""
        features = {"prefers-color-scheme": scheme, "prefers-reduced-motion": motion}
        features = [{"name": name, "value": value} for name, value in features.items()]
        self.driver.execute_cdp_cmd("Emulation.setEmulatedMedia", {"features": features})
        self.resize(width, 900)
        self.url = url or self.url
        self.driver.get(self.url)
        until(lambda: self.text("#contact") == "Live", what="the page is not live")

    def resize(self, width, height, scale=1):
        metrics = {"width": width, "height": height, "deviceScaleFactor": scale, "mobile": width < 500}
        self.driver.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", metrics)

    def js(self, script, *arguments):
        """Runs the body of an async function and returns its result."""
        body = f"const done = arguments[arguments.length - 1]; (async () => {{ {script} }})()"
        failed = "(error) => done({ failed: String(error) })"
        result = self.driver.execute_async_script(f"{body}.then(done, {failed})", *arguments)
        assert not (isinstance(result, dict) and "failed" in result), result
        return result

    def get(self, path):
        return self.js("return (await fetch(arguments[0])).json()", path)

    def post(self, path, body):
        return self.js("""
            const headers = { "content-type": "application/json" };
            return (await fetch(arguments[0], { method: "POST", headers, body: arguments[1] })).json();
            """, path, json.dumps(body))

    def event(self, kind):
        """The next event of this kind, from a stream of its own. All streams of a cluster carry the same."""
        return self.js("""
            const events = new EventSource("/api/events");
            const event = await new Promise((resolve) => events.addEventListener(arguments[0], resolve));
            events.close();
            return JSON.parse(event.data);
            """, kind)

    def keep_answers(self):
        """Keeps what the server answers to this page from now on: under load, the next answer to the same question differs."""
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
        """The path of the last request that begins so, and the JSON of its answer; None if there was no such request."""
        found = self.js("return window.answers.findLast(([path]) => path.startsWith(arguments[0])) ?? null", start)
        return found and (found[0], json.loads(found[1]))

    def find(self, css):
        return self.driver.find_element(By.CSS_SELECTOR, css)

    def text(self, css):
        """The text of an element, also where it is hidden; empty if there is none."""
        return self.js("return document.querySelector(arguments[0])?.textContent ?? ''", css)

    def give_token(self, token):
        """Answers the page, which asks for the token once."""
        until(lambda: self.js("return document.querySelector('#token').open"), what="the token is not asked for")
        self.find("#token input").send_keys(token, Keys.ENTER)

    def await_write(self):
        """Waits until a recorded write is shown."""
        until(lambda: self.attribute("#marker", "data-value"), what="no write was recorded")

    def measured_writes(self):
        """How many writes "Break it" has measured since the fault was applied."""
        found = re.search(r"(\d+) writes were measured", self.text("#fault-sentence"))
        return int(found[1]) if found else 0

    def attribute(self, css, name):
        return self.js("return document.querySelector(arguments[0])?.getAttribute(arguments[1])", css, name)

    def values(self, css):
        """The rows of a table: of each cell the exact value that the page keeps beside its text, or else the text."""
        return self.js("""
            const read = (cell) => cell.dataset.value ?? cell.textContent;
            return [...document.querySelectorAll(`${arguments[0]} tbody tr`)].map((row) => [...row.cells].map(read));
            """, css)

    def click(self, css):
        """Clicks an element, once. When a chart appears above it, the element may move away just before the mouse gets there:
        then the click is repeated."""
        def is_hit():
            self.js("""
                const element = document.querySelector(arguments[0]);
                element.scrollIntoView({ block: 'center' });
                window.isHit = false;
                element.addEventListener('click', () => { window.isHit = true; }, { once: true, capture: true });
                """, css)
            self.find(css).click()
            return self.js("return window.isHit")

        until(is_hit, what=f"{css} takes no click")

    def fill(self, css, text):
        self.js("""
            const field = document.querySelector(arguments[0]);
            field.value = arguments[1];
            field.dispatchEvent(new Event('input', { bubbles: true }));
            """, css, text)

    def choose(self, css, value):
        """Selects an option by its value."""
        self.js("document.querySelector(`${arguments[0]} option[value='${arguments[1]}']`).selected = true", css, value)

    def rows(self):
        """The recorded writes."""
        text = self.js("return (await fetch('/predict/rows')).text()")
        return [json.loads(line) for line in text.splitlines()]

    def prepare(self, op, key, value="", **parameters):
        """Fills in the form under "Try it"."""
        self.js("document.querySelector(`#command [name=op][value=${arguments[0]}]`).click()", op)
        self.fill("#command [name=key]", key)
        self.fill("#command [name=value]", value)
        for name in self.js("return [...document.querySelectorAll('#parameters input:enabled')].map(({ name }) => name)"):
            self.fill(f"#parameters :enabled [name={name}]", str(parameters.get(name, "")))
        self.js("document.querySelector('#answer').textContent = ''")

    def send(self):
        """Sends the form; answers the outcome that the page names, and the server's JSON."""
        self.click("#send")
        answer = until(lambda: self.text("#answer"), what="no answer")
        return self.attribute("#outcome [aria-current]", "data-outcome"), json.loads(answer)
