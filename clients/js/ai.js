// A transport for `useChat` of the AI SDK. The chat is a user's conversation with an agent in a channel.

import { AccordError } from "./accord.js";
import { checkAgent } from "./agents/path.js";
import { Conversation, waitsFor } from "./ai/conversation.js";
import { Follower } from "./ai/follower.js";
import { openQuestionsOf, responseId, responsesOf } from "./ai/messages.js";
import { Mirror } from "./ai/mirror.js";
import { overwrite, Shown } from "./ai/shown.js";
import { isFinished, isOpen, lastOf, NO_MESSAGE } from "./ai/turns.js";
import { isEqual } from "./ai/writer.js";
import { checkArgument } from "./src/error.js";
import { abortable } from "./src/retry.js";

/** @import { ChatTransport, UIMessage, UIMessageChunk } from "ai" */
/** @import { Accord, Data, Message } from "./accord.js" */
/** @import { FollowerHost, Target } from "./ai/follower.js" */
/** @import { Turn } from "./ai/turns.js" */

/** @typedef {import("./ai/messages.js").AccordUIMessage} AccordUIMessage */

/**
 * @typedef {object} TransportOptions
 * @property {string} [agent] Sends each message as a command for it. Leave it out in a direct conversation with one.
 * @property {number} [history] How many of the channel's messages to load, 1,000 at most. Default: 100.
 *   `loadMessages` adds older ones to complete their turns.
 */

const QUESTION_CLOSED = "The reply had no effect, because the question was already answered or has expired.";

export class AccordChatTransport {
  /**
   * Tells `useChat` that a resumed stream repeats the whole message.
   * @readonly
   */
  resumeStreamIsReplay = true;
  #agent;
  #history;
  #channel;
  #conversation;
  #shown = new Shown();
  #mirror;
  #isClosed = false;
  /** @type {Set<Promise<unknown>>} */
  #sends = new Set();
  /** @type {Set<Follower>} */
  #followers = new Set();
  /** @type {AccordUIMessage[] | undefined} The result of `loadMessages`. The chat uses it until its first change. */
  #loaded;
  /** @type {Map<string, {data?: Data, repliedTo?: Turn}>} How each message was last sent, even if that failed. */
  #attempts = new Map();
  /** @type {Set<string>} The questions whose approval response was posted, or came too late. */
  #responded = new Set();
  /** @type {UIMessage | undefined} The chat's last message, if `sendAutomaticallyWhen` has asked for a send. */
  #automatic;

