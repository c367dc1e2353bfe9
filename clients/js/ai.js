// A transport for `useChat` of the AI SDK. The chat is a user's conversation with an agent in a channel.

import { checkAgent } from "./agents/path.js";
import { Follower } from "./ai/follower.js";
import { Mirror } from "./ai/mirror.js";
import {
  answerId,
  isFinished,
  mayBeFailure,
  messagesOf,
  openQuestionOf,
  shownQuestionOf,
  turnsOf,
} from "./ai/turns.js";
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

/** In a direct conversation, a message without `reply_to` would answer any open question, even an unseen one. */
const NO_MESSAGE = "00000000-0000-0000-0000-000000000000";
const QUESTION_CLOSED = "The reply had no effect, because the question was already answered or has expired.";

export class AccordChatTransport {
  #accord;
  #agent;
  #channel;
  #isClosed = false;
  /** @type {Promise<unknown>} Resolves when all sends so far have ended. */
  #sending = Promise.resolve();
  /** @type {string | undefined} The job whose answer `loadMessages` has returned before it was complete. */
  #incomplete;
  /** @type {Follower | undefined} */
  #follower;
  #mirror;
  /** @type {WeakMap<object, JobInfo["state"] | undefined>} By answer, for those that may be failure notices. */
  #states = new WeakMap();
  /** @type {string | undefined} The newest message when no question was open. A question would be a newer one. */
  #noQuestionAt;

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
    this.#mirror = new Mirror(this.#channel, async () => {
      const turns = await this.#readTurns();
      // The turns can have this chat's own post before its id is known.
      await this.#sending;
      return { stored: turns.flatMap(messagesOf), streamed: this.#follower?.messageId };
    });
  }

  /**
   * Returns the conversation so far, for the `messages` option of `useChat`.
   * @returns {Promise<AccordUIMessage[]>}
   */
  async loadMessages() {
    const turns = await this.#readTurns();
    const last = turns.at(-1);
    if (last && isOpen(last)) this.#incomplete = last.command.id;
    const messages = turns.flatMap(messagesOf);
    this.#mirror.markKnown(messages.map(({ id }) => id));
    return messages;
  }

  /**
   * Adds the turns of the user's other tabs to the chat, and keeps its answers current.
   * @param {(update: (messages: AccordUIMessage[]) => AccordUIMessage[]) => void} setMessages That of `useChat`.
   * @returns {() => void} Ends the subscription.
   */
  subscribe(setMessages) {
    return this.#mirror.subscribe(setMessages);
  }

  /**
   * Posts the last message: as the reply to the question that `messages` shows, or else as a new command.
   * @param {Parameters<ChatTransport<UIMessage>["sendMessages"]>[0]} request
   * @returns {Promise<ReadableStream<UIMessageChunk>>}
   */
  async sendMessages({ messages, trigger, messageId, body, abortSignal = new AbortController().signal }) {
    const last = messages.at(-1);
    checkArgument(last?.role === "user", "The last message must be the user's.");
    const texts = last.parts.map((part) => {
      checkArgument(part.type === "text", `A message can have only text, and no "${part.type}" part.`);
      return part.text;
    });
    const isResent = trigger === "regenerate-message" || Boolean(messageId);
    const sending = this.#send(texts.join("\n\n"), body, isResent ? undefined : shownQuestionOf(messages));
    this.#sending = Promise.allSettled([this.#sending, sending]).then(() => {});
    const { job, errorText } = await abortable(sending, abortSignal);
    return this.#follow(job, errorText);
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
    this.#mirror.close();
  }

  get #turns() {
    const { username } = this.#accord.state;
    return turnsOf(this.#channel.state.messages, { username, agent: this.#agent });
  }

  /** Returns the turns, with the details that only their jobs have. */
  async #readTurns() {
    await this.#channel.whenCaughtUp();
    const turns = this.#turns;
    const last = turns.at(-1);
    const newest = this.#channel.state.messages.at(-1)?.id;
    if (last && isOpen(last) && newest !== this.#noQuestionAt) {
      const open = openQuestionOf(await this.#readJob(last.command.id), last.questions);
      if (open) last.questions.push({ question: await this.#channel.get(open.seq) });
      else this.#noQuestionAt = newest;
    }
    for (const turn of turns) {
      const { answer, command } = turn;
      if (!answer || !mayBeFailure(answer)) continue;
      if (!this.#states.has(answer)) this.#states.set(answer, (await this.#readJob(command.id))?.state);
      turn.state = this.#states.get(answer);
    }
    return turns;
  }

  /**
   * @param {string} text
   * @param {Data | undefined} data
   * @param {{job: string, id: string} | undefined} question The one that the chat shows.
   * @returns {Promise<{job: string, errorText?: string}>} The job that continues.
   */
  async #send(text, data, question) {
    await this.#channel.whenCaughtUp();
    const job = question && (await this.#readJob(question.job));
    if (!question || !job || isFinished(job)) {
      const command = this.#agent ? `/${this.#agent} ${text}` : text;
      const replyTo = command.startsWith("/") ? undefined : NO_MESSAGE;
      return { job: await this.#post(command, { data, replyTo }) };
    }
    const refused = { job: job.id, errorText: QUESTION_CLOSED };
    if (openQuestionOf(job, [])?.id !== question.id) return refused;
    const id = await this.#post(text, { data, replyTo: question.id });
    // A reply that is a command starts a job of its own.
    if (text.startsWith("/") && (await this.#readJob(id))) return { job: id };
    // Another tab may have replied since the job was read.
    const first = this.#turns
      .flatMap((turn) => turn.questions)
      .find((each) => each.question.id === question.id);
    return first && first.reply?.id !== id ? refused : { job: job.id };
  }

  /**
   * Resolves with the message's id once the channel's state has it. An acknowledgement can overtake earlier frames.
   * @param {string} text
   * @param {import("./accord.js").SendOptions} options
   */
  async #post(text, options) {
    const channel = this.#channel;
    const { id, seq } = await channel.send(text, options);
    this.#mirror.markKnown([id, answerId(id)]);
    while (channel.state.status !== "closed" && (channel.state.messages.at(-1)?.seq ?? 0) < seq) {
      await new Promise((resolve) => {
        const remove = channel.on("state", () => resolve(remove()));
      });
    }
    return id;
  }

  /**
   * @param {string} id
   * @param {string} [errorText]
   * @returns {ReadableStream<UIMessageChunk>}
   */
  #follow(id, errorText) {
    const host = {
      errorText,
      channel: this.#channel,
      answered: () => this.#turns.find(({ command }) => command.id === id)?.questions ?? [],
      readJob: () => this.#readJob(id),
    };
    /** @type {Follower} */
    let follower;
    this.#incomplete = id;
    this.#mirror.markKnown([answerId(id)]);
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
