// A live view of one thread. It reads its own messages, so the root need not be in the channel's state.

import { applyFrame, messageOf } from "./changes.js";
import { StateEmitter } from "./emitter.js";
import { AccordError } from "./error.js";
import { PAGE_MAX } from "./history.js";
import { backoffMs, isTransient, Timer } from "./retry.js";

/** @import { Entry } from "./frames.js" */
/** @import { ThreadState } from "./types.js" */

/**
 * @typedef {object} ThreadLink How a channel drives a thread.
 * @property {(era?: string) => void} onJoined
 * @property {(frame: Entry) => void} onFrame
 * @property {(error?: AccordError) => void} close
 */

/**
 * Made by `channel.thread()`.
 * @extends {StateEmitter<ThreadState, {state: ThreadState}>}
 */
export class Thread extends StateEmitter {
  #history;
  #unlink;
  #retry = new Timer();
  /** @type {string | undefined} */
  #era;
  #isStarted = false;
  #keep = PAGE_MAX;
  /** @type {Promise<void> | undefined} */
  #loading;

  /**
   * @param {number} seq
   * @param {import("./history.js").History} history
   * @param {Set<ThreadLink>} links
   */
  constructor(seq, history, links) {
    super({ status: "loading", replies: [], hasMore: false });
    /** @readonly */
    this.seq = seq;
    this.#history = history;
    /** @type {ThreadLink} */
    const link = {
      // An earlier read could precede the position at which the channel's frames begin.
      onJoined: (era) => {
        if (this.#isStarted) return;
        this.#isStarted = true;
        this.#era = era;
        this.#start(0);
      },
      onFrame: (frame) => this.#apply(frame),
      close: (error) => this.#close(error),
    };
    links.add(link);
    this.#unlink = () => links.delete(link);
  }

  /** Appends up to 1,000 more replies to `state.replies`. Concurrent calls share one request. */
  async loadMore() {
    if (!this.state.hasMore) return;
    this.#loading ??= this.#load().finally(() => {
      this.#loading = undefined;
    });
    await this.#loading;
  }

  close() {
    this.#close();
  }

  /** @param {number} failures */
  async #start(failures) {
    try {
      await this.#load();
    } catch (thrown) {
      const error = /** @type {AccordError} */ (thrown);
      if (!isTransient(error) || this.state.status === "closed") return this.#close(error);
      this.update({ error });
      this.#retry.set(backoffMs(failures), () => this.#start(failures + 1));
    }
  }

  #load() {
    const [route, era] = [`/messages/${this.seq}`, this.#era];
    const after = this.state.replies.at(-1)?.seq;
    return this.#history.follow(
      () =>
        Promise.all([
          this.#history.page(route, { era }).catch((error) => {
            // A thread outlives its root. If the replies are gone too, their read fails.
            if (error.problem !== "/problems/gone") throw error;
          }),
          this.#history.page(`${route}/replies`, { era, after, limit: PAGE_MAX }),
        ]),
      ([own, page], frames) => {
        const replies = [...this.state.replies, ...page.messages];
        const root = this.state.root ?? own?.messages[0];
        this.#keep = replies.length + PAGE_MAX;
        this.update({ status: "ready", error: undefined, root, replies, hasMore: Boolean(page.next) });
        for (const frame of frames) this.#apply(frame);
      },
    );
  }

  /** @param {Entry} frame */
  #apply(frame) {
    const old = this.state;
    if (old.status !== "ready") return;
    const { username } = this.#history;
    const [root] = applyFrame(old.root ? [old.root] : [], frame, username);
    let { replies, hasMore } = old;
    replies = applyFrame(replies, frame, username);
    if (!root && !replies.length && !hasMore)
      return this.#close(new AccordError("The thread is no longer stored.", 410, "/problems/gone"));
    if (frame.type === "message" && frame.thread === this.seq && frame.seq > (replies.at(-1)?.seq ?? 0)) {
      hasMore ||= replies.length >= this.#keep;
      if (!hasMore) replies = [...replies, messageOf(frame)];
    }
    if (root !== old.root || replies !== old.replies || hasMore !== old.hasMore)
      this.update({ root, replies, hasMore });
  }

  /** @param {AccordError} [error] */
  #close(error) {
    this.#retry.clear();
    this.#unlink();
    // No frame reaches a closed thread, so it must not keep text that may be deleted.
    this.update({ status: "closed", error, root: undefined, replies: [], hasMore: false });
  }
}
