// The example in Chromium, started with its own command.

import assert from "node:assert/strict";
import { createHmac } from "node:crypto";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, describe, test } from "node:test";
import { becomes, connect } from "../../clients/js/test/support/clients.js";
import { until } from "../../clients/js/test/support/until.js";
import { inspect, startExample } from "../shared/testing.js";

let example;

const see = (page, text) => page.getByText(text, { exact: true }).waitFor();
const click = (page, square) => page.getByRole("button", { name: `Square ${square},` }).click();
const board = (page) =>
  page.$$eval("#board button", (all) => all.map((it) => it.dataset.mark || ".").join(""));

async function openGame(t) {
  const x = await example.open(t);
  await see(x, "Send the link to an opponent");
  return [x, await example.open(t, x.url())];
}

async function move(page, square) {
  await see(page, "Your turn");
  await click(page, square);
  await page.getByText(new RegExp(`takes square ${square}|wins\\.`)).waitFor();
}

/** Opens the room with a player's own token, as a player with a script would. */
async function script(t, page) {
  const { urls, token, server, channel } = await example.session(page);
  const room = connect(t, urls, { token }).channel(server, channel, { state: true });
  await room.whenCaughtUp();
  return room;
}

describe("with long turns", () => {
  before(async () => {
    example = await startExample("tic-tac-toe", { TURN_SECONDS: "600" });
  });
  after(() => example?.stop());

  test("a game survives illegal moves, a reload and the death of its leader", async (t) => {
    const [x, o] = await openGame(t);
    await see(o, "X is thinking…");
    await click(o, 1);
    await see(o, "Referee: It is not your turn.");
    await move(x, 5);
    await see(o, "Your turn");
    await click(o, 5);
    await see(o, "Referee: That square is taken.");
    await move(o, 2);
    const watcher = await example.open(t, x.url());
    await see(watcher, "X is thinking…");
    await click(watcher, 9);
    await see(watcher, "Referee: You are only watching.");
    await inspect(x, "tic-tac-toe-turn");

    await x.reload();
    const killLeader = await example.prepareKill(x);
    const restart = await killLeader();
    await move(x, 1);
    await move(o, 3);
    await move(x, 9);
    await Promise.all([see(x, "You win"), see(o, "X wins"), see(watcher, "X wins")]);
    for (const page of [x, o, watcher]) assert.equal(await board(page), "XOO.X...X");
    await o.emulateMedia({ colorScheme: "dark" });
    await o.setViewportSize({ width: 375, height: 720 });
    await inspect(o, "tic-tac-toe-end");

    await o.getByRole("button", { name: "Play again" }).click();
    await see(x, "A seat is free");
    await x.getByRole("button", { name: "Play again" }).click();
    await see(o, "Your turn");
    await becomes(() => board(x), ".........");
    await restart();
  });

  test("a player cannot write the game, act as another user, or end a turn early", async (t) => {
    const [x, o] = await openGame(t);
    await see(x, "Your turn");
    const room = await script(t, o);
    const game = room.values._game;
    const won = { ...game, result: { winner: "O" } };
    await assert.rejects(room.transact({ set: { _game: won } }), { status: 403 });
    await assert.rejects(room.transact({ delete: ["_game"] }), { status: 403 });
    for (const forged of [{ username: game.players.X }, { timestamp: game.clock.deadline }]) {
      const body = { message: "/referee move 1", ...forged };
      await assert.rejects(room.request("/messages", { body }), { status: 403 });
    }
    assert.deepEqual(await room.request("/scheduled"), []);
    await room.transact({ set: { game: won } });
    await room.send("/referee timeout");
    await see(o, "Referee: Nobody is out of time.");
    assert.deepEqual(room.values._game, game);

    await move(x, 5);
    await until("the referee to delete the player's key", () => !("game" in room.values));
  });

  test("the referee accepts only fresh, signed requests", async () => {
    const secret = readFileSync(join(example.folder, "referee.secret"));
    const body = JSON.stringify({ text: "timeout", command: {}, state: { values: {} } });
    const signature = (key, t) =>
      `t=${t},v1=${createHmac("sha256", key).update(`${t}.${body}`).digest("hex")}`;
    const post = async (headers, text = body) =>
      (await fetch(`${example.url}/referee`, { method: "POST", headers, body: text })).status;
    const now = Math.floor(Date.now() / 1000);
    assert.equal(await post({ "Accord-Signature": signature(secret, now) }), 200);
    assert.equal(await post({ "Accord-Signature": signature(secret, now) }, `${body} `), 401);
    assert.equal(await post({}), 401);
    for (const header of [signature("other", now), signature(secret, now - 600), `t=${now},v1=`, "=,,"])
      assert.equal(await post({ "Accord-Signature": header }), 401);
  });

  test("a guest keeps a name only with a genuine token, and an unknown room is refused", async () => {
    const post = (body) => fetch(`${example.url}/session`, { method: "POST", body: JSON.stringify(body) });
    const { channel: room, token, username } = await (await post({})).json();
    assert.equal((await (await post({ room, previous: token })).json()).username, username);
    const unsigned = token.replace(/[^.]+$/, "");
    assert.notEqual((await (await post({ room, previous: unsigned })).json()).username, username);
    assert.equal((await post({ room: "01900000-0000-7000-8000-000000000002" })).status, 404);
    assert.equal((await post({ room: "../.." })).status, 400);
  });
});

describe("with short turns", () => {
  before(async () => {
    example = await startExample("tic-tac-toe", { TURN_SECONDS: "1" });
  });
  after(() => example?.stop());

  test("an idle player loses on time", async (t) => {
    const [x, o] = await openGame(t);
    await Promise.all([see(x, "O wins on time"), see(o, "You win on time")]);
  });
});
