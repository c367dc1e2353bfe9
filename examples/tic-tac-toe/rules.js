// The rules of the game, as a pure function.

/** @typedef {"X" | "O"} Mark */
/**
 * @typedef {object} Game
 * @property {{X: string, O?: string}} players
 * @property {(Mark | null)[]} board The nine squares, row by row.
 * @property {Mark} turn
 * @property {{start: number, deadline: number}} [clock] The current turn, in Unix milliseconds.
 * @property {{winner?: Mark, line?: number[], isTimeout?: boolean}} [result]
 */
/**
 * @typedef {object} Command
 * @property {string} text What follows `/referee`.
 * @property {string} username
 * @property {number} timestamp When the cluster stored the command.
 */
/** @typedef {{message: string, game?: Game}} Ruling It has a game only if the game changes. */

// biome-ignore format: The rows, the columns and the diagonals.
const LINES = [
  [0, 1, 2], [3, 4, 5], [6, 7, 8],
  [0, 3, 6], [1, 4, 7], [2, 5, 8],
  [0, 4, 8], [2, 4, 6],
];

/**
 * @param {Game | undefined} game
 * @param {Command} command
 * @param {Game["clock"]} clock The clock of a turn that would begin now.
 * @returns {Ruling}
 */
export function judge(game, { text, username, timestamp }, clock) {
  // Any command after the deadline ends the game, and none before it does. An alarm only makes sure that there is
  // such a command, so it does not matter who sent it, or for which turn.
  if (game?.clock && timestamp >= game.clock.deadline)
    return finish(game, { winner: opponent(game.turn), isTimeout: true }, `${game.turn} ran out of time.`);
  const [verb, ...words] = text.trim().split(/\s+/);
  if (verb === "join") return join(game, username, clock);
  if (verb === "move") return move(game, username, words.join(" "), clock);
  if (verb === "timeout") return { message: "Nobody is out of time." };
  return { message: 'Say "join", or "move" and a square from 1 to 9.' };
}

/**
 * @param {Game | undefined} game
 * @param {string} username
 * @param {Game["clock"]} clock
 * @returns {Ruling}
 */
function join(game, username, clock) {
  if (!game || game.result)
    return {
      message: "You play X.",
      game: { players: { X: username }, board: Array(9).fill(null), turn: "X" },
    };
  if (Object.values(game.players).includes(username)) return { message: "You are already playing." };
  if (game.players.O) return { message: "Both seats are taken." };
  return { message: "You play O.", game: { ...game, players: { ...game.players, O: username }, clock } };
}

/**
 * @param {Game | undefined} game
 * @param {string} username
 * @param {string} square
 * @param {Game["clock"]} clock
 * @returns {Ruling}
 */
function move(game, username, square, clock) {
  if (!game?.players.O) return { message: "The game has not started." };
  if (game.result) return { message: "The game is over." };
  if (!Object.values(game.players).includes(username)) return { message: "You are only watching." };
  if (game.players[game.turn] !== username) return { message: "It is not your turn." };
  if (!/^[1-9]$/.test(square)) return { message: "Choose a square from 1 to 9." };
  if (game.board[Number(square) - 1]) return { message: "That square is taken." };

  const { turn } = game;
  const board = game.board.with(Number(square) - 1, turn);
  const line = LINES.find((squares) => squares.every((index) => board[index] === turn));
  if (line) return finish({ ...game, board }, { winner: turn, line }, `${turn} wins.`);
  if (board.every(Boolean)) return finish({ ...game, board }, {}, "It is a draw.");
  return {
    message: `${turn} takes square ${square}.`,
    game: { ...game, board, turn: opponent(turn), clock },
  };
}

/**
 * @param {Game} game
 * @param {Game["result"]} result
 * @param {string} message
 * @returns {Ruling}
 */
function finish(game, result, message) {
  return { message, game: { ...game, result, clock: undefined } };
}

/** @param {Mark} mark */
function opponent(mark) {
  return mark === "X" ? "O" : "X";
}
