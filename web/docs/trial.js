// One operation being tried against the node that served the page: a request, an event stream, or a socket.

import { redraw } from "../ui/draw.js";
import { duration, reason } from "../ui/format.js";
import { recall } from "../ui/storage.js";

/** Of a stream or a long list, the end is kept. */
const OUTPUT_CHARS_MAX = 200_000;
/** The path parameter that an answer fills, and the field that has its value, by the request path's last segment. */
const ID_OF = new Map([
  ["servers", ["server", "id"]],
  ["channels", ["channel", "id"]],
  ["messages", ["seq", "seq"]],
  ["jobs", ["job", "id"]],
  ["scheduled", ["scheduled", "id"]],
]);

/** @type {Map<string, string>} Path parameters carry over from one operation to the next. */
const pathValues = new Map();

export class Trial {
  status = "";
  took = "";
  headers = "";
  output = "";
  error = "";
  /** @type {WebSocket | undefined} */
  socket;
  /** @type {AbortController | undefined} Set while an answer is under way. */
  running;

  /** @param {import("./spec.js").Operation} operation */
  constructor(operation) {
    this.operation = operation;
    this.isSocket = "101" in operation.responses;
    // A browser sets the headers of a WebSocket itself.
    this.parameters = operation.parameters.filter((parameter) => !this.isSocket || parameter.in !== "header");
    this.values = new Map(
      this.parameters.map(({ name, example }) => [name, pathValues.get(name) ?? String(example ?? "")]),
    );
    const { requestBody } = operation;
    this.body = requestBody && JSON.stringify(requestBody.content?.["application/json"]?.example ?? {}, null, 2);
  }

  get url() {
    const path = this.operation.path.replace(/{(\w+)}/g, (placeholder, name) => {
      const value = encodeURIComponent(this.values.get(name) ?? "") || placeholder;
      return name === "file" ? value.replaceAll("%2F", "/") : value;
    });
    const query = this.#given("query")
      .map((pair) => pair.map(encodeURIComponent).join("="))
      .join("&");
    return location.origin + path + (query && `?${query}`);
  }

  /** The same request for a shell, without the token itself. */
  get curl() {
    const quoted = (/** @type {string} */ text) => `'${text.replaceAll("'", "'\\''")}'`;
    return [
      `curl -X ${this.operation.method} ${quoted(this.url)}`,
      recall("token") && '-H "Authorization: Bearer $TOKEN"',
      ...this.#requestHeaders.map((header) => `-H ${quoted(header.join(": "))}`),
      this.body && `--data-raw ${quoted(this.body)}`,
    ]
      .filter(Boolean)
      .join(" \\\n  ");
  }

  /** A first frame that makes sense on this socket. */
  get sampleFrame() {
    if (this.values.has("channel")) return JSON.stringify({ type: "send", message: "Hello" });
    const { server, channel } = Object.fromEntries(pathValues);
    return JSON.stringify(channel ? { type: "join", server, channel } : { type: "ping" });
  }

  async start() {
    this.stop();
    const running = new AbortController();
    Object.assign(this, { running, status: "", took: "", headers: "", output: "", error: "" });
    for (const [name, value] of this.#given("path")) pathValues.set(name, value);
    try {
      // The browser would resolve such a segment, and send the request to another route.
      if (this.#given("path").some(([, value]) => /^\.\.?$/.test(value))) {
        throw new Error('a browser cannot send "." or ".." as a path parameter.');
      }
      await (this.isSocket ? this.#connect(running.signal) : this.#request(running.signal));
    } catch (error) {
      if (!running.signal.aborted) this.error = `The request failed: ${reason(error)}`;
    }
    if (this.running === running) this.stop();
  }

  stop() {
    this.running?.abort();
    this.socket?.close();
    this.running = undefined;
    this.socket = undefined;
    redraw();
  }

  /** @param {string} frame */
  sendFrame(frame) {
    this.socket?.send(frame);
    this.#append(`→ ${frame}\n`);
  }

  /** @returns {[string, string][]} */
  get #requestHeaders() {
    const given = this.#given("header");
    return this.body === undefined ? given : [...given, ["Content-Type", "application/json"]];
  }

  /**
   * @param {string} place
   * @returns {[string, string][]}
   */
  #given(place) {
    const names = this.parameters.filter((parameter) => parameter.in === place).map(({ name }) => name);
    return [...this.values].filter(([name, value]) => value && names.includes(name));
  }

  /** @param {AbortSignal} signal */
  async #request(signal) {
    const headers = new Headers(this.#requestHeaders);
    if (recall("token")) headers.set("Authorization", `Bearer ${recall("token")}`);
    const began = performance.now();
    const { method } = this.operation;
    const response = await fetch(this.url, { method, headers, body: this.body, signal, cache: "no-store" });
    this.status = `${response.status} ${response.statusText}`;
    this.took = duration(performance.now() - began);
    this.headers = [...response.headers].map((header) => header.join(": ")).join("\n");
    const sink = new WritableStream({ write: (text) => this.#append(text) });
    await response.body?.pipeThrough(new TextDecoderStream()).pipeTo(sink);
    const isWhole = this.output && this.output.length < OUTPUT_CHARS_MAX;
    if (!isWhole || !response.headers.get("Content-Type")?.includes("json")) return;
    const answer = JSON.parse(this.output);
    this.output = JSON.stringify(answer, null, 2);
    const [name, field] = ID_OF.get(this.operation.path.replace(/.*\//, "")) ?? [];
    const id = [answer].flat().at(-1)?.[field];
    if (name && id) pathValues.set(name, String(id));
  }

  /** @param {AbortSignal} signal */
  async #connect(signal) {
    const token = recall("token");
    // The browser's own error would show the token.
    if (/[^\w.~+-]/.test(token)) throw new Error("the token is malformed.");
    const socket = new WebSocket(this.url.replace("http", "ws"), [
      "accord.v1",
      ...(token ? [`accord.token.${token}`] : []),
    ]);
    this.socket = socket;
    socket.onopen = () => {
      this.status = "101 Switching Protocols";
      redraw();
    };
    socket.onmessage = ({ data }) => this.#append(`← ${data}\n`);
    /** @type {CloseEvent} */
    const end = await new Promise((resolve) => socket.addEventListener("close", resolve));
    if (signal.aborted) return;
    if (!this.status) throw new Error("the node refused the upgrade. Check the ids and the username.");
    this.#append(`Closed with ${end.code} ${end.reason}\n`);
  }

  /** @param {string} text */
  #append(text) {
    this.output = (this.output + text).slice(-OUTPUT_CHARS_MAX);
    redraw();
  }
}
