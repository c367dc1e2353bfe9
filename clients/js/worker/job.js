// What a handler sees of a job.

import { checkArgument, checkIntegers, checkText, parseData } from "../src/error.js";
import { parsePart } from "../src/fields.js";
import { byteLength, wellFormedJson } from "./text.js";

/** @import { Data, Message, Part, StateRead, Transaction } from "../accord.js" */

/**
 * @typedef {Pick<Message, "id" | "seq" | "timestamp" | "username" | "message">
 *   & Pick<Message, "reply_to" | "agent" | "data" | "thread" | "failed"> & {shortened?: boolean}} JobMessage
 */

/**
 * @typedef {object} JobRequest The body of a claim's response, or of a webhook's request.
 * @property {string} job
 * @property {string} agent
 * @property {string} server
 * @property {string} channel
 * @property {number} attempt
 * @property {string} text
 * @property {JobMessage} command
 * @property {JobMessage[]} [history]
 * @property {StateRead} [state]
 * @property {unknown} [checkpoint]
 * @property {Record<string, unknown>} [steps]
 * @property {JobMessage} [input]
 * @property {JobMessage} [question]
 * @property {number} [command_revision] Present from feature level 12, which has steps and `release`.
 * @property {number} [message_bytes_max]
 * @property {number} [answer_bytes_max]
 */

/**
 * @typedef {object} JobResult
 * @property {string} [message] Replaces the streamed text.
 * @property {Data} [data]
 * @property {Omit<Transaction, "message">} [state] Commits together with the reply.
 * @property {{input_tokens: number, output_tokens: number}} [usage]
 * @property {boolean} [truncated] Marks the answer as cut off.
 */

/** @typedef {string | JobResult | undefined | void} HandlerResult A string is the result's `message`. */
/** @typedef {(job: Job) => HandlerResult | Promise<HandlerResult>} Handler */

/**
 * @typedef {object} JobEnd
 * @property {"completed" | "waiting" | "released" | "failed" | "lost"} outcome `lost` includes a cancelled job.
 * @property {unknown} [error] Why the attempt failed, or the lease was lost.
 */

/** @typedef {{message?: string, data?: Data, key?: string, forMs?: number, until?: number}} Wait */

/**
 * @typedef {object} JobHost The run behind a job.
 * @property {AbortSignal} signal
 * @property {(source: Iterable<string> | AsyncIterable<string>) => Promise<void>} stream
 * @property {(part: Part) => Promise<void>} part
 * @property {(name: string, action: () => unknown) => Promise<any>} step
 * @property {(wait: Wait) => Promise<any>} wait
 */

/** The longest wait that a node accepts. */
const WAIT_MS_MAX = 30 * 86_400_000;
const RETRY_MS_MAX = 3_600_000;
const KEY_BYTES_MAX = 256;

/** Fails a job without a further attempt. */
export class PermanentError extends Error {
  name = "PermanentError";
}

/** Fails an attempt, and sets the least delay before the next one. */
export class RetryLater extends Error {
  name = "RetryLater";

  /**
   * @param {number} afterMs At most an hour of it counts.
   * @param {{cause?: unknown}} [options] If `cause` is the error of a step, that step runs again. Without a `cause`,
   *   the failed steps run again that no step's result and no reply has followed.
   */
  constructor(afterMs, options) {
    checkArgument(Number.isFinite(afterMs), "afterMs must be a number.");
    const reason = options?.cause instanceof Error ? ` ${options.cause.message}` : "";
    super(`Retry after ${afterMs} ms.${reason}`, options);
    this.afterMs = Math.min(Math.max(Math.ceil(afterMs), 0), RETRY_MS_MAX);
  }
}

/** Made by a `Worker`, or by `runJob`. */
export class Job {
  #host;

  /**
   * @param {JobRequest} request
   * @param {JobHost} host
   */
  constructor(request, host) {
    this.#host = host;
    /** The id of the command's message. It is the same in every attempt. */
    this.id = request.job;
    this.agent = request.agent;
    this.server = request.server;
    this.channel = request.channel;
    /** From 1. A wait does not change it. */
    this.attempt = request.attempt;
    /** The command's text, without the agent's name. */
    this.text = request.text;
    this.command = request.command;
    /** The command's context, oldest first. */
    this.history = request.history ?? [];
    /** The channel's key-value state, if the agent has `state: true`. */
    this.state = request.state;
    /** Aborted when this run ends: the job waits or has ended, its lease is lost, or the worker stops. */
    this.signal = host.signal;
  }

  /**
   * Adds text to the answer. Resolves once the text is queued.
   * @param {string | Iterable<string> | AsyncIterable<string>} source
   * @returns {Promise<void>}
   */
  stream(source) {
    return this.#host.stream(typeof source === "string" ? [source] : source);
  }

  /**
   * Adds a part after the text so far, or replaces the one with its `id`. The agent needs `reply: "stream"`.
   * @param {Part} part
   * @returns {Promise<void>} Resolves once the part is queued.
   */
  part(part) {
    try {
      return this.#host.part(parsePart(wellFormedJson(part)));
    } catch (cause) {
      throw new PermanentError(/** @type {Error} */ (cause).message, { cause });
    }
  }

  /**
   * Runs an action and saves its result as JSON. Later runs of the handler get that result instead, or a copy of
   * the error if the handler has caught it.
   * @template T
   * @param {string} name
   * @param {() => T | Promise<T>} action
   * @returns {Promise<T>}
   */
  step(name, action) {
    checkText(name);
    checkArgument(typeof action === "function", "A step needs a name and a function.");
    return this.#host.step(name, action);
  }

  /**
   * Posts a question, and ends this run. Once the asker replies, the handler runs again and gets the reply.
   * @param {string} question
   * @param {{key?: string, data?: Data, timeoutMs?: number}} [options] `key` identifies the question in later runs,
   *   instead of its text and data. The default timeout is 30 days.
   * @returns {Promise<JobMessage | undefined>} `undefined` after the timeout.
   */
  ask(question, { key, data, timeoutMs } = {}) {
    [question, data] = [wellFormedJson(question), wellFormedJson(data)];
    checkText(question);
    checkArgument(question.trim(), "A question needs a text.");
    checkIntegers({ timeoutMs }, 0, WAIT_MS_MAX);
    if (key !== undefined) {
      checkText(key);
      checkArgument(key && byteLength(key) <= KEY_BYTES_MAX, `A key has 1 to ${KEY_BYTES_MAX} bytes.`);
    }
    return this.#host.wait({ message: question, data: parseData(data), key, forMs: timeoutMs });
  }

  /**
   * Ends this run. The handler runs again later, and then passes this call.
   * @param {number | Date} time Milliseconds from now, or a date. At most 30 days ahead.
   * @returns {Promise<void>}
   */
  sleep(time) {
    const ms = Math.ceil(time instanceof Date ? Math.max(Number(time) - Date.now(), 0) : time);
    checkIntegers({ ms }, 0, WAIT_MS_MAX);
    return this.#host.wait(time instanceof Date ? { until: Math.max(Number(time), 0) } : { forMs: ms });
  }
}
