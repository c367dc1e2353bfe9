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
   * @param {keyof Events} [event] Default: any event.
   */
  hasListener(event) {
    return [...this.#entries].some((entry) => !event || entry.event === event);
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

/**
 * An emitter with one immutable state, which is final once it is `closed`.
 * @template {{status: string}} State
 * @template {{state: State}} Events
 * @extends {Emitter<Events>}
 */
export class StateEmitter extends Emitter {
  #state;
  #isChanged = false;

  /** @param {State} state */
  constructor(state) {
    super();
    this.#state = state;
  }

  get state() {
    return this.#state;
  }

  /**
   * @protected
   * @param {Partial<State>} change
   */
  update(change) {
    if (this.#state.status === "closed") return;
    this.#state = { ...this.#state, ...change };
    // All that one frame changes is one event.
    if (this.#isChanged) return;
    this.#isChanged = true;
    queueMicrotask(() => {
      this.#isChanged = false;
      this.emit("state", this.#state);
    });
  }
}
