// As much of EventSource as the page needs, for a stream that takes a token: the browser's own cannot send a header.

export class EventsWithToken extends EventTarget {
  readyState = EventSource.OPEN;
  #abort = new AbortController();

  /**
   * @param {string} url
   * @param {string} token
   */
  constructor(url, token) {
    super();
    // However it ends, its owner opens another one.
    const close = () => this.close();
    this.#read(url, token).then(close, close);
  }

  /** @type {() => void} */
  close() {
    this.readyState = EventSource.CLOSED;
    this.#abort.abort();
  }

  /** @type {(url: string, token: string) => Promise<void>} */
  async #read(url, token) {
    const headers = { authorization: `Bearer ${token}` };
    const response = await fetch(url, { headers, signal: this.#abort.signal, cache: "no-store" });
    if (!response.ok) return;
    const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
    let rest = "";
    for (let chunk = await reader.read(); !chunk.done; chunk = await reader.read()) {
      const blocks = (rest + chunk.value).split("\n\n");
      rest = blocks.pop();
      for (const block of blocks) {
        const [, kind, data] = block.match(/event: (\w+)\ndata: (.*)$/s) ?? [];
        if (kind) this.dispatchEvent(new MessageEvent(kind, { data }));
      }
    }
  }
}
