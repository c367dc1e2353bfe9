// The lock that a client holds to upload parts or to delete keys. Small updates do not need it.
//
// Invariant: each transaction of the holder requires the version of the lock that it last wrote, and writes a new
// one. A holder that has lost the lock therefore changes nothing, so the next holder may delete its parts. Time
// only decides when to take the lock over; safety does not depend on it.

import { AccordError } from "../accord.js";

/** @import { Transaction } from "../accord.js" */
/** @typedef {(transaction: Transaction, growth?: number) => Promise<void>} LockedWrite */

/** Null while the lock is free. Otherwise the number of bytes by which the holder's record will grow the document. */
const KEY = "yjs-lock";

export class Lock {
  #link;
  #leaseMs;
  /** @type {string | undefined} */
  #seenVersion;
  #seenAt = 0;

  /**
   * @param {import("./link.js").Link} link
   * @param {number} leaseMs
   */
  constructor(link, leaseMs) {
    this.#link = link;
    this.#leaseMs = leaseMs;
  }

  /** The bytes that the holder has reserved. */
  get growth() {
    return Number(this.#link.channel.values[KEY]) || 0;
  }

  /** Notes when this client first saw the lock's current version. */
  observe() {
    const { versions, isCaughtUp } = this.#link.channel;
    if (isCaughtUp && versions[KEY] === this.#seenVersion) return;
    this.#seenVersion = isCaughtUp ? versions[KEY] : undefined;
    this.#seenAt = performance.now();
  }

  /** Whether the holder has made no progress during a whole lease. */
  get isAbandoned() {
    this.observe();
    return this.#isHeld && performance.now() - this.#seenAt > this.#leaseMs;
  }

  get isAvailable() {
    return this.isAbandoned || (this.#link.channel.isCaughtUp && !this.#isHeld);
  }

  /**
   * Waits for the lock, and runs `action` with it. Before and after each write, the channel's `values` include
   * all earlier writes. Rejects with 412 if they do not, or if another client takes the lock.
   * @param {(write: LockedWrite) => Promise<void>} action
   */
  async hold(action) {
    const link = this.#link;
    await link.until(() => this.isAvailable);
    let version = link.channel.versions[KEY] ?? null;
    const isCurrent = () => (link.channel.versions[KEY] ?? null) === version;
    const checkCurrent = () => {
      if (!isCurrent()) throw new AccordError("The lock was lost.", 412);
    };
    /** @type {LockedWrite} */
    const write = async ({ set, delete: deleted }, growth = 0) => {
      // In outdated values, the parts of a committed record would look abandoned.
      checkCurrent();
      const transaction = { if: { [KEY]: version }, set: { ...set, [KEY]: growth }, delete: deleted };
      version = (await link.transact(transaction)).pos;
      const deadline = performance.now() + this.#leaseMs;
      await link.until(() => isCurrent() || performance.now() > deadline);
      checkCurrent();
    };
    await write({});
    try {
      await action(write);
    } finally {
      // If this fails, the lease runs out.
      await link.transact({ if: { [KEY]: version }, set: { [KEY]: null } }).catch(() => {});
    }
  }

  get #isHeld() {
    return (this.#link.channel.values[KEY] ?? null) !== null;
  }
}
