// Events between the modules, and the last data of each kind.
//
//   reported, rates, predict, flight, log, event   the server's stream (stream.js); `reported` is its `status`
//   serving, status, contact                       the serving node's own status, the cluster's, and its loss (state.js)
//   survey, faults                                 what each node says of itself (survey.js)
//   revoked                                        the login has ended (api.js)
//   view, pick, sent                               the reader's view, quorum and write
//   prediction, advice                             what the charts show (tradeoff/prediction.js and advice.js)

/** @type {Record<string, Array<(data: any) => void>>} */
const listeners = {};

/** @type {Record<string, any>} */
export const latest = {};

/** @type {(kind: string, listener: (data: any) => void) => void} */
export function on(kind, listener) {
  listeners[kind] ??= [];
  listeners[kind].push(listener);
}

/** @type {(kind: string, data?: any) => void} */
export function emit(kind, data) {
  latest[kind] = data;
  for (const listener of listeners[kind] ?? []) listener(data);
}

/**
 * The quorum that the page explains: the one picked by the reader, else the one that the cluster runs with.
 * @type {() => number}
 */
export const pickedQuorum = () => latest.pick ?? latest.status?.write_quorum ?? latest.predict?.write_quorum ?? 1;

/** @type {(view: string) => boolean} */
export const isShown = (view) => latest.view?.name === view;
