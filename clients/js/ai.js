// A transport for `useChat` of the AI SDK. The chat is a user's conversation with an agent in a channel.

import { checkAgent } from "./agents/path.js";
import { Follower } from "./ai/follower.js";
import { isFinished, messagesOf, openQuestionOf, turnsOf } from "./ai/turns.js";
import { checkArgument } from "./src/error.js";
import { abortable } from "./src/retry.js";

/** @import { ChatTransport, UIMessage, UIMessageChunk } from "ai" */
/** @import { Accord, Data } from "./accord.js" */
/** @import { JobInfo, Turn } from "./ai/turns.js" */

/** @typedef {import("./ai/turns.js").AccordUIMessage} AccordUIMessage */

/**
 * @typedef {object} TransportOptions
 * @property {string} [agent] Sends each message as a command for it. Leave it out in a direct conversation with one.
 * @property {number} [history] How many of the channel's messages to load, 1,000 at most. Default: 100.
 */

export class AccordChatTransport {
  #accord;
  #agent;
  #channel;
  #isClosed = false;
  /** @type {Promise<unknown>} The latest send. */
  #sending = Promise.resolve();
  /** @type {string | undefined} The job whose answer `loadMessages` has returned before it was complete. */
  #incomplete;
  /** @type {Follower | undefined} */
  #follower;

  /**
   * Joins the channel until `close()`.
   * @param {Accord} accord
   * @param {string} server
   * @param {string} channel
   * @param {TransportOptions} [options]
   */
  constructor(accord, server, channel, { agent, history = 100 } = {}) {
    if (agent !== undefined) checkAgent(agent);
    this.#accord = accord;
    this.#agent = agent;
    this.#channel = accord.channel(server, channel, { history });
  }

  /**
   * Returns the conversation so far, for the `messages` option of `useChat`.
   * @returns {Promise<AccordUIMessage[]>}
   */
  async loadMessages() {
    await this.#channel.whenCaughtUp();
    const turns = this.#turns;
    const last = turns.at(-1);
    if (last && isOpen(last)) {
      this.#incomplete = last.command.id;
      const open = openQuestionOf(await this.#readJob(last.command.id), last.questions);
      if (open) last.questions.push({ question: await this.#channel.get(open.seq) });
    }
    return turns.flatMap(messagesOf);
  }

  /**
   * Posts the last message: as the reply to a waiting question, or else as a new command.
   * @param {Parameters<ChatTransport<UIMessage>["sendMessages"]>[0]} request
   * @returns {Promise<ReadableStream<UIMessageChunk>>}
   */
  async sendMessages({ messages, body, abortSignal = new AbortController().signal }) {
    const last = messages.at(-1);
    checkArgument(last?.role === "user", "The last message must be the user's.");
    const texts = last.parts.map((part) => {
      checkArgument(part.type === "text", `A message can have only text, and no "${part.type}" part.`);
      return part.text;
    });
    const sending = this.#send(texts.join("\n\n"), body);
    this.#sending = sending.catch(() => {});
    return this.#follow(await abortable(sending, abortSignal));
  }

  /**
   * Replays the last answer from its beginning, unless the chat has all of it.
   * @returns {Promise<ReadableStream<UIMessageChunk> | null>}
   */
  async reconnectToStream() {
    await this.#channel.whenCaughtUp();
    const last = this.#turns.at(-1);
    if (!last) return null;
    const { id } = last.command;
    const isBehind = last.answer && id === this.#incomplete;
    return isBehind || (await this.#unfinishedJob(last)) ? this.#follow(id) : null;
  }

  /** Cancels the last job, whether it runs or waits. A streamed answer keeps its text. */
  async stop() {
    await this.#sending;
    await this.#channel.whenCaughtUp();
    const last = this.#turns.at(-1);
    if (!last || !isOpen(last)) return;
    const username = encodeURIComponent(this.#accord.state.username ?? "");
    await this.#channel
      .request(`/jobs/${last.command.id}?username=${username}`, { method: "DELETE" })
      .catch((error) => {
        // The job has ended meanwhile, or the message has started none.
        if (error.status !== 409 && error.status !== 404) throw error;
      });
    this.#follower?.check();
  }

  /** Leaves the channel. A running job continues. */
  close() {
    if (!this.#isClosed) this.#channel.leave();
    this.#isClosed = true;
  }

  get #turns() {
    const { username } = this.#accord.state;
    return turnsOf(this.#channel.state.messages, { username, agent: this.#agent });
  }

  /**
   * @param {string} text
   * @param {Data | undefined} data
   * @returns {Promise<string>} The job that continues.
   */
  async #send(text, data) {
    await this.#channel.whenCaughtUp();
    const last = this.#turns.at(-1);
    const question = last && openQuestionOf(await this.#unfinishedJob(last), last.questions);
    if (!question) return this.#post(this.#agent ? `/${this.#agent} ${text}` : text, { data });
    const id = await this.#post(text, { data, replyTo: question.id });
    // A reply that is a command starts a job of its own.
    return text.startsWith("/") && (await this.#readJob(id)) ? id : last.command.id;
  }

  /**
   * Resolves with the message's id once the channel's state has it. An acknowledgement can overtake earlier frames.
   * @param {string} text
   * @param {import("./accord.js").SendOptions} options
   */
  async #post(text, options) {
    const channel = this.#channel;
    const { id, seq } = await channel.send(text, options);
    while (channel.state.status !== "closed" && (channel.state.messages.at(-1)?.seq ?? 0) < seq) {
      await new Promise((resolve) => {
        const remove = channel.on("state", () => resolve(remove()));
      });
    }
    return id;
  }

  /**
   * @param {string} id
   * @returns {ReadableStream<UIMessageChunk>}
   */
  #follow(id) {
    const host = {
      channel: this.#channel,
      answered: () => this.#turns.find(({ command }) => command.id === id)?.questions ?? [],
      readJob: () => this.#readJob(id),
    };
    /** @type {Follower} */
    let follower;
    this.#incomplete = id;
    return new ReadableStream({
      start: (output) => {
        follower = this.#follower = new Follower(id, host, output);
      },
      // `useChat` also cancels when its component unmounts, so this must not end the job.
      cancel: () => follower.close(),
    });
  }

  /** @param {Turn} turn */
  async #unfinishedJob(turn) {
    const job = isOpen(turn) ? await this.#readJob(turn.command.id) : undefined;
    return job && !isFinished(job) ? job : undefined;
  }

  /**
   * @param {string} id
   * @returns {Promise<JobInfo | undefined>}
   */
  #readJob(id) {
    return this.#channel.request(`/jobs/${id}`).catch((error) => {
      if (error.status !== 404) throw error;
    });
  }
}

/** @param {Turn} turn */
function isOpen({ answer }) {
  return !answer || Boolean(answer.streaming);
}
