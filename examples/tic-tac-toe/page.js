// Shows the key `_game`, and sends commands. The page enforces no rule; the referee does.

import { displayName, element, enterRoom, showError } from "../shared/room.js";

/** @import { Game, Mark } from "./rules.js" */

const { accord, server, channel, username } = await enterRoom();
const room = accord.channel(server, channel, { state: true, keep: 100 });
const currentGame = () => /** @type {Game | undefined} */ (room.values._game);

const squares = Array.from({ length: 9 }, (_, index) => {
  const square = document.createElement("button");
  square.onclick = () => room.send(`/referee move ${index + 1}`);
  return square;
});
element("board").append(...squares);
element("join").onclick = () => room.send("/referee join");

room.on("values", render);
room.on("state", ({ messages, error }) => {
  // Only an agent's reply has the field `agent`, so a player cannot imitate the referee.
  const command = messages.findLast((message) => message.username === username);
  const reply = messages.find(({ agent, reply_to }) => agent && reply_to === command?.id);
  // A version begins with the `seq` of the reply that it was committed with.
  const isCurrent = reply && reply.seq >= Number.parseInt(room.versions._game ?? "0", 10);
  element("ruling").textContent = isCurrent ? `Referee: ${reply.message}` : "";
  showError(error);
});
setInterval(renderClock, 100);

await room.whenCaughtUp();
const players = currentGame()?.players;
if (!players?.O && players?.X !== username) await room.send("/referee join");

function render() {
  const game = currentGame();
  for (const [index, square] of squares.entries()) {
    const mark = game?.board[index];
    square.dataset.mark = mark ?? "";
    square.ariaLabel = `Square ${index + 1}, ${mark ?? "empty"}`;
    square.classList.toggle("winning", Boolean(game?.result?.line?.includes(index)));
  }
  for (const mark of /** @type {Mark[]} */ (["X", "O"])) {
    const player = game?.players[mark];
    const seat = element(`player-${mark}`);
    seat.textContent = player ? displayName(player) + (player === username ? " (you)" : "") : "Free seat";
    seat.classList.toggle("active", Boolean(game?.clock) && game?.turn === mark);
  }
  const hasFreeSeat = game && !game.players.O && game.players.X !== username;
  element("join").hidden = !(game?.result || hasFreeSeat);
  element("status").textContent = game ? statusOf(game) : "Starting a game…";
  renderClock();
}

/** @param {Game} game */
function statusOf({ players, turn, result }) {
  if (!players.O) return players.X === username ? "Send the link to an opponent" : "A seat is free";
  if (!result) return players[turn] === username ? "Your turn" : `${turn} is thinking…`;
  if (!result.winner) return "It is a draw";
  const winner = players[result.winner] === username ? "You win" : `${result.winner} wins`;
  return result.isTimeout ? `${winner} on time` : winner;
}

function renderClock() {
  const clock = currentGame()?.clock;
  const bar = /** @type {HTMLProgressElement} */ (element("clock"));
  bar.style.visibility = clock ? "visible" : "hidden";
  if (clock) bar.value = (clock.deadline - Date.now()) / (clock.deadline - clock.start);
}
