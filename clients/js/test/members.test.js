// Private channels, direct conversations and unread counts on a real cluster.

import assert from "node:assert/strict";
import { after, before, beforeEach, test } from "node:test";
import { becomes, connect, joined } from "./support/clients.js";
import { startCluster } from "./support/cluster.js";
import { until } from "./support/until.js";
import { read } from "./support/world.js";

const AUTH = "name_claim = 'name'\nwriters_create = true\nanonymous = 'write'\nanonymous_manage = true";

let cluster;
let general;
let server;
before(async () => {
  cluster = await startCluster({ tokens: true, auth: AUTH });
});
beforeEach(async () => {
  await cluster.heal();
  general = await cluster.channel();
  server = general.server;
});
after(() => cluster?.stop());

const signIn = (t, user, name) => connect(t, cluster.urls, { token: cluster.token(user, { name }) });
const unread = (list, id) => () => list.get(id)?.unread;
const closed = (channel) =>
  until("the end", () => channel.state.status === "closed" && channel.state.error.status);

test("a private channel follows its members, and counts stay current through a node kill", async (t) => {
  const user = `auth0|${"b/é ".repeat(30)}.`;
  const [ada, bea, phone] = [signIn(t, "ada", "Ada L."), signIn(t, user, "Bea"), signIn(t, user, "Bea")];
  const [onLaptop, onPhone] = [bea.memberships(), phone.memberships()];
  await becomes(() => onLaptop.state.status, "ready");
  const { id } = await ada.createChannel(server, "plans", { private: true });
  assert.equal(await closed(bea.channel(server, id)), 404);
  await ada.addMember(server, id, user);
  await becomes(unread(onLaptop, id), 0);
  const first = await bea.members(server, id, { limit: 1 });
  const second = await bea.members(server, id, { cursor: first.next });
  assert.deepEqual(
    [...first.members, ...second.members].map((member) => member.display_name),
    ["Ada L.", "Bea"],
  );

  const reading = await joined(bea.channel(server, id));
  const writing = ada.channel(server, id);
  assert.equal((await writing.send("one")).display_name, "Ada L.");
  await becomes(() => reading.state.presence.display_names, { ada: "Ada L.", [user]: "Bea" });
  await becomes(unread(onPhone, id), 1);
  await cluster.node(1).kill();
  await writing.send("two");
  await becomes(unread(onPhone, id), 2);
  await becomes(() => reading.state.messages.length, 2);
  await reading.markRead();
  await becomes(unread(onPhone, id), 0);
  // Ada follows no list, and her posts advance her mark all the same.
  await until("Ada's mark", async () =>
    (await ada.request("/api/me/channels")).some((item) => item.id === id && item.read_seq === 2),
  );

  await ada.removeMember(server, id, user);
  assert.equal(await closed(reading), 404);
  await becomes(unread(onPhone, id), undefined);
});

test("a connected client marks and checks its node without requests, through a node kill", async (t) => {
  const accord = connect(t, cluster.urls, { token: cluster.token("reader"), pingMs: 50 });
  await accord.addMember(server, general.id, "reader");
  for (const text of ["one", "two"]) await cluster.post(general, text);
  const channel = await joined(accord.channel(server, general.id));
  const fetch = t.mock.method(globalThis, "fetch");
  const send = t.mock.method(WebSocket.prototype, "send");
  const checks = () => send.mock.calls.filter((call) => call.arguments[0].includes("readiness"));
  await until("two checks", () => checks().length >= 2);
  await channel.markRead(1);
  const stored = channel.markRead(2);
  await cluster.node(accord.state.node.id).kill();
  await stored;
  assert.equal(fetch.mock.callCount(), 0);
  assert.equal((await accord.request("/api/me/channels"))[0].read_seq, 2);
});

test("a direct conversation is hidden, returns, and is blocked", async (t) => {
  const [cy, di] = [signIn(t, "cy"), signIn(t, "di")];
  const list = di.memberships();
  const { id, users } = await cy.openDirect(server, ["di"]);
  assert.deepEqual([users, (await di.openDirect(server, ["cy"])).id], [["cy", "di"], id]);
  await becomes(unread(list, id), 0);
  await di.leaveChannel(server, id);
  await becomes(unread(list, id), undefined);
  const writing = cy.channel(server, id);
  await writing.send("hello");
  await becomes(unread(list, id), 1);
  await di.block(server, id, "cy");
  assert.equal(await closed(writing), 403);
  await di.unblock(server, id, "cy");
  assert.equal((await cy.channel(server, id).send("again")).seq, 2);
});

test("a guest runs the README's examples, and another guest sees only the public channel", async (t) => {
  const [accord, other] = ["sample-user", "sample-other"].map((username) =>
    connect(t, cluster.urls, { username }),
  );
  const text = read("README.md").match(/## Private channels.*## Conditional/s)[0];
  const examples = [...text.matchAll(/```js\n(.*?)```/gs)].map(([, code]) => code);
  const run = new (async () => {}).constructor("accord", "server", "general", "console", examples.join(""));
  await run(accord, { id: server }, accord.channel(server, general.id), { log() {} });
  await cluster.post(general, "news");
  const list = accord.memberships();
  await becomes(() => list.state.channels.map((item) => item.unread).sort(), [0, 0, 1]);
  await accord.markRead(server, general.id, 1000);
  await cluster.post(general, "more");
  await becomes(() => [list.get(general.id)?.read_seq, list.get(general.id)?.unread], [1, 1]);
  assert.deepEqual(
    (await other.channels(server)).map(({ name }) => name),
    ["general"],
  );
});

test("a call refuses a restriction that it would drop", async (t) => {
  const ada = signIn(t, "ada");
  const { id } = await ada.createChannel(server, "restricted", { private: true });
  const channel = ada.channel(server, id);
  const sent = await channel.send("hello");
  const later = Date.now() + 60_000;
  for (const call of [
    () => ada.createServer("brief", { retention: { max_messages: 1 } }),
    () => ada.createChannel(server, "brief", { retention: { max_messages: 1 } }),
    () => ada.addMember(server, id, "bea", { allow: ["read"] }),
    () => ada.deleteChannel(server, id, { dryRun: true }),
    () => channel.send("later", { deliverAt: later }),
    () => channel.send("not mine", { username: "bea" }),
    () => channel.schedule("later", later, { ifMatch: 0 }),
    () => channel.stream({ follows: "unknown" }),
    () => channel.edit(sent.seq, { message: "new", ifMatch: 0 }),
    () => channel.transact({ set: { a: 1 } }, { ifMatch: 0 }),
    () => channel.transact({ message: { message: "later", deliver_at: later } }),
  ])
    await assert.rejects(async () => call(), /does not support/);
  await channel.edit(sent.seq, { ...sent, message: "edited" });
});