  /**
   * Joins the channel until `close()`.
   * @param {Accord} accord
   * @param {string} server
   * @param {string} channel
   * @param {TransportOptions} [options]
   */
  constructor(accord, server, channel, { agent, history = 100 } = {}) {
    if (agent !== undefined) checkAgent(agent);
    this.#agent = agent;
    this.#history = history;
    this.#channel = accord.channel(server, channel, { history });
    this.#conversation = new Conversation(accord, this.#channel, agent);
    this.#mirror = new Mirror(this.#conversation, this.#shown, {
      isSending: () => this.#sends.size > 0,
      isStreamed: (id) => [...this.#followers].some(({ messageId }) => messageId === id),
    });
  }

  /** For the `generateId` option of `useChat`. A queued message then answers no question that appeared after it. */
  generateId = () => this.#shown.generateId();

  /**
   * For the option of `useChat`. Unlike the SDK's own tests, it finds an approval response in any message.
   * @param {{messages: UIMessage[]}} chat
   */
  sendAutomaticallyWhen = ({ messages }) => {
    const isDue = this.#unsentResponses(messages).length > 0;
    this.#automatic = isDue ? messages.at(-1) : undefined;
    return isDue;
  };

  /**
   * Returns the conversation so far, for the `messages` option of `useChat`.
   * @returns {Promise<AccordUIMessage[]>}
   */
  async loadMessages() {
    await this.#conversation.load(this.#history);
    const entries = this.#shown.entriesOf(this.#conversation.turns());
    for (const entry of entries) this.#shown.add(entry);
    this.#loaded = entries.map(({ message }) => message);
    return this.#loaded;
  }

  /**
   * Keeps the chat equal to the stored conversation, which the user's other tabs can change.
   * @param {(update: (messages: AccordUIMessage[]) => AccordUIMessage[]) => void} setMessages That of `useChat`.
   * @returns {() => void} Ends the subscription.
   */
  subscribe(setMessages) {
    this.#loaded = undefined;
    return this.#mirror.subscribe(setMessages);
  }

  /**
   * Posts an approval response, a reply to a question that `messages` shows, or a new command.
   * @param {Parameters<ChatTransport<UIMessage>["sendMessages"]>[0]} request
   * @returns {Promise<ReadableStream<UIMessageChunk>>}
   */
  async sendMessages({ messages, trigger, messageId, body, abortSignal = new AbortController().signal }) {
    const isRegenerated = trigger === "regenerate-message";
    const named = isRegenerated ? undefined : messages.find(({ id }) => id === messageId);
    // After a stream, an automatic send names the last message. If that is the user's, it looks like an edit.
    const isApproval = named && (named.role === "assistant" || named === this.#automatic);
    this.#loaded = this.#automatic = undefined;
    const posting = isApproval
      ? this.#sendApproval(messages, named, body)
      : isRegenerated || messageId
        ? this.#resend(messages, body, isRegenerated)
        : this.#sendText(messages, body);
    const sending = posting
      .then((target) => (abortSignal.aborted ? new ReadableStream() : this.#follow(target, messages)))
      .finally(() => {
        this.#sends.delete(sending);
        this.#mirror.refresh();
      });
    this.#sends.add(sending);
    return abortable(sending, abortSignal);
  }

  /**
   * Replays the last assistant message from its beginning, unless the chat has all of it.
   * @param {{abortSignal?: AbortSignal}} [request]
   * @returns {Promise<ReadableStream<UIMessageChunk> | null>}
   */
  async reconnectToStream({ abortSignal } = {}) {
    await this.#conversation.refresh();
    if (abortSignal?.aborted) return null;
    const hasChanged = this.#loaded && this.#mirror.updateInPlace(this.#loaded);
    const turn = lastOf(this.#conversation.turns());
    if (!turn) return null;
    // The replay makes the chat render the change.
    if (hasChanged) return this.#follow({ turn });
    const job = isOpen(turn) && (await this.#conversation.readJob(turn.command.id));
    const shown = [...this.#shown.entries.values()].filter(
      (each) => each.turn.command.id === turn.command.id,
    );
    // A replay would undo an approval response that the user gives meanwhile.
    const questions = shown.flatMap(({ message, isInDoubt }) => (isInDoubt ? [] : openQuestionsOf(message)));
    if (job && questions.some(({ id }) => waitsFor(job, id))) return null;
    const isBehind = shown.length > 0 && shown.every((each) => each.isInDoubt || isOpen(each.turn));
    return (job && !isFinished(job)) || (isBehind && (job || turn.answer)) ? this.#follow({ turn }) : null;
  }

  /** Cancels this chat's last job, whether it runs or waits. A streamed answer keeps its text. */
  async stop() {
    await Promise.allSettled(this.#sends);
    await this.#channel.whenCaughtUp();
    const turn = lastOf([...this.#followers, ...this.#shown.entries.values()].map((each) => each.turn));
    if (!turn || !isOpen(turn)) return;
    await this.#conversation.cancel(turn.command.id);
    for (const follower of this.#followers) follower.check();
    this.#mirror.refresh();
  }

  /** Leaves the channel. A running job continues. */
  close() {
    if (!this.#isClosed) this.#channel.leave();
    this.#isClosed = true;
    this.#mirror.close();
  }

  /**
   * @param {UIMessage[]} messages
   * @param {Data | undefined} data
   * @returns {Promise<Target>}
   */
  async #sendText(messages, data) {
    const { last, text } = lastTextOf(messages);
    this.#attempts.set(last.id, { data });
    await this.#conversation.refresh();
    const named = last.metadata?.replyTo;
    const open = openQuestionsOf(messages.filter(({ role }) => role === "assistant").at(-1));
    const shown = open.filter(({ id }) => this.#turnAsking(id)).at(-1)?.id;
    const question = named ?? (shown && !this.#shown.predates(last, shown) ? shown : undefined);
    if (!question) return this.#sendCommand(last, text, data);
    this.#attempts.set(last.id, { data, repliedTo: this.#turnAsking(question) });
    const { post, hasEnded, ...target } = await this.#reply(question, text, data);
    if (hasEnded && !named) return this.#sendCommand(last, text, data);
    // A reply that is a command starts a job of its own.
    if (post && text.startsWith("/") && (await this.#conversation.readJob(post.id)))
      return this.#started(last, post);
    if (!post || target.errorText) return target;
    this.#shown.addSent(last, post, target.turn);
    return { ...target, messageId: responseId(post.id) };
  }

  /**
   * Posts a command in place of the last message and of those that the chat has dropped after it.
   * @param {UIMessage[]} messages
   * @param {Data | undefined} data Default: that of the replaced message.
   * @param {boolean} isRegenerated Otherwise the last message was edited.
   * @returns {Promise<Target>}
   */
  async #resend(messages, data, isRegenerated) {
    // A further chunk would put a dropped answer back.
    for (const follower of this.#followers)
      if (!messages.some(({ id }) => id === follower.messageId)) follower.end();
    try {
      const { last, text } = lastTextOf(messages);
      await this.#conversation.refresh();
      const origin = this.#originOf(last);
      if (isRegenerated && origin.repliedTo) return await this.#repeat(messages, origin.repliedTo, data);
      return await this.#sendCommand(last, text, data ?? origin.data, this.#firstReplacedSeq(messages));
    } catch (error) {
      const [first, { isSuperseded }] = [this.#firstReplacedSeq(messages), this.#conversation];
      this.#shown.restore(messages, ({ seq }) => seq >= first && !isSuperseded(seq));
      throw error;
    }
  }

  /**
   * Starts a turn again from its command, because a job cannot go back to one of its questions.
   * @param {UIMessage[]} messages
   * @param {Turn} turn
   * @param {Data | undefined} data
   */
  async #repeat(messages, { command }, data) {
    const entry = this.#entries.find(({ seq }) => seq === command.seq);
    checkArgument(entry?.message.role === "user", "The command of this answer was deleted.");
    const { message, turn } = entry;
    const { text } = lastTextOf([message]);
    const target = await this.#sendCommand(message, text, data ?? turn.command.data, command.seq);
    const index = messages.findIndex(({ id }) => id === message.id);
    overwrite(messages, [...messages.slice(0, index), message]);
    return target;
  }

  /**
   * Returns the data of a user's message, and the turn to whose question it replies.
   * @param {UIMessage} message
   * @returns {{data?: Data, repliedTo?: Turn}}
   */
  #originOf({ id }) {
    const entry = this.#entries.find(({ message }) => message.id === id);
    if (!entry) return this.#attempts.get(id) ?? {};
    const { turn, seq } = entry;
    if (seq === turn.command.seq) return { data: turn.command.data };
    return { data: turn.questions.find(({ reply }) => reply?.seq === seq)?.reply?.data, repliedTo: turn };
  }

  /** @param {UIMessage[]} messages */
  #unsentResponses(messages) {
    return responsesOf(messages).filter(({ question }) => !this.#responded.has(question.id));
  }

  /**
   * @param {UIMessage[]} messages
   * @param {UIMessage} named The message that the chat expects to continue. The response may be in another.
   * @param {Data | undefined} data
   * @returns {Promise<Target>}
   */
  async #sendApproval(messages, named, data) {
    const [response] = [...this.#unsentResponses([named, ...messages]), ...responsesOf([named])];
    checkArgument(response, "The last message must be the user's, or have a new approval response.");
    const { message, question } = response;
    const { approved, reason } = response.approval;
    const isNamed = message === named;
    // For another message, the body is that of the previous request.
    const decision = { ...(isNamed && data), toolCallId: question.data.data.toolCallId, approved, reason };
    const inherited = isNamed ? undefined : /** @type {AccordUIMessage} */ (named).metadata;
    try {
      await this.#conversation.refresh();
      const target = await this.#reply(question.id, approved ? "yes" : "no", decision);
      this.#responded.add(question.id);
      return { ...target, messageId: message.id, inherited };
    } catch (error) {
      this.#shown.restore(messages, (entry) => entry.message.id === message.id);
      throw error;
    }
  }

  /**
   * @param {UIMessage} message
   * @param {string} text
   * @param {Data | undefined} data
   * @param {number} [supersedes]
   */
  async #sendCommand(message, text, data, supersedes) {
    const command = this.#agent ? `/${this.#agent} ${text}` : text;
    const options = { data, replyTo: command.startsWith("/") ? undefined : NO_MESSAGE };
    const post = await (supersedes
      ? this.#conversation.replace(command, options, supersedes)
      : this.#conversation.post(command, options));
    return this.#started(message, post);
  }

  /**
   * @param {UIMessage} message
   * @param {Message} command Its stored form.
   * @returns {Target}
   */
  #started(message, command) {
    const turn = { command, text: command.message, questions: [] };
    this.#shown.addSent(message, command, turn);
    return { turn, messageId: responseId(command.id) };
  }

  /**
   * Posts a reply, if the job still waits for it.
   * @param {string} id The question's.
   * @param {string} text
   * @param {Data | undefined} data
   * @returns {Promise<Target & {post?: Message, hasEnded?: boolean}>}
   */
  async #reply(id, text, data) {
    const askedIn = (/** @type {Turn} */ turn) => turn.questions.find(({ question }) => question.id === id);
    const turn = this.#turnAsking(id);
    if (!turn) throw new AccordError(QUESTION_CLOSED, 404, "/problems/unknown-message");
    const job = await this.#conversation.readJob(turn.command.id);
    if (!waitsFor(job, id)) return { turn, errorText: QUESTION_CLOSED, hasEnded: !job || isFinished(job) };
    const post = await this.#conversation.post(text, { data, replyTo: id });
    // Another tab may have replied since the job was read.
    const asked = this.#conversation.turns().map(askedIn).find(Boolean);
    return { turn, post, errorText: asked && asked.reply?.id !== post.id ? QUESTION_CLOSED : undefined };
  }

  /** @param {string} id A question's. */
  #turnAsking(id) {
    return this.#entries.find(({ turn }) => turn.questions.some(({ question }) => question.id === id))?.turn;
  }

  /** The loaded messages, and then those that the chat was given, which may be older. */
  get #entries() {
    return [...this.#shown.entriesOf(this.#conversation.turns()), ...this.#shown.entries.values()];
  }

  /**
   * Returns the `seq` of the last message. If that was never stored, returns that of the first one dropped after it.
   * @param {UIMessage[]} messages
   */
  #firstReplacedSeq(messages) {
    const seqs = new Map(this.#entries.map(({ message, seq }) => [message.id, seq]));
    const kept = messages.map(({ id }) => seqs.get(id) ?? 0);
    const newest = Math.max(...kept);
    const dropped = [...this.#shown.entries.values()].map(({ seq }) => seq).filter((seq) => seq > newest);
    return kept.at(-1) || dropped.sort((one, other) => one - other)[0];
  }

  /**
   * @param {Target} target
   * @param {UIMessage[]} messages The chat's.
   * @returns {ReadableStream<UIMessageChunk>}
   */
  #follow(target, messages = []) {
    this.#loaded = undefined;
    /** @type {Follower} */
    let follower;
    /** @type {FollowerHost} */
    const host = {
      onWrite: (turn, { post, response }) => this.#shown.add({ message: response, seq: post.seq, turn }),
      onEarlier: (exchanges) => {
        // A stream writes only one message. Without `subscribe`, the others can only be changed in place.
        for (const { response } of this.#mirror.isActive ? [] : exchanges) {
          const message = messages.find(({ id }) => id === response.id);
          if (!message || isEqual(message.parts, response.parts)) continue;
          Reflect.set(message, "parts", response.parts);
          const entry = this.#shown.entries.get(response.id);
          if (entry) entry.message = response;
        }
      },
      // The delay lets the chat apply the last chunks first.
      onClose: () =>
        setTimeout(() => {
          this.#followers.delete(follower);
          this.#mirror.refresh();
        }),
    };
    return new ReadableStream({
      start: (output) => {
        follower = new Follower(this.#conversation, target, host, output);
        this.#followers.add(follower);
      },
      // `useChat` also cancels when its component unmounts, so this must not end the job.
      cancel: () => {
        const entry = this.#shown.entries.get(follower.messageId ?? "");
        if (entry) entry.isInDoubt = true;
        follower.close();
      },
    });
  }
}

/**
 * Returns the message to send, and its text.
 * @param {UIMessage[]} messages
 */
function lastTextOf(messages) {
  const last = /** @type {AccordUIMessage | undefined} */ (messages.at(-1));
  checkArgument(last?.role === "user", "The last message must be the user's.");
  const texts = last.parts.map((part) => {
    checkArgument(part.type === "text", `A message can have only text, and no "${part.type}" part.`);
    return part.text;
  });
  return { last, text: texts.join("\n\n") };
}
