// The part of a list of messages that is in the document.
//
// Invariant: at most `DRAWN_MAX` messages are drawn, so rendering and layout cost the same however many are loaded.

/** Half of these fill a tall screen several times. */
const DRAWN_MAX = 300;
/** The drawn part moves once the user has scrolled this many messages away from its centre. */
const DRIFT_MAX = 50;

export class Viewport {
  /** @type {number | undefined} The `seq` at the centre of the drawn part. Without one, the newest are drawn. */
  #centre;
  #list;

  /** @param {() => readonly {seq: number}[]} list Returns all loaded messages, oldest first. */
  constructor(list) {
    this.#list = list;
  }

  /** The indexes of the first drawn message, and of the one after the last. */
  get range() {
    const { length } = this.#list();
    const end = Math.min(Math.max(this.#indexOf(this.#centre) + DRAWN_MAX / 2, DRAWN_MAX), length);
    return { start: Math.max(end - DRAWN_MAX, 0), end };
  }

  get hidesOlder() {
    return this.range.start > 0;
  }

  get hidesNewer() {
    return this.range.end < this.#list().length;
  }

  /**
   * Centres the drawn part on a message, unless that is near the centre already.
   * @param {number | undefined} seq Undefined selects the newest messages.
   * @returns {boolean} Whether the list has to be drawn again.
   */
  moveTo(seq) {
    const { start } = this.range;
    const isNear = seq && this.#centre && Math.abs(this.#indexOf(seq) - this.#indexOf(this.#centre)) < DRIFT_MAX;
    if (!isNear) this.#centre = seq;
    return this.range.start !== start;
  }

  /** Returns the index of the first message at or after `seq`. */
  #indexOf(seq = Infinity) {
    return partitionPoint(this.#list(), (message) => message.seq < seq);
  }
}

/**
 * Finds the index of the first item that fails `test`, by binary search.
 * @template T
 * @param {ArrayLike<T>} items Those that pass the test come first.
 * @param {(item: T) => boolean} test
 */
export function partitionPoint(items, test) {
  let [low, high] = [0, items.length];
  while (low < high) {
    const middle = (low + high) >>> 1;
    if (test(items[middle])) low = middle + 1;
    else high = middle;
  }
  return low;
}
