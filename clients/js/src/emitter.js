/** @template Events The value of each event, by its name. */
export class Emitter {
  /** @type {Set<{event: keyof Events, listener: (value: any) => void}>} */
  #entries = new Set();

  /**
   * @template {keyof Events} Name
   * @param {Name} event
   * @param {(value: Events[Name]) => void} listener
   * @returns {() => void} Removes the listener.
   */
  on(event, listener) {
    const entry = { event, listener };
    this.#entries.add(entry);
    return () => void this.#entries.delete(entry);
  }

  /**
   * @protected
   * @template {keyof Events} Name
   * @param {Name} event
   * @param {Events[Name]} value
   */
  emit(event, value) {
    for (const entry of this.#entries) {
      if (entry.event !== event) continue;
      // In a microtask of its own, a listener that throws or calls back cannot break a change half made.
      queueMicrotask(() => {
        if (this.#entries.has(entry)) entry.listener(value);
      });
    }
  }
}
