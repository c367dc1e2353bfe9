import assert from "node:assert/strict";
import { test } from "node:test";
import { judge } from "./rules.js";

const CLOCK = { start: 0, deadline: 100 };

/** Runs commands of the form "user text" in order. Returns the game and the last message. */
function play(...commands) {
  let [game, message] = [];
  for (const command of commands) {
    const [username, ...words] = command.split(" ");
    const ruling = judge(game, { username, text: words.join(" "), timestamp: 1 }, CLOCK);
    [game, message] = [ruling.game ?? game, ruling.message];
  }
  return { game, message };
}

const SEATED = ["x join", "o join"];

test("the rules allow exactly the known 255,168 games", () => {
  const results = { X: 0, O: 0, draw: 0 };
  const counts = new Map();
  function count(game) {
    if (game.result) return { ...results, [game.result.winner ?? "draw"]: 1 };
    const key = game.board.join();
    if (counts.has(key)) return counts.get(key);
    const total = { ...results };
    for (let square = 0; square <= 10; square++) {
      for (const username of ["x", "o", "watcher"]) {
        const next = judge(game, { username, text: `move ${square}`, timestamp: 1 }, CLOCK).game;
        for (const [result, games] of Object.entries(next ? count(next) : {})) total[result] += games;
      }
    }
    counts.set(key, total);
    return total;
  }
  assert.deepEqual(count(play(...SEATED).game), { X: 131_184, O: 77_904, draw: 46_080 });
});

test("a refused command gets the reason and changes nothing", () => {
  const won = [...SEATED, "x move 1", "o move 4", "x move 2", "o move 5", "x move 3"];
  const badSquares = ["", "1 2", "1.0", "-1", "__proto__"];
  for (const [before, command, message] of [
    [[], "x move 1", "The game has not started."],
    [["x join"], "x move 1", "The game has not started."],
    [["x join"], "x join", "You are already playing."],
    [SEATED, "watcher join", "Both seats are taken."],
    [SEATED, "watcher move 1", "You are only watching."],
    [SEATED, "x resign", 'Say "join", or "move" and a square from 1 to 9.'],
    [won, "o move 6", "The game is over."],
    ...badSquares.map((square) => [SEATED, `x move ${square}`, "Choose a square from 1 to 9."]),
  ]) {
    assert.deepEqual(play(...before, command), { game: play(...before).game, message });
  }
});

test("only the time of a command decides a timeout", () => {
  const { game } = play(...SEATED);
  for (const username of ["clock", "o"])
    assert.equal(judge(game, { username, text: "timeout", timestamp: 99 }, CLOCK).game, undefined);
  const late = judge(game, { username: "x", text: "move 1", timestamp: 100 }, CLOCK).game;
  assert.deepEqual([late.result, late.board], [{ winner: "O", isTimeout: true }, game.board]);
  assert.equal(judge(late, { username: "clock", text: "timeout", timestamp: 200 }, CLOCK).game, undefined);
});
