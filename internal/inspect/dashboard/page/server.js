// @ts-check
// Requests to minato.

/** @import { State } from "./types.js" */

const retryPause = 2000; // milliseconds

/** @type {EventSource | undefined} */
let stream;

/**
 * follow calls onState for each change of the state, until the next call of follow. A hidden page does not follow the
 * state, so that the server checks nothing for it.
 * @param {Record<string, string>} filter
 * @param {(state: State) => void} onState
 * @param {() => void} onLost
 */
export function follow(filter, onState, onLost) {
  stream?.close();
  stream = undefined;
  if (document.hidden) return;

  const own = new EventSource("events?" + new URLSearchParams(filter));
  stream = own;
  own.onmessage = message => onState(JSON.parse(message.data));
  own.onerror = () => {
    onLost();
    own.close(); // a browser gives up after an error status, as during a restart of minato
    setTimeout(() => stream === own && follow(filter, onState, onLost), retryPause);
  };
}

/**
 * get returns the server's JSON, or the text of an error.
 * @template T
 * @param {string} url
 * @returns {Promise<{value?: T, error?: string}>}
 */
export async function get(url) {
  try {
    const response = await fetch(url);
    return response.ok ? { value: await response.json() } : { error: await response.text() };
  } catch {
    return { error: "minato does not answer" };
  }
}

/**
 * oneAtATime returns a function that runs work. Calls during a run cause one more run after it, so a cluster that
 * changes faster than the server answers causes no queue of requests.
 * @param {() => Promise<void>} work
 */
export function oneAtATime(work) {
  let running = false;
  let wanted = false;
  return async () => {
    wanted = true;
    if (running) return;

    running = true;
    try {
      while (wanted) {
        wanted = false;
        await work();
      }
    } finally {
      running = false;
    }
  };
}
