// Members, invitations, blocks, direct conversations and unread counts on a real cluster.

import assert from "node:assert/strict";
import { after, before, beforeEach } from "node:test";
import { Users } from "../users.js";
import { becomes, connect, joined } from "./support/clients.js";
import { startCluster } from "./support/cluster.js";
import { slow, test } from "./support/tiers.js";
import { until } from "./support/until.js";
import { read, serve, texts } from "./support/world.js";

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
const manage = (t) => connect(t, cluster.urls, { token: cluster.token("admin", { allow: ["manage"] }) });
const names = (users) => users.map(({ username }) => username);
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

slow("a connected client marks and checks its node without requests, through a node kill", async (t) => {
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

test("a guest runs API.md's examples, and another guest sees only the public channel", async (t) => {
  const [accord, other] = ["sample-user", "sample-other"].map((username) =>
    connect(t, cluster.urls, { username }),
  );
  const text = read("API.md").match(/## Private channels.*## Inbox/s)[0];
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

test("an invitation admits a user until they leave or are removed", async (t) => {
  const [admin, eli, flo] = [manage(t), signIn(t, "eli"), signIn(t, "flo")];
  const team = await admin.createServer("Team", { membersOnly: true });
  const expiresAt = new Date(Date.now() + 3_600_000);
  await assert.rejects(admin.createInvite(team.id, { expiresAt: new Date("never") }), TypeError);
  const { code, ...invite } = await admin.createInvite(team.id, { expiresAt, usesMax: 1 });
  assert.deepEqual([invite.expires_at, await admin.invites(team.id)], [Number(expiresAt), [invite]]);
  await assert.rejects(eli.getServer(team.id), { status: 403 });
  assert.deepEqual([await eli.acceptInvite(code), await eli.acceptInvite(code)], [team, team]);
  await assert.rejects(flo.acceptInvite(code), { problem: "/problems/invite-used-up" });
  await admin.deleteInvite(team.id, invite.id);
  await assert.rejects(flo.acceptInvite(code), { problem: "/problems/unknown-invite" });

  await admin.addServerMember(team.id, "flo");
  const first = await eli.serverMembers(team.id, { limit: 2 });
  const second = await eli.serverMembers(team.id, { cursor: first.next });
  assert.deepEqual(names([...first.members, ...second.members]), ["admin", "eli", "flo"]);
  const list = flo.memberships();
  const { id } = await eli.openDirect(team.id, ["flo"]);
  await becomes(unread(list, id), 0);
  const reading = await joined(flo.channel(team.id, id));
  await admin.removeServerMember(team.id, "flo");
  assert.ok([403, 404].includes(await closed(reading)));
  await becomes(unread(list, id), undefined);
  assert.deepEqual((await eli.getChannel(team.id, id)).former_users, ["flo"]);
  await eli.leaveServer(team.id);
  assert.deepEqual(names((await admin.serverMembers(team.id)).members), ["admin"]);
  await admin.updateServer(team.id, { members_only: false });
  assert.equal((await eli.getServer(team.id)).members_only, undefined);
});

test("a block holds in every server", async (t) => {
  const [gus, eve] = [signIn(t, "gus"), signIn(t, "eve/?")];
  await gus.blockUser("eve/?");
  assert.deepEqual(names((await gus.blockedUsers()).users), ["eve/?"]);
  for (const id of [server, (await cluster.channel()).server])
    await assert.rejects(eve.openDirect(id, ["gus"]), { problem: "/problems/banned" });
  await gus.unblockUser("eve/?");
  assert.deepEqual((await gus.blockedUsers()).users, []);
  assert.deepEqual((await eve.openDirect(server, ["gus"])).users, ["eve/?", "gus"]);
});

test("a manager lists and removes reactions", async (t) => {
  const [mine, theirs] = [manage(t), signIn(t, "eve")].map((it) => it.channel(server, general.id));
  const { seq } = await mine.send("Hello");
  await theirs.react(seq, "a/b");
  await mine.react(seq, "a/b");
  assert.deepEqual(names((await theirs.reactors(seq, "a/b")).users), ["admin", "eve"]);
  await assert.rejects(theirs.removeReaction(seq, "a/b", "admin"), { status: 403 });
  // That URL would name the message.
  await assert.rejects(mine.removeReaction(seq, "..", "admin"), TypeError);
  await mine.removeReaction(seq, "a/b", "eve");
  await becomes(() => mine.state.messages[0]?.reactions, [{ key: "a/b", count: 1, me: true }]);
});

test("an external id finds or creates a server and a channel", async (t) => {
  const admin = manage(t);
  const externalId = "team & more";
  assert.deepEqual(await admin.servers({ externalId }), []);
  const team = await admin.createServer("Team", { externalId });
  assert.deepEqual(await admin.createServer("Another name", { externalId }), team);
  assert.deepEqual(await admin.servers({ externalId }), [team]);
  const { id } = await admin.createChannel(team.id, "plans", { externalId, private: true });
  const renamed = await admin.updateChannel(team.id, id, { name: "renamed" });
  assert.deepEqual(await admin.createChannel(team.id, "plans", { externalId, private: true }), renamed);
  await assert.rejects(admin.createChannel(team.id, "plans", { externalId }), { status: 409 });
});

test("the inbox has previews, mentions and preferences, most recent first", async (t) => {
  const [ivy, jo] = [signIn(t, "ivy"), signIn(t, "jo")];
  const list = jo.memberships();
  const older = await ivy.createChannel(server, "older", { members: ["jo"] });
  const newer = await ivy.createChannel(server, "newer", { members: ["jo"] });
  const channel = await joined(ivy.channel(server, older.id));
  const sent = await channel.send("@jo hello", { mentions: ["jo"] });
  assert.deepEqual(sent.mentions, ["jo"]);
  await channel.transact({ message: { message: "@jo again", mentions: ["jo"] } });
  await ivy.channel(server, newer.id).send("news");
  await jo.updateMembership(older.id, { muted: true, marked_unread: true });
  const first = await jo.inbox({ limit: 1 });
  const second = await jo.inbox({ cursor: first.next });
  assert.deepEqual(
    [...first.channels, ...second.channels].map((it) => [it.last_message.message, it.mentions, it.muted]),
    [
      ["news", 0, false],
      ["@jo again", 2, true],
    ],
  );
  await becomes(() => [list.get(older.id)?.marked_unread, list.get(older.id)?.unread], [true, 2]);
  await jo.updateMembership(older.id, { marked_unread: false });
  await becomes(() => [list.get(older.id).marked_unread, list.get(older.id).muted], [undefined, true]);
  await channel.delete(sent.seq);
  await becomes(() => channel.state.messages[0], await channel.get(sent.seq));
});

test("a search covers a server, and a timeline omits replies", async (t) => {
  const accord = signIn(t, "kim");
  const channel = accord.channel(server, general.id);
  const text = read("API.md").match(/## Inbox.*?```js\n(.*?)```/s)[1];
  const run = new (async () => {}).constructor("accord", "server", "general", "console", text);
  await accord.joinChannel(server, general.id);
  await run(accord, { id: server }, channel, { log() {} });
  const { id } = await accord.createChannel(server, "other");
  await accord.channel(server, id).send("CAFE");
  const first = await accord.search(server, "café", { limit: 1 });
  const second = await accord.search(server, "café", { cursor: first.next });
  assert.deepEqual(
    [...first.messages, ...second.messages].map((it) => it.channel),
    [id, general.id],
  );
  await cluster.post(general, "Second");
  assert.deepEqual(texts((await accord.search(server, "", { author: "sample-poster" })).messages), [
    "Second",
  ]);

  for (const reply of ["Yes", "No"]) await channel.send(reply, { thread: 1 });
  const newest = await channel.topLevel({ limit: 1 });
  const earlier = await channel.topLevel({ before: newest.next });
  assert.deepEqual(
    [...earlier.messages, ...newest.messages].map((it) => it.seq),
    [1, 2],
  );
});

test("API.md's examples of invitations and external ids run", async (t) => {
  const text = read("API.md")
    .match(/## Server members.*## Conditional/s)[0]
    .replace(/## Exporting.*?\n## /s, "");
  const examples = [...text.matchAll(/```js\n(.*?)```/gs)].map(([, code]) => code);
  const logged = [];
  const run = new (async () => {}).constructor("admin", "accord", "console", examples.join(""));
  await run(manage(t), signIn(t, "hal"), { log: (value) => logged.push(value) });
  assert.deepEqual(logged, [["admin", "hal"], true]);
});

test("a field that an older node has ignored is reported", async (t) => {
  const open = { id: server, name: "Open" };
  const url = await serve((request, response) => {
    response.setHeader("Content-Type", "application/json");
    response.end(JSON.stringify(request.method === "GET" ? [open] : open));
  });
  const accord = connect(t, url, { username: "ada" });
  assert.deepEqual(await accord.servers({ externalId: "team" }), []);
  for (const call of [
    () => accord.inbox(),
    () => accord.createServer("Closed", { membersOnly: true }),
    () => accord.updateServer(server, { members_only: true }),
    () => accord.createChannel(server, "general", { externalId: "room" }),
  ])
    await assert.rejects(call, { status: 501 });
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
    () => ada.createServer("closed", { members_only: true }),
    () => ada.createChannel(server, "closed", { membersOnly: true }),
    () => ada.createChannel(server, "mine", { external_id: "mine" }),
    () => ada.createInvite(server, { uses_max: 1 }),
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

test("a manager exports and deletes a user", async (t) => {
  const users = new Users(cluster.urls, {
    token: cluster.token("admin", { allow: ["manage", "impersonate"] }),
  });
  const user = "auth0|leaving";
  await signIn(t, user).channel(server, general.id).send("bye");
  const types = [];
  for await (const item of users.export(user)) types.push(item.type);
  assert.deepEqual(types, ["user", "message"]);
  await assert.rejects(users.deletion(user), { status: 404 });
  const { state, requested_at } = await users.delete(user);
  assert.equal(state, "deleting");
  assert.equal((await users.deletion(user)).requested_at, requested_at);
});
