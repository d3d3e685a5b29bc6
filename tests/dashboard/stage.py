"""Records what the page draws on its canvases, and feeds it with events.

The events are made from those of the server: a cluster that lacks a figure cannot be had at will.
"""

import json
from contextlib import contextmanager

from page import PREDICTION_S, until

# In place of the server's events, `window.feed(kind, data)` sends them.
STAGE = """
    window.EventSource = class extends EventTarget {
      static CLOSED = 2;
      readyState = 1;
      constructor() {
        super();
        window.feed = (kind, data) => this.dispatchEvent(new MessageEvent(kind, { data: JSON.stringify(data) }));
      }
      close() {}
    };
    """
# Keeps what each canvas shows since it was last cleared: circles with their style, lines with their gaps, texts.
RECORDER = """
    const context = CanvasRenderingContext2D.prototype;
    const empty = () => ({ circles: [], squares: 0, lines: [], texts: [], clipped: [], labels: [], outside: [] });
    const record = (name, keep) => {
      const draw = context[name];
      context[name] = function (...values) {
        keep(this.canvas.drawn ??= empty(), this, values);
        return draw.apply(this, values);
      };
    };
    record("clearRect", (_, { canvas }) => { canvas.drawn = empty(); });
    record("beginPath", (drawn) => { drawn.path = { moves: "", isHollow: false }; });
    record("moveTo", (drawn) => { drawn.path.moves += "M"; });
    record("lineTo", (drawn) => { drawn.path.moves += "L"; });
    record("rect", (drawn, _, [, top, , height]) => { drawn.clip = [top, top + height]; });
    // The marks are clipped 8 px beyond the axes.
    const mark = (drawn, y) => y < drawn.clip[0] + 7 || y > drawn.clip[1] - 7 ? drawn.outside.push(y) : 0;
    record("arc", (drawn, _, [, y]) => { drawn.circles.push(Object.assign(drawn.path, { y })); mark(drawn, y); });
    record("stroke", (drawn, _, [path]) => {
      if (path || !drawn.path) return;
      drawn.path.isHollow = true;
      if (drawn.path.moves) drawn.lines.push(drawn.path.moves);
    });
    record("fillText", (drawn, pen, [text, x, y]) => {
      drawn.texts.push(text);
      if (pen.textAlign === "left") drawn.labels.push([text, y]);
      if (pen.textAlign === "right" && pen.measureText(text).width > x) drawn.clipped.push(text);
    });
    record("strokeRect", (drawn, _, [, y]) => { drawn.squares++; mark(drawn, y + 3.5); });
    """


@contextmanager
def prepared(page, *scripts):
    """The page, opened again with these scripts before its own; as it was afterwards."""
    add = "Page.addScriptToEvaluateOnNewDocument"
    added = [page.driver.execute_cdp_cmd(add, {"source": f"{{{script}}}"})["identifier"] for script in scripts]
    try:
        page.load()
        yield
    finally:
        for identifier in added:
            page.driver.execute_cdp_cmd("Page.removeScriptToEvaluateOnNewDocument", {"identifier": identifier})
        page.open()


def drawn(page, chart):
    return page.js("return document.querySelector(`#${arguments[0]} canvas`)?.drawn ?? null", chart)


def feed(page, kind, data):
    page.js("window.feed(arguments[0], JSON.parse(arguments[1]))", kind, json.dumps(data))


def prediction_of(page):
    """A prediction with every figure."""

    def complete():
        prediction = page.get("/predict")
        return (
            prediction if prediction.get("quorums") and all(each["p50_ms"] for each in prediction["quorums"]) else None
        )

    return until(complete, PREDICTION_S, "there is no prediction")


def complete_rows(page):
    """Recorded writes that were answered, and that every follower has acknowledged."""
    rows = [row for row in page.rows() if row["answered_us"] and all(each["visible_us"] for each in row["followers"])]
    return rows[-20:]


def feed_writes(page, rows):
    """Lets the page show these recorded writes and no others."""
    feed(page, "status", page.get("/api/status"))
    for row in rows:
        feed(page, "flight", {**row, "sampled": "1 of 1"})
    page.js("document.querySelector('#flight details').open = true")
