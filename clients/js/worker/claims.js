// Waits for the jobs of one agent.
//
// Invariant: a request that can take a job is short, and a stopping worker awaits it, because aborting it could strand
// that job. An idle worker waits in a long `peek` instead, which takes none.

/** @import { Cluster } from "./cluster.js" */

export const CLAIM_WAIT_MS = 1_000;

/**
 * Returns the next claim, or nothing once `signal` is aborted.
 * @param {Cluster} cluster
 * @param {string} path
 * @param {object} fields
 * @param {Omit<Parameters<Cluster["poll"]>[2], "isExpected">} options
 */
export async function nextClaim(cluster, path, fields, { requestSignal, ...options }) {
  const isExpected = (/** @type {any} */ body) =>
    body === undefined || body?.lease || body?.ready !== undefined;
  const short = { ...options, isExpected, requestSignal, waitMs: CLAIM_WAIT_MS };
  let response = await cluster.poll(path, fields, short);
  while (!response?.lease && !options.signal.aborted) {
    // An older node takes a peek for a claim, so a peek is long only after the node has answered one.
    const timing = response?.ready === false ? { ...options, isExpected } : short;
    response = await cluster.poll(path, response?.ready ? fields : { ...fields, peek: true }, timing);
  }
  return response?.lease ? response : undefined;
}
