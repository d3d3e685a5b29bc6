// Periodic requests.

/**
 * Runs `task` again and again while the page is visible, never twice at once. Returns a function that runs it now, or
 * right after the run in progress. `pause` gets the duration of the last run; both are in milliseconds.
 * @type {(task: () => Promise<unknown> | unknown, pause: (tookMs: number) => number) => () => void}
 */
export function poll(task, pause) {
  let timer = setTimeout(run);
  let isRunning = false;
  let isDue = false;
  async function run() {
    isDue = isRunning;
    if (isRunning) return;
    clearTimeout(timer);
    isRunning = true;
    const begun = performance.now();
    try {
      if (!document.hidden) await task();
    } finally {
      isRunning = false;
      timer = setTimeout(run, isDue ? 0 : pause(performance.now() - begun));
    }
  }
  return run;
}
