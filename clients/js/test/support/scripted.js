// A client whose sockets and clock a test controls, for what a real node does not do on demand.

import { setImmediate as settle } from "node:timers/promises";
import { Accord } from "../../accord.js";

export const ID = "00000000-0000-7000-8000-00000000000a";
export const URLS = ["http://one.invalid", "http://two.invalid"];

export async function scripted(t, options) {
  t.mock.timers.enable({ apis: ["setTimeout", "Date"], now: 1e12 });
  t.mock.method(Math, "random", () => 0.5);
  const answers = [];
  const fetch = t.mock.method(
    globalThis,
    "fetch",
    async () => answers.shift() ?? Promise.reject(new TypeError()),
  );
  const { WebSocket, addEventListener, removeEventListener } = globalThis;
  t.after(() => Object.assign(globalThis, { WebSocket, addEventListener, removeEventListener }));
  const network = new EventTarget();
  globalThis.addEventListener = network.addEventListener.bind(network);
  globalThis.removeEventListener = network.removeEventListener.bind(network);
  const sockets = [];
  globalThis.WebSocket = class {
    sent = [];
    constructor(url) {
      this.url = url;
      this.host = new URL(url).host;
      sockets.push(this);
    }
    send(text) {
      this.sent.push(JSON.parse(text));
    }
    close() {}
  };
  const script = {
    accord: new Accord(URLS, { username: "sample-a", shuffle: false, ...options }),
    sockets,
    network,
    answers,
    requests: () => fetch.mock.calls.map(({ arguments: [url, { method, body }] }) => ({ url, method, body })),
    fetches: () => fetch.mock.calls.map((call) => call.arguments[0]),
    sent: (type) => sockets.at(-1).sent.filter((frame) => frame.type === type),
    deliver: (type, fields) =>
      sockets.at(-1).onmessage({ data: JSON.stringify({ type, channel: ID, ...fields }) }),
    async receive(type, fields) {
      script.deliver(type, fields);
      await settle();
    },
    hello: () => script.receive("hello", { node: 1, username: "sample-a", features: script.features }),
    joined: (seq = 0, pos = undefined) => script.receive("joined", { seq, pos, count: 0, users: [] }),
    /** Without `pos`, the node is of a version that has no positions. */
    async join(channelOptions, pos) {
      const channel = script.accord.channel(ID, ID, channelOptions);
      await script.hello();
      await script.joined(Number.parseInt(pos ?? "0", 10), pos);
      return channel;
    },
    async reconnect(pos) {
      script.close(1006);
      await script.tick(1000);
      await script.hello();
      await script.joined(Number.parseInt(pos, 10), pos);
    },
    close: (code) => sockets.at(-1).onclose({ code, reason: "scripted" }),
    async tick(ms) {
      await settle();
      t.mock.timers.tick(ms);
      await settle();
    },
  };
  await settle();
  return script;
}

/** A response for `answers`. */
export function page(body, pos, next) {
  const headers = { ...(pos && { "Accord-Pos": pos }), ...(next && { Link: `<${next}>; rel="next"` }) };
  return Response.json(body, { headers });
}

export function memoryStorage() {
  const items = new Map();
  return {
    get length() {
      return items.size;
    },
    key: (index) => [...items.keys()].reverse()[index],
    getItem: (key) => items.get(key),
    setItem: (key, value) => items.set(key, value),
    removeItem: (key) => items.delete(key),
  };
}
