import assert from "node:assert/strict";
import { createHmac } from "node:crypto";
import { test } from "node:test";
import { AccordError } from "../../clients/js/accord.js";
import { referee } from "./referee.js";

/** Lets a second player join, while the cluster rejects the alarm with `error`. */
function joinDespite(error) {
  const game = { players: { X: "x" }, board: Array(9).fill(null), turn: "X" };
  const state = { values: { _game: { value: game, version: "2.1" } } };
  const body = JSON.stringify({ text: "join", command: { username: "o" }, state });
  const t = Math.floor(Date.now() / 1000);
  const v1 = createHmac("sha256", "secret").update(`${t}.${body}`).digest("hex");
  const request = { headers: { "accord-signature": `t=${t},v1=${v1}` } };
  return referee("secret", 1_000)(request, Buffer.from(body), { request: () => Promise.reject(error) });
}

test("guests cannot block a command by filling the channel's schedule", async () => {
  const { body } = await joinDespite(new AccordError("Full", 429, "/problems/too-many-scheduled"));
  assert.equal(body.state.set._game.players.O, "o");
});

test("any other failure to set the alarm fails the attempt, so that it is retried", async () => {
  await assert.rejects(joinDespite(new AccordError("Unavailable", 503)), { status: 503 });
});
